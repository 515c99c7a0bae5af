//! The error of the tools for file systems.

/// Why a step did not work.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// For people.
    pub text: String,
    /// Trying again by itself is of no use.
    pub is_final: bool,
}
