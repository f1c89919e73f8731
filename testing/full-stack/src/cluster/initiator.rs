//! An application that transfers money: its ways to the cluster, and what all of its workloads share.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use unanimo_client::{AnswerWhen, Client, ClientOptions};

use super::api::Api;
use super::bank::{Branches, Changes};
use super::gateway::Gateway;
use super::key_ledger::KeyLedger;
use super::ledger::Ledger;
use crate::draw::SeededRng;
use crate::environment::network::{SimulatedConnector, address};
use crate::notes::Notes;
use crate::plan::{CLUSTER, Plan, named};

/// Timeout of a call after the faults. Elections and inquiries take a few seconds.
pub(super) const TIMEOUT_AFTER_HEALING: Duration = Duration::from_secs(40);
/// Share of the calls that go through the HTTP gateway, in percent.
const OVER_HTTP: u64 = 30;

pub(super) struct Initiator {
    pub(super) name: String,
    pub(super) plan: Arc<Plan>,
    pub(super) ledger: Ledger,
    pub(super) keys: KeyLedger,
    pub(super) notes: Notes,
    pub(super) client: Client,
    gateway: Gateway,
}

impl Initiator {
    pub(super) fn new(
        name: String,
        plan: Arc<Plan>,
        keys: KeyLedger,
        rng: &mut SeededRng,
    ) -> Result<Self, Box<dyn Error>> {
        let mut hosts = plan.coordinator_hosts();
        let first = rng.between(0, hosts.len() as u64 - 1) as usize;
        hosts.rotate_left(first);
        let mut options = ClientOptions::new(CLUSTER.parse()?, hosts.iter().map(|host| address(host)));
        options.voting_timeout = Some(plan.voting);
        if rng.with_probability(30) {
            options.answer_when = AnswerWhen::Decided;
        }
        let ledger = keys.ledger().clone();
        let notes = ledger.decided().notes();
        Ok(Self {
            client: Client::new(options, &SimulatedConnector)?,
            gateway: Gateway::new(&plan, notes.clone()),
            name,
            plan,
            ledger,
            keys,
            notes,
        })
    }

    /// The way of the next call.
    pub(super) fn api(&self, rng: &mut SeededRng) -> Api<'_> {
        match rng.with_probability(OVER_HTTP) {
            true => Api::Gateway(&self.gateway),
            false => Api::Client(&self.client),
        }
    }

    /// Generates a transfer between two or three accounts at different participants, sometimes with an
    /// additional read-only branch.
    pub(super) fn generate_transfer(&self, rng: &mut SeededRng) -> Branches {
        let mut hosts = self.plan.participant_hosts();
        let members = rng.between(2, (hosts.len() as u64).min(3));
        let mut chosen = BTreeSet::new();
        for _ in 0..members {
            let index = rng.between(0, hosts.len() as u64 - 1) as usize;
            chosen.insert(hosts.remove(index));
        }
        let amount = rng.between(1, 12) as i64;
        let mut parts: Vec<i64> = match chosen.len() {
            2 => vec![-amount, amount],
            _ => vec![-2 * amount, amount, amount],
        };
        let turn = rng.between(0, parts.len() as u64 - 1) as usize;
        parts.rotate_left(turn);
        let mut branches = Branches::new();
        for (host, part) in chosen.into_iter().zip(parts) {
            let account = rng.between(0, self.plan.accounts - 1);
            branches.insert(named(&host), Changes(BTreeMap::from([(account, part)])));
        }
        if let Some(reader) = hosts.first().filter(|_| rng.with_probability(20)) {
            branches.insert(named(reader), Changes::default());
        }
        branches
    }
}

/// The timeout of a call during the faults. Some are too short for any answer.
pub(super) fn draw_timeout(rng: &mut SeededRng) -> Duration {
    match rng.between(0, 9) {
        0 => Duration::from_millis(rng.between(5, 200)),
        1..=4 => Duration::from_millis(rng.between(300, 2_000)),
        _ => Duration::from_secs(6),
    }
}
