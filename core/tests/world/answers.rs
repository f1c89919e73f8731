//! The answers of resource managers.
//!
//! An operation's text dictates the answer: `yes`, `read` (read-only) or `no`. `no|yes` is refused the first
//! time and promised the second, as if the resource manager's state had changed. `unfit` and `idle` take
//! holds like `yes`, but the vote is then No for `unfit` and ReadOnly for `idle`.

use std::collections::BTreeMap;

use bytes::Bytes;
use unanimo_core::{Operation, Resolution, TransactionId};

use crate::driver::{Member, Work};

/// Counts the operations that each branch has run, to select the next answer of `no|yes`.
#[derive(Debug, Default)]
pub(super) struct Answers(BTreeMap<(Member, TransactionId), usize>);

impl Answers {
    /// None for work that applies a decision.
    pub(super) fn next(&mut self, at: Member, id: TransactionId, work: &Work) -> Option<Resolution> {
        match work {
            Work::Prepare(operation) => Some(match self.run(at, id, operation) {
                Resolution::Yes { redo, .. } => vote(redo),
                without_holds => without_holds,
            }),
            Work::Join(operation) | Work::Extend(operation) => Some(self.run(at, id, operation)),
            Work::Vote(redo) => Some(vote(redo.clone())),
            Work::Commit(_) | Work::Abort => None,
        }
    }

    fn run(&mut self, at: Member, id: TransactionId, operation: &Operation) -> Resolution {
        let runs = self.0.entry((at, id)).or_default();
        *runs += 1;
        let answers = str::from_utf8(operation.as_bytes()).unwrap().split('|');
        match answers.take(*runs).last() {
            Some("yes" | "unfit" | "idle") => Resolution::Yes {
                redo: operation.to_shared(),
                result: None,
            },
            Some("read") => Resolution::ReadOnly,
            Some("no") => Resolution::No {
                reason: "refused".into(),
            },
            other => panic!("unknown operation {other:?}"),
        }
    }
}

fn vote(redo: Bytes) -> Resolution {
    match &redo[..] {
        b"unfit" => Resolution::NoWithLocks {
            reason: "unfit".into(),
            redo,
        },
        b"idle" => Resolution::ReadOnly,
        _ => Resolution::Yes { redo, result: None },
    }
}
