//! Compares the effects of messages with the sent messages.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::AddAssign;

use serde::Serialize;

/// Violations in the effects of messages. All are zero if each message has had one effect, in per-key order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Violations {
    /// Effects that are missing.
    pub(super) lost: u64,
    /// Duplicate effects.
    pub(super) twice: u64,
    /// Effects that follow the effect of a later message with the same key.
    pub(super) out_of_order: u64,
    /// Effects of messages whose transaction has not committed.
    pub(super) never_sent: u64,
}

impl AddAssign for Violations {
    fn add_assign(&mut self, other: Self) {
        self.lost += other.lost;
        self.twice += other.twice;
        self.out_of_order += other.out_of_order;
        self.never_sent += other.never_sent;
    }
}

/// The effects of a key so far.
#[derive(Default)]
struct KeyEffects {
    numbers: HashSet<i64>,
    greatest: i64,
}

/// Judges the effects of one service. `sent` has the sequence number of each key's last message, counted from
/// 1; `effects` has the key and the number of each effect, in the order of arrival.
pub(super) fn compare(sent: &BTreeMap<String, i64>, effects: &[(String, i64)]) -> Violations {
    let mut found = Violations::default();
    let mut keys: HashMap<&str, KeyEffects> = HashMap::new();
    for (key, number) in effects {
        if !sent.get(key).is_some_and(|last| (1..=*last).contains(number)) {
            found.never_sent += 1;
            continue;
        }
        let seen = keys.entry(key).or_default();
        if !seen.numbers.insert(*number) {
            found.twice += 1;
        } else if *number < seen.greatest {
            found.out_of_order += 1;
        }
        seen.greatest = seen.greatest.max(*number);
    }
    let arrived: usize = keys.values().map(|seen| seen.numbers.len()).sum();
    found.lost = count(sent).saturating_sub(arrived as u64);
    found
}

/// The number of messages that were sent.
pub(super) fn count(sent: &BTreeMap<String, i64>) -> u64 {
    sent.values().map(|last| last.unsigned_abs()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The violations of effects such as `a1`, if three messages were sent for `a` and two for `b`.
    fn judge(effects: &str) -> [u64; 4] {
        let sent = BTreeMap::from([("a".to_owned(), 3), ("b".to_owned(), 2), ("c".to_owned(), 0)]);
        let effect = |text: &str| (text[..1].to_owned(), text[1..].parse().unwrap());
        let effects: Vec<(String, i64)> = effects.split(' ').map(effect).collect();
        let found = compare(&sent, &effects);
        [found.lost, found.twice, found.out_of_order, found.never_sent]
    }

    #[test]
    fn lost_duplicate_and_reordered_effects_are_found() {
        for (effects, expected) in [
            ("a1 b1 a2 b2 a3", [0; 4]),
            ("a1 b1 a2 b2", [1, 0, 0, 0]),
            ("a1 b1 a3 b2", [1, 0, 0, 0]),
            ("a1 b1 a2 b2 a3 a3", [0, 1, 0, 0]),
            ("a1 b1 a2 a1 b2 a3", [0, 1, 0, 0]),
            ("a2 b1 a1 b2 a3", [0, 0, 1, 0]),
            ("a1 b1 a2 b2 a3 a4 c1 d1", [0, 0, 0, 3]),
            ("b2 b1 b1 a0", [3, 1, 1, 1]),
        ] {
            assert_eq!(judge(effects), expected, "{effects}");
        }
    }
}
