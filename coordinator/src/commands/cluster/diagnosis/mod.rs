//! The diagnosis of a waiting transaction: the cause and the remedy.

pub(super) mod awaited_member;
pub(super) mod waiting_transaction;

/// Why a transaction waits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Diagnosis {
    /// A stable name for programs.
    pub(super) cause: &'static str,
    pub(super) explanation: String,
    pub(super) remedy: String,
}

impl Diagnosis {
    pub(super) fn new(
        cause: &'static str,
        explanation: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            cause,
            explanation: explanation.into(),
            remedy: remedy.into(),
        }
    }
}
