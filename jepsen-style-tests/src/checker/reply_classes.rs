//! Classifies the replies to late, duplicate and misdirected messages.

use super::Findings;
use crate::late::{LateAnswers, Reaction};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplyClass {
    /// The reply repeats the known result.
    Same,
    /// The participant prepared an aborted branch again, because a crash lost its tombstone. This is safe: an
    /// inquiry will end the branch.
    NewPromise,
    /// The participant or coordinator refused the message.
    Refused,
    /// No reply, or `Undecided`. Neither proves anything.
    NoReply,
    /// A violation, of this kind.
    Violation(&'static str),
}

impl ReplyClass {
    /// Classifies a refusal, a missing reply or `Undecided`. None for any other reaction.
    pub(super) fn without_answer(answer: &Reaction) -> Option<Self> {
        match answer {
            Reaction::Refused(_) => Some(Self::Refused),
            Reaction::Nothing(_) | Reaction::Undecided => Some(Self::NoReply),
            Reaction::Yes
            | Reaction::ReadOnly
            | Reaction::No
            | Reaction::Acknowledged
            | Reaction::Committed
            | Reaction::Aborted
            | Reaction::Done
            | Reaction::Died => None,
        }
    }

    /// Counts the replies, and reports them if this class is a violation.
    pub(super) fn note(self, answers: &LateAnswers, findings: &mut Findings) {
        let what = match self {
            Self::Same => "late answers: the same".to_owned(),
            Self::NewPromise => "late answers: promised again after a restart".to_owned(),
            Self::Refused => format!("late answers: {}", answers.answer.label()),
            Self::NoReply => "late answers: none".to_owned(),
            Self::Violation(kind) => {
                let about = answers
                    .example
                    .map_or_else(String::new, |tx| format!(" about {tx}"));
                let what = format!(
                    "{} replied {} times with {:?} to {}{about} (delivery: {:?}); the transaction's state was {:?}{} ({})",
                    answers.to,
                    answers.times,
                    answers.answer.label(),
                    answers.method,
                    answers.delivery,
                    answers.ended,
                    if answers.forgotten {
                        ", perhaps forgotten"
                    } else {
                        ""
                    },
                    answers.fault,
                );
                findings.violate(kind, what, None);
                "late answers: wrong".to_owned()
            }
        };
        findings.count(&what, answers.times);
    }
}
