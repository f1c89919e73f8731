//! Counts the replies to late, repeated and misdirected messages, as evidence for the checkers.

use std::collections::BTreeMap;

use crate::cluster::Member;
use crate::history::Tx;
use crate::late::{DeliveryKind, KnownOutcome, LateAnswers, Reaction};

/// The properties by which replies are grouped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    to: String,
    method: &'static str,
    about: MessageSituation,
    answer: Reaction,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MessageSituation {
    pub(super) delivery: DeliveryKind,
    pub(super) ended: KnownOutcome,
    pub(super) forgotten: bool,
}

impl MessageSituation {
    /// The situation of a message that has no transaction, or whose transaction is unknown.
    pub(super) fn nothing(delivery: DeliveryKind) -> Self {
        Self {
            delivery,
            ended: KnownOutcome::Open,
            forgotten: false,
        }
    }
}

pub(super) struct MessageAnswer {
    pub(super) to: Member,
    pub(super) method: &'static str,
    pub(super) about: MessageSituation,
    pub(super) transaction: Option<Tx>,
    pub(super) answer: Reaction,
}

#[derive(Debug, Default)]
pub(super) struct Answers {
    counted: BTreeMap<Group, (u64, Option<Tx>)>,
}

impl Answers {
    pub(super) fn add(&mut self, answers: impl IntoIterator<Item = MessageAnswer>) {
        for answer in answers {
            let group = Group {
                to: answer.to.to_string(),
                method: answer.method,
                about: answer.about,
                answer: answer.answer,
            };
            let (times, example) = self.counted.entry(group).or_default();
            *times += 1;
            *example = example.or(answer.transaction);
        }
    }

    /// Converts the counts to evidence of this fault.
    pub(super) fn of(&self, fault: &str) -> Vec<LateAnswers> {
        let counted = self.counted.iter();
        counted
            .map(|(group, (times, example))| LateAnswers {
                fault: fault.to_owned(),
                to: group.to.clone(),
                method: group.method.to_owned(),
                delivery: group.about.delivery,
                ended: group.about.ended,
                forgotten: group.about.forgotten,
                answer: group.answer.clone(),
                times: *times,
                example: *example,
            })
            .collect()
    }

    /// The number of replies of each kind. None if no message was answered.
    pub(super) fn summary(&self) -> Option<String> {
        let mut sums: BTreeMap<String, u64> = BTreeMap::new();
        for (group, (times, _)) in &self.counted {
            *sums
                .entry(format!("{} {}", group.method, group.answer.label()))
                .or_default() += times;
        }
        let answered = self
            .counted
            .keys()
            .any(|group| !matches!(group.answer, Reaction::Nothing(_)));
        let words: Vec<String> = sums
            .iter()
            .map(|(what, times)| format!("{times} {what}"))
            .collect();
        answered.then(|| words.join(", "))
    }

    /// Whether any recorded call was answered. Fabricated calls do not count. With `forgotten`, the call's
    /// transaction must have been below the receiver's watermark.
    pub(super) fn has_reply_to_recorded(&self, forgotten: bool) -> bool {
        let mut counted = self.counted.iter();
        counted.any(|(group, (_, transaction))| {
            let answered = !matches!(group.answer, Reaction::Nothing(_));
            answered && transaction.is_some() && (group.about.forgotten || !forgotten)
        })
    }

    pub(super) fn merge(&mut self, other: Self) {
        for (group, (more, one)) in other.counted {
            let (times, example) = self.counted.entry(group).or_default();
            *times += more;
            *example = example.or(one);
        }
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Timestamp, TransactionId};

    use super::*;

    #[test]
    fn only_replies_to_recorded_calls_prove_a_replay() {
        let answer = |forgotten, recorded: bool, answer| MessageAnswer {
            to: Member::Participant(1),
            method: "Prepare",
            about: MessageSituation {
                forgotten,
                ..MessageSituation::nothing(DeliveryKind::Again)
            },
            transaction: recorded.then(|| Tx(TransactionId::new(Timestamp::from_unix_ms(1), 0))),
            answer,
        };
        let mut answers = Answers::default();
        // Neither a fabricated registration nor a recorded call without a reply proves a replay.
        answers.add([
            answer(false, false, Reaction::Refused("OUTDATED".to_owned())),
            answer(true, true, Reaction::Nothing("timeout".to_owned())),
        ]);
        assert!(answers.summary().is_some());
        assert!(!answers.has_reply_to_recorded(false));
        answers.add([answer(false, true, Reaction::Yes)]);
        assert!(answers.has_reply_to_recorded(false) && !answers.has_reply_to_recorded(true));
        answers.add([answer(true, true, Reaction::Refused("EXPIRED".to_owned()))]);
        assert!(answers.has_reply_to_recorded(true));
    }

    #[test]
    fn equal_replies_are_counted_together() {
        let answer = |answer: Reaction| MessageAnswer {
            to: Member::Participant(1),
            method: "Prepare",
            about: MessageSituation::nothing(DeliveryKind::Again),
            transaction: None,
            answer,
        };
        let mut answers = Answers::default();
        answers.add([answer(Reaction::Nothing("timeout".to_owned()))]);
        assert_eq!(answers.summary(), None);
        answers.add([answer(Reaction::Yes), answer(Reaction::No), answer(Reaction::Yes)]);
        let mut all = Answers::default();
        all.merge(answers);
        assert_eq!(
            all.summary().unwrap(),
            "1 Prepare no, 1 Prepare nothing (timeout), 2 Prepare yes"
        );
        let counted = all.of("replay-messages");
        assert_eq!(counted.len(), 3);
        assert!(
            counted
                .iter()
                .any(|one| one.answer == Reaction::Yes && one.times == 2)
        );
    }
}
