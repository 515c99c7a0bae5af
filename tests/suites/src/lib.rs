//! The budget of CI: what each part of the tests costs, and which slow suites a commit gets.
//!
//! `table.txt` has the facts. [`table`] reads them, [`choice`] fills the budget, and [`times`] compares them with a run.

pub mod choice;
pub mod table;
pub mod times;
