//! Workload that treats each transaction's decision as a write-once register. A client submits the
//! transaction, concurrently queries its outcome at every node, and sometimes also requests an abort.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use unanimo_core::{Timestamp, TransactionId};
use unanimo_transport::{Clock as _, SystemClock};

use super::money::{self, ACCOUNTS};
use super::{ClientRequest, PercentChoice, Request, Work, Workload};
use crate::cluster::Layout;
use crate::history::{Answer, Call, Step, Style, Tx};

/// Transactions that a client remembers in order to query them later.
const REMEMBERED: usize = 16;
/// Percentage of each kind of operation. The rest are new transactions with concurrent queries.
const LATE_QUERY: u32 = 15;
const RETRY: u32 = 7;
const MISMATCH: u32 = 2;
const ABORTED_FIRST: u32 = 8;
/// One in `ONE_ABORTED_IN` new transactions is aborted concurrently, and a member refuses one in
/// `ONE_REFUSED_IN`.
const ONE_ABORTED_IN: u32 = 3;
const ONE_REFUSED_IN: u32 = 8;
/// Maximum delay of concurrent queries and aborts: about the duration of a transaction.
const MAX_RACE_DELAY_MS: u64 = 40;

pub(super) struct RegisterWorkload {
    /// The clock for ids: the cluster refuses ids that are too old or too far ahead.
    pub(super) now: fn() -> Timestamp,
}

struct RegisterClient {
    layout: Layout,
    random: StdRng,
    now: fn() -> Timestamp,
    known: VecDeque<Call>,
    /// Operations that are already planned.
    next: VecDeque<Request>,
}

impl Default for RegisterWorkload {
    fn default() -> Self {
        Self {
            now: || SystemClock.now(),
        }
    }
}

impl Workload for RegisterWorkload {
    fn name(&self) -> &'static str {
        "register"
    }

    fn opening(&self, layout: Layout) -> Vec<Step> {
        money::opening(layout)
    }

    fn client(&self, layout: Layout, _: usize, random: StdRng) -> Box<dyn Work> {
        Box::new(RegisterClient {
            layout,
            random,
            now: self.now,
            known: VecDeque::new(),
            next: VecDeque::new(),
        })
    }
}

impl Work for RegisterClient {
    fn next(&mut self) -> Request {
        if let Some(request) = self.next.pop_front() {
            return request;
        }
        let mut choice = PercentChoice::draw(&mut self.random);
        if choice.is(LATE_QUERY) && !self.known.is_empty() {
            let (old, _) = self.draw_known();
            return Request::Together(self.query_all_nodes(old, 0));
        }
        if choice.is(RETRY) && !self.known.is_empty() {
            let (_, call) = self.draw_known();
            return self.through_any_node(call);
        }
        if choice.is(MISMATCH) && !self.known.is_empty() {
            let (old, _) = self.draw_known();
            let other = submission(old, self.transfer());
            return self.through_any_node(other);
        }
        let tx = Tx(TransactionId::new((self.now)(), self.random.random()));
        let call = submission(tx, self.transfer());
        if self.known.len() == REMEMBERED {
            self.known.pop_front();
        }
        self.known.push_back(call.clone());
        if choice.is(ABORTED_FIRST) {
            // A later submission under the aborted id must not commit.
            let abort = abort_of(tx, &call);
            let submit = self.through_any_node(call);
            let queries = Request::Together(self.query_all_nodes(tx, 0));
            self.next.extend([submit, queries]);
            return abort.into();
        }
        self.race(tx, call)
    }

    fn completed(&mut self, call: &Call, answer: Option<&Answer>) {
        // This client does not know the outcome; a later query may return it.
        if let (
            Call::Transact {
                transaction: Some(tx),
                ..
            },
            None,
        ) = (call, answer)
        {
            let queries = self.query_all_nodes(*tx, 0);
            self.next.push_back(Request::Together(queries));
        }
    }
}

impl RegisterClient {
    /// A transaction with concurrent queries and aborts.
    fn race(&mut self, tx: Tx, call: Call) -> Request {
        let mut requests = self.query_all_nodes(tx, MAX_RACE_DELAY_MS);
        if self.random.random_ratio(1, ONE_ABORTED_IN) {
            let after = self.random_delay(MAX_RACE_DELAY_MS);
            requests.push(ClientRequest::from(abort_of(tx, &call)).after(after));
        }
        let node = self.random.random_range(1..=self.layout.coordinators);
        requests.insert(0, ClientRequest::from(call).through(node));
        Request::Together(requests)
    }

    /// Queries the outcome at every node, each after a random delay of up to `within_ms`.
    fn query_all_nodes(&mut self, transaction: Tx, within_ms: u64) -> Vec<ClientRequest> {
        let nodes = self.layout.nodes();
        nodes
            .map(|node| {
                ClientRequest::from(Call::Query { transaction, node }).after(self.random_delay(within_ms))
            })
            .collect()
    }

    fn random_delay(&mut self, within_ms: u64) -> Duration {
        Duration::from_millis(self.random.random_range(0..=within_ms))
    }

    fn through_any_node(&mut self, call: Call) -> Request {
        let node = self.random.random_range(1..=self.layout.coordinators);
        Request::One(ClientRequest::from(call).through(node))
    }

    /// A random remembered transaction.
    fn draw_known(&mut self) -> (Tx, Call) {
        let index = self.random.random_range(0..self.known.len());
        let call = self.known[index].clone();
        match call.transaction() {
            Some(tx) => (tx, call),
            None => unreachable!("every transaction here was made with an id"),
        }
    }

    fn transfer(&mut self) -> Vec<Step> {
        let mut names = self.layout.names();
        names.shuffle(&mut self.random);
        let most = names.len();
        names.truncate(self.random.random_range(most.min(2)..=most));
        let accounts: Vec<_> = names
            .into_iter()
            .map(|name| (name, money::account(self.random.random_range(0..ACCOUNTS))))
            .collect();
        let amount = match self.random.random_ratio(1, ONE_REFUSED_IN) {
            true => money::too_much(&mut self.random),
            false => money::amount(&mut self.random),
        };
        money::transfer(&accounts, amount)
    }
}

fn submission(tx: Tx, steps: Vec<Step>) -> Call {
    Call::Transact {
        transaction: Some(tx),
        style: Style::OneShot,
        key: None,
        steps,
    }
}

fn abort_of(transaction: Tx, call: &Call) -> Call {
    let steps = call.steps().iter();
    Call::Abort {
        transaction,
        members: steps.map(|step| step.participant.clone()).collect(),
    }
}
