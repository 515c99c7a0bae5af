//! Makes every cargo command choose the same features of libraries. This crate has dependencies, but no code.
//!
//! Cargo turns on only the features that the selected packages ask for. So `cargo test -p CRATE` would compile its own
//! copy of many libraries, and of everything above them. The dependencies of this crate ask for all those features.
//!
//! The tests of other crates depend on it, and so do the programs of the manual's `cargo install`. `cargo dev up`
//! therefore compiles all its dependencies: prefer those that the daemons use anyway. `tests/tidy` checks the result.
