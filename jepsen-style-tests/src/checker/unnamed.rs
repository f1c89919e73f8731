//! Finds the request behind each effect whose transaction id is not in the history.
//!
//! A client that submits under an idempotency key learns the transaction's id only from the answer. If no
//! answer arrives, the transaction's effects therefore carry an id that the history does not contain. Within
//! its retention a key stands for one transaction, so it explains at most one such id, and none if an answer
//! reported the key's id. A refused request explains no id. An attempt that has left its key open does not
//! count as the key's id.

use std::collections::{BTreeMap, BTreeSet};

use super::Case;
use super::transactions::{Transactions, is_read, same_request};
use crate::evidence::{EffectEvidence, ParticipantEvidence};
use crate::history::{Kind, Step, Tx};

/// Upper limit of a run's length. A longer retention cannot expire within a run.
const MAX_RUN_MS: u64 = 12 * 3_600_000;

/// The transaction ids that have effects but are not in the history.
pub(super) struct UnnamedEffects<'a> {
    /// Ids that no request explains, with the participants that have their effects.
    pub(super) unexplained: BTreeMap<Tx, BTreeSet<&'a str>>,
    /// The unexplained ids whose effects match a request under an idempotency key, each with the matching
    /// keys.
    pub(super) matching_keys: BTreeMap<Tx, BTreeSet<&'a str>>,
    /// Number of explained ids.
    pub(super) accounted: u64,
    /// Number of ids that cannot be judged: only an expired key could explain them, and the retention is
    /// unknown.
    pub(super) undetermined: u64,
}

/// The requests under one key.
#[derive(Default)]
struct Key<'a> {
    /// The transaction ids that answers reported for this key.
    reported: BTreeSet<Tx>,
    /// Requests without an answer.
    unanswered: Vec<&'a [Step]>,
    requests: Vec<&'a [Step]>,
}

/// The effects under one id.
type Effects<'a> = Vec<(&'a str, &'a EffectEvidence)>;

impl<'a> UnnamedEffects<'a> {
    pub(super) fn of(
        case: &Case<'a>,
        transactions: &Transactions<'a>,
        participants: &'a [(String, &'a ParticipantEvidence)],
    ) -> Self {
        let mut unknown: BTreeMap<Tx, Effects<'a>> = BTreeMap::new();
        for (name, participant) in participants {
            let effects = participant.effects.iter();
            for effect in effects.filter(|effect| !transactions.known.contains_key(&effect.transaction)) {
                let one = unknown.entry(effect.transaction).or_default();
                one.push((name.as_str(), effect));
            }
        }
        unknown.retain(|_, effects| !covers_effects(&case.evidence.opening, effects));
        let keys = keys(transactions);
        let window = case.evidence.retention_ms;
        let (left, accounted) = match_ids_to_keys(&unknown, &keys, window.unwrap_or(u64::MAX));
        let mut found = Self {
            unexplained: BTreeMap::new(),
            matching_keys: BTreeMap::new(),
            accounted,
            undetermined: 0,
        };
        // The ids that are certainly unexplained. If the retention is unknown, assumes that every key expires
        // immediately.
        let never_explained = match window {
            Some(_) => left.clone(),
            None => match_ids_to_keys(&unknown, &keys, 0).0,
        };
        for tx in left {
            if !never_explained.contains(&tx) {
                found.undetermined += 1;
                continue;
            }
            let effects = &unknown[&tx];
            let participants = effects.iter().map(|(name, _)| *name).collect();
            found.unexplained.insert(tx, participants);
            let under: BTreeSet<&str> = keys
                .iter()
                .filter(|(_, key)| {
                    key.requests
                        .iter()
                        .any(|request| covers_effects(request, effects))
                })
                .filter_map(|(name, _)| *name)
                .collect();
            if !under.is_empty() {
                found.matching_keys.insert(tx, under);
            }
        }
        found
    }
}

/// Groups requests by key. A request with neither a key nor an id forms a group of its own.
fn keys<'a>(transactions: &Transactions<'a>) -> Vec<(Option<&'a str>, Key<'a>)> {
    let mut keys: BTreeMap<&str, Key<'a>> = BTreeMap::new();
    let mut alone = Vec::new();
    let named = transactions.known.values().flat_map(|known| &known.attempts);
    for attempt in named.chain(&transactions.unnamed) {
        let one = match attempt.call().key() {
            Some(name) => keys.entry(name).or_default(),
            None if attempt.call().transaction().is_some() => continue,
            None => {
                alone.push((None, Key::default()));
                match alone.last_mut() {
                    Some((_, one)) => one,
                    None => continue,
                }
            }
        };
        let steps = attempt.call().steps();
        one.requests.push(steps);
        match attempt.call().transaction() {
            Some(_) if attempt.left_key_open() => {}
            Some(tx) => drop(one.reported.insert(tx)),
            None if attempt.kind() == Kind::Fail => {}
            None => one.unanswered.push(steps),
        }
    }
    let keyed = keys.into_iter().map(|(name, key)| (Some(name), key));
    keyed.chain(alone).collect()
}

/// Computes a maximum matching of ids to keys that can explain them. Returns the unmatched ids, and the
/// number of matched ones.
fn match_ids_to_keys(
    unknown: &BTreeMap<Tx, Effects<'_>>,
    keys: &[(Option<&str>, Key<'_>)],
    window_ms: u64,
) -> (BTreeSet<Tx>, u64) {
    // An expired key can be reused for another transaction.
    let max_uses = |key: &Key<'_>| match window_ms {
        ..MAX_RUN_MS => key.unanswered.len(),
        _ => key.unanswered.len().min(1),
    };
    let slots: Vec<&Key<'_>> = keys
        .iter()
        .flat_map(|(_, key)| std::iter::repeat_n(key, max_uses(key)))
        .collect();
    let mut matching = Matching {
        candidates: Vec::new(),
        taken_by: vec![None; slots.len()],
    };
    for (tx, effects) in unknown {
        let fits = |key: &&Key<'_>| {
            key.reported
                .iter()
                .all(|reported| apart_ms(*reported, *tx) >= window_ms)
                && key
                    .unanswered
                    .iter()
                    .any(|request| covers_effects(request, effects))
        };
        let fitting = slots.iter().enumerate().filter(|(_, key)| fits(key));
        matching
            .candidates
            .push(fitting.map(|(index, _)| index).collect());
    }
    let mut left = BTreeSet::new();
    for (number, tx) in unknown.keys().enumerate() {
        if !matching.assign(number) {
            left.insert(*tx);
        }
    }
    let accounted = (unknown.len() - left.len()) as u64;
    (left, accounted)
}

/// The difference between the times in two ids.
pub(super) fn apart_ms(one: Tx, other: Tx) -> u64 {
    let [one, other] = [one, other].map(|tx| tx.0.timestamp().unix_ms());
    one.abs_diff(other)
}

/// A bipartite matching of ids and keys.
struct Matching {
    /// For each id, the slots that can explain it. A slot is one use of a key.
    candidates: Vec<Vec<usize>>,
    taken_by: Vec<Option<usize>>,
}

impl Matching {
    /// Assigns a slot to an id, by a shortest augmenting path: earlier ids keep a slot, though perhaps a
    /// different slot.
    fn assign(&mut self, newcomer: usize) -> bool {
        let mut came_from: BTreeMap<usize, usize> = BTreeMap::new();
        let mut waiting = std::collections::VecDeque::from([newcomer]);
        while let Some(number) = waiting.pop_front() {
            for slot in &self.candidates[number].clone() {
                if came_from.contains_key(slot) {
                    continue;
                }
                came_from.insert(*slot, number);
                match self.taken_by[*slot] {
                    Some(owner) => waiting.push_back(owner),
                    None => {
                        self.take(*slot, &came_from);
                        return true;
                    }
                }
            }
        }
        false
    }

    /// Flips the augmenting path that ends at this slot.
    fn take(&mut self, mut slot: usize, came_from: &BTreeMap<usize, usize>) {
        while let Some(number) = came_from.get(&slot) {
            let before = self.taken_by.iter().position(|owner| owner == &Some(*number));
            self.taken_by[slot] = Some(*number);
            let Some(before) = before else { return };
            slot = before;
        }
    }
}

/// Whether all these effects are parts of one request.
fn covers_effects(request: &[Step], effects: &Effects<'_>) -> bool {
    effects
        .iter()
        .all(|(name, effect)| is_part(name, request, &effect.steps))
}

/// Whether the steps that participant `name` applied equal its share of the request, ignoring reads.
pub(super) fn is_part(name: &str, request: &[Step], applied: &[Step]) -> bool {
    let own: Vec<Step> = request
        .iter()
        .filter(|step| step.participant == name && !is_read(step))
        // Effects omit the participant's own name.
        .map(|step| Step {
            participant: String::new(),
            ..step.clone()
        })
        .collect();
    let applied: Vec<Step> = applied
        .iter()
        .filter(|step| !is_read(step))
        .map(|step| Step {
            participant: String::new(),
            ..step.clone()
        })
        .collect();
    let takes_part = request.iter().any(|step| step.participant == name);
    takes_part && same_request(&own, &applied)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_matching_is_maximal() {
        let assign_all = |candidates: &[&[usize]], slots| {
            let mut matching = Matching {
                candidates: candidates.iter().map(|slots| slots.to_vec()).collect(),
                taken_by: vec![None; slots],
            };
            let assigned = (0..candidates.len())
                .filter(|number| matching.assign(*number))
                .count();
            let owners = matching.taken_by.iter().flatten();
            assert_eq!(owners.clone().collect::<BTreeSet<_>>().len(), assigned);
            assert_eq!(owners.count(), assigned);
            for (slot, owner) in matching.taken_by.iter().enumerate() {
                assert!(owner.is_none_or(|owner| candidates[owner].contains(&slot)));
            }
            assigned
        };
        assert_eq!(assign_all(&[&[0, 1], &[0]], 2), 2);
        assert_eq!(assign_all(&[&[0], &[0]], 1), 1);
        assert_eq!(assign_all(&[&[0, 1], &[0, 2], &[0], &[1]], 3), 3);
        assert_eq!(assign_all(&[&[0, 1], &[1, 2], &[0], &[1]], 3), 3);
        assert_eq!(assign_all(&[&[]], 0), 0);
    }
}
