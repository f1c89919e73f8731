//! Transfers under idempotency keys: concurrent requests through two nodes, later retries, retries after a
//! lost reply, and reuse of a key for a different request. Other keys allow several attempts, and get results
//! or typed refusals; these keys are also looked up.

use std::collections::VecDeque;
use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;

use super::money::{self, ACCOUNTS};
use super::{ClientCrash, ClientRequest, PercentChoice, Request, Work, Workload};
use crate::cluster::Layout;
use crate::history::{Call, Step, Style};

/// Keys that a client remembers in order to reuse them.
const REMEMBERED: usize = 16;
/// Percentage of each kind of operation. The rest send two identical requests concurrently under a new key.
const SINGLE: u32 = 15;
const RETRY: u32 = 25;
const MISMATCH: u32 = 8;
const CONCURRENT_MISMATCH: u32 = 5;
const LOST_REPLY: u32 = 4;
/// Percentage of the operations that use keys with several attempts. The percentages above divide the others.
const WITH_ATTEMPTS: u32 = 50;
/// Of the new keys with several attempts, one in this many asks for too much money.
const REFUSED_IN: u32 = 6;

pub(super) struct KeysWorkload;

struct Payer {
    layout: Layout,
    number: usize,
    random: StdRng,
    keys: u64,
    /// Used keys with their first requests.
    known: VecDeque<(String, Vec<Step>)>,
    /// The same for keys with several attempts.
    with_attempts: VecDeque<(String, Vec<Step>)>,
    /// A call whose reply was lost, to be retried next.
    pending_retry: Option<Call>,
}

impl Workload for KeysWorkload {
    fn name(&self) -> &'static str {
        "keys"
    }

    fn opening(&self, layout: Layout) -> Vec<Step> {
        money::opening(layout)
    }

    fn client(&self, layout: Layout, number: usize, random: StdRng) -> Box<dyn Work> {
        Box::new(Payer {
            layout,
            number,
            random,
            keys: 0,
            known: VecDeque::new(),
            with_attempts: VecDeque::new(),
            pending_retry: None,
        })
    }
}

impl Work for Payer {
    fn next(&mut self) -> Request {
        if let Some(call) = self.pending_retry.take() {
            return self.through_any_node(call);
        }
        if self.random.random_ratio(WITH_ATTEMPTS, 100) {
            return self.next_with_attempts();
        }
        let mut choice = PercentChoice::draw(&mut self.random);
        if choice.is(SINGLE) {
            let call = self.new_key();
            return self.through_any_node(call);
        }
        if choice.is(RETRY) && !self.known.is_empty() {
            let (key, steps) = self.known_key();
            return self.through_any_node(keyed(key, steps));
        }
        if choice.is(MISMATCH) && !self.known.is_empty() {
            let (key, steps) = self.known_key();
            let other = self.other_than(&steps);
            return self.through_any_node(keyed(key, other));
        }
        if choice.is(CONCURRENT_MISMATCH) {
            let (key, steps) = self.take_key();
            // Either request may claim the key, so the key is not remembered.
            self.known.pop_back();
            let other = self.other_than(&steps);
            return self.through_different_nodes([keyed(key.clone(), steps), keyed(key, other)]);
        }
        if choice.is(LOST_REPLY) {
            let call = self.new_key();
            return self.lose_reply(call);
        }
        let call = self.new_key();
        self.through_different_nodes([call.clone(), call])
    }
}

impl Payer {
    /// A new key, used once or by two concurrent calls, or a retry or lookup of an earlier one.
    fn next_with_attempts(&mut self) -> Request {
        let style = match self.random.random() {
            true => Style::Attempts,
            false => Style::Insisting,
        };
        let mut choice = PercentChoice::draw(&mut self.random);
        if choice.is(2 * RETRY) && !self.with_attempts.is_empty() {
            let index = self.random.random_range(0..self.with_attempts.len());
            let (key, steps) = self.with_attempts[index].clone();
            return match self.random.random_ratio(1, 3) {
                true => Call::LookUp { key }.into(),
                false => self.through_any_node(keyed_in(style, key, steps)),
            };
        }
        let amount = match self.random.random_ratio(1, REFUSED_IN) {
            true => money::too_much(&mut self.random),
            false => money::amount(&mut self.random),
        };
        let (key, steps) = self.new_transfer(amount);
        remember(&mut self.with_attempts, &key, &steps);
        let first = keyed_in(Style::Attempts, key.clone(), steps.clone());
        if choice.is(SINGLE) {
            return first.into();
        }
        if choice.is(LOST_REPLY) {
            return self.lose_reply(first);
        }
        self.through_different_nodes([first, keyed_in(style, key, steps)])
    }

    fn lose_reply(&mut self, call: Call) -> Request {
        self.pending_retry = Some(call.clone());
        let after = Duration::from_millis(self.random.random_range(0..30));
        Request::One(ClientRequest::from(call).crash(ClientCrash::Unanswered(after)))
    }

    fn new_key(&mut self) -> Call {
        let (key, steps) = self.take_key();
        keyed(key, steps)
    }

    /// A new key with its request.
    fn take_key(&mut self) -> (String, Vec<Step>) {
        let amount = money::amount(&mut self.random);
        let (key, steps) = self.new_transfer(amount);
        remember(&mut self.known, &key, &steps);
        (key, steps)
    }

    fn new_transfer(&mut self, amount: i64) -> (String, Vec<Step>) {
        self.keys += 1;
        let key = format!("client-{}-{}", self.number, self.keys);
        let mut names = self.layout.names();
        names.shuffle(&mut self.random);
        names.truncate(2);
        let accounts: Vec<_> = names
            .into_iter()
            .map(|name| (name, money::account(self.random.random_range(0..ACCOUNTS))))
            .collect();
        (key, money::transfer(&accounts, amount))
    }

    fn known_key(&mut self) -> (String, Vec<Step>) {
        let index = self.random.random_range(0..self.known.len());
        self.known[index].clone()
    }

    /// The same transfer with a different amount.
    fn other_than(&mut self, steps: &[Step]) -> Vec<Step> {
        let accounts: Vec<_> = steps
            .iter()
            .map(|step| (step.participant.clone(), step.cell.clone()))
            .collect();
        loop {
            let other = money::transfer(&accounts, money::amount(&mut self.random));
            if other != steps {
                return other;
            }
        }
    }

    fn through_any_node(&mut self, call: Call) -> Request {
        let node = self.random.random_range(1..=self.layout.coordinators);
        Request::One(ClientRequest::from(call).through(node))
    }

    fn through_different_nodes(&mut self, calls: [Call; 2]) -> Request {
        let mut nodes: Vec<u64> = self.layout.nodes().collect();
        nodes.shuffle(&mut self.random);
        let nodes = nodes.into_iter().cycle();
        let requests = calls
            .into_iter()
            .zip(nodes)
            .map(|(call, node)| ClientRequest::from(call).through(node));
        Request::Together(requests.collect())
    }
}

fn remember(known: &mut VecDeque<(String, Vec<Step>)>, key: &str, steps: &[Step]) {
    if known.len() == REMEMBERED {
        known.pop_front();
    }
    known.push_back((key.to_owned(), steps.to_vec()));
}

fn keyed(key: String, steps: Vec<Step>) -> Call {
    keyed_in(Style::OneShot, key, steps)
}

fn keyed_in(style: Style, key: String, steps: Vec<Step>) -> Call {
    Call::Transact {
        transaction: None,
        style,
        key: Some(key),
        steps,
    }
}
