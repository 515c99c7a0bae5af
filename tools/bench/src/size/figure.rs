//! A measured value and its limit, and the table of all of them.

use serde::Serialize;

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    AtMost(f64),
    Below(f64),
    AtLeast(f64),
    /// The value is only shown.
    Unlimited,
}

#[derive(Serialize)]
pub struct Figure {
    pub case: &'static str,
    pub criterion: String,
    pub value: f64,
    pub limit: Limit,
}

pub fn figure(criterion: impl Into<String>, value: f64, limit: Limit) -> Figure {
    Figure { case: "", criterion: criterion.into(), value, limit }
}

pub fn print_row([case, criterion, value, limit, verdict]: [&str; 5]) {
    println!("{}", format!("{case:<15} {criterion:<56} {value:>10} {limit:>8}  {verdict}").trim_end());
}

impl Figure {
    pub fn is_met(&self) -> bool {
        match self.limit {
            Limit::AtMost(limit) => self.value <= limit,
            Limit::Below(limit) => self.value < limit,
            Limit::AtLeast(limit) => self.value >= limit,
            Limit::Unlimited => true,
        }
    }

    pub fn print(&self) {
        let verdict = if self.is_met() { "ok" } else { "MISSED" };
        let (limit, verdict) = match self.limit {
            Limit::AtMost(limit) => (format!("<= {limit}"), verdict),
            Limit::Below(limit) => (format!("< {limit}"), verdict),
            Limit::AtLeast(limit) => (format!(">= {limit}"), verdict),
            Limit::Unlimited => (String::new(), ""),
        };
        let digits = if self.value.fract() == 0.0 { 0 } else { 2 };
        print_row([self.case, &self.criterion, &format!("{:.digits$}", self.value), &limit, verdict]);
    }
}
