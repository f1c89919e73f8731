//! Workload that appends unique values to lists at several participants, and reads the lists. Lists with low
//! numbers are used more often; the first list of the first participant is the hot list.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::money::{read, transact};
use super::{PercentChoice, Request, Work, Workload, skewed_index};
use crate::cluster::Layout;
use crate::history::{Action, Call, Step, Style};

/// Active lists at each participant.
const LISTS: u64 = 10;
/// Maximum appends to a list before a new list replaces it. Lists have to stay short, because each read
/// returns the whole list.
pub(super) const MAX_APPENDS: u64 = 32;
/// Maximum steps of a transaction at one participant.
const MAX_STEPS: u64 = 2;
/// Percentage of each kind of operation. The rest are interactive transactions that call each of their
/// participants once.
const ONE_SHOT: u32 = 35;
const SNAPSHOTS: u32 = 12;
const REVISITS: u32 = 8;
/// At the first participant, one in this many choices is forced to the hot list.
const HOT_IN: u32 = 6;
/// One in this many reads goes to the full list that the current one has replaced.
const PREVIOUS_IN: u32 = 10;

#[derive(Default)]
pub(super) struct AppendWorkload {
    lists: Arc<Mutex<AppendedLists>>,
}

/// The current lists, shared by all clients so that they conflict.
#[derive(Default)]
struct AppendedLists {
    values: u64,
    /// Number of appends to each list.
    appends: BTreeMap<(String, u64), u64>,
}

struct Writer {
    layout: Layout,
    random: StdRng,
    lists: Arc<Mutex<AppendedLists>>,
}

impl Workload for AppendWorkload {
    fn name(&self) -> &'static str {
        "append"
    }

    /// Lists need no initial state. These reads only ensure that every participant has registered before the
    /// clients start.
    fn opening(&self, layout: Layout) -> Vec<Step> {
        let names = layout.names().into_iter();
        names.map(|name| read((name, list(0, 0)))).collect()
    }

    fn client(&self, layout: Layout, _: usize, random: StdRng) -> Box<dyn Work> {
        Box::new(Writer {
            layout,
            random,
            lists: Arc::clone(&self.lists),
        })
    }
}

impl Work for Writer {
    fn next(&mut self) -> Request {
        let mut choice = PercentChoice::draw(&mut self.random);
        let call = if choice.is(ONE_SHOT) {
            self.one_shot()
        } else if choice.is(SNAPSHOTS) {
            self.snapshot()
        } else if choice.is(REVISITS) {
            self.revisit()
        } else {
            let names = self.some_names();
            transact(Style::Interactive, self.visits(&names))
        };
        call.into()
    }
}

impl Writer {
    /// A one-shot transaction. Its reads take locks, but return no values.
    fn one_shot(&mut self) -> Call {
        let names = self.some_names();
        let mut steps = self.visits(&names);
        if !steps.iter().any(|step| matches!(step.action, Action::Append(_))) {
            steps.push(self.append(&names[0]));
        }
        transact(Style::OneShot, steps)
    }

    /// Reads one list of every participant.
    fn snapshot(&mut self) -> Call {
        let names = self.layout.names();
        let read = names.iter().map(|name| self.read(name)).collect();
        transact(Style::Interactive, read)
    }

    /// Calls the first participant again after the others, which extends its branch.
    fn revisit(&mut self) -> Call {
        let mut names = self.some_names();
        if names.len() > 1 {
            names.push(names[0].clone());
        }
        transact(Style::Interactive, self.visits(&names))
    }

    /// Some participants, sorted by name to avoid deadlocks.
    fn some_names(&mut self) -> Vec<String> {
        let mut names = self.layout.names();
        names.shuffle(&mut self.random);
        names.truncate(self.random.random_range(1..=names.len()));
        names.sort();
        names
    }

    /// A few steps at each participant.
    fn visits(&mut self, names: &[String]) -> Vec<Step> {
        let mut steps = Vec::new();
        for name in names {
            for _ in 0..self.random.random_range(1..=MAX_STEPS) {
                steps.push(match self.random.random() {
                    true => self.append(name),
                    false => self.read(name),
                });
            }
        }
        steps
    }

    fn append(&mut self, participant: &str) -> Step {
        let slot = self.draw_slot(participant);
        let mut lists = self.lists.lock();
        lists.values += 1;
        let value = lists.values;
        let appends = lists.appends.entry((participant.to_owned(), slot)).or_default();
        let rotation = *appends / MAX_APPENDS;
        *appends += 1;
        Step {
            participant: participant.to_owned(),
            cell: list(slot, rotation),
            action: Action::Append(value),
        }
    }

    fn read(&mut self, participant: &str) -> Step {
        let slot = self.draw_slot(participant);
        let previous = self.random.random_ratio(1, PREVIOUS_IN);
        let lists = self.lists.lock();
        let appends = lists.appends.get(&(participant.to_owned(), slot)).copied();
        // The list of the latest append, which may be full.
        let rotation = appends.unwrap_or_default().saturating_sub(1) / MAX_APPENDS;
        let rotation = rotation.saturating_sub(u64::from(previous));
        read((participant.to_owned(), list(slot, rotation)))
    }

    fn draw_slot(&mut self, participant: &str) -> u64 {
        let at_hot = self
            .layout
            .names()
            .first()
            .is_some_and(|first| first == participant);
        match at_hot && self.random.random_ratio(1, HOT_IN) {
            true => 0,
            false => skewed_index(&mut self.random, LISTS),
        }
    }
}

fn list(slot: u64, rotation: u64) -> String {
    format!("list-{slot}-{rotation}")
}
