//! A deterministic world around the [driver](crate::driver), which advances only by the [commands](action) of
//! a script.
//!
//! Its network is a multiset of messages, which may be delivered in any order, duplicated, lost or delayed.
//! Each process has clocks of its own. The text of an operation dictates the resource manager's answer.

// Two test programs include this module, and each uses a part of it.
#![allow(dead_code)]

mod action;
mod answers;
mod pending;
mod time;

use unanimo_core::{RequestHash, Timestamp, TransactionId};

use crate::coverage::Coverage;
use crate::driver::{Cluster, Driver, Envelope, Environment, Event, Process, TransactionEvent, Transcript};
use crate::invariants::Checker;
use answers::Answers;
use time::Clocks;

/// The transaction `t1`, `t2` and so on.
pub(crate) fn transaction(number: usize) -> TransactionId {
    TransactionId::new(Timestamp::from_unix_ms(1), number as u128)
}

pub(crate) struct World<'a> {
    pub(crate) cluster: Cluster,
    pub(crate) outside: Outside<'a>,
    answers: Answers,
    /// `run` skips the steps that contain any of these words.
    held: Vec<String>,
}

/// The environment of the cluster.
pub(crate) struct Outside<'a> {
    /// The messages in flight, oldest first.
    network: Vec<Envelope>,
    clocks: Clocks,
    pub(crate) transcript: Transcript,
    pub(crate) checker: Checker,
    coverage: &'a Coverage,
    /// The requests that leaders have adopted.
    pub(crate) adopted: Vec<(TransactionId, RequestHash)>,
}

impl Environment for Outside<'_> {
    fn now(&self, process: Process) -> Timestamp {
        self.clocks.now(process)
    }

    fn observe(&mut self, cluster: &Cluster, event: &Event<'_>) {
        self.transcript.add(cluster, event);
        self.checker.observe(cluster, event);
        self.coverage.observe(cluster, &self.checker.history, event);
        self.clocks.observe(event);
        match *event {
            Event::Sent(envelope) => self.network.push(envelope.clone()),
            Event::Transaction(_, id, TransactionEvent::Adopted(request)) => self.adopted.push((id, request)),
            _ => {}
        }
    }
}

impl<'a> World<'a> {
    /// A world in which every process runs.
    pub(crate) fn new(nodes: usize, participants: usize, coverage: &'a Coverage) -> Self {
        crate::selected_mutant::plant();
        Self {
            cluster: Cluster::new(nodes, participants),
            outside: Outside {
                network: Vec::new(),
                clocks: Clocks::default(),
                transcript: Transcript::default(),
                checker: Checker::default(),
                coverage,
                adopted: Vec::new(),
            },
            answers: Answers::default(),
            held: Vec::new(),
        }
    }

    /// The driver for one step.
    fn driver(&mut self) -> Driver<'_> {
        self.outside.checker.history.end_step();
        Driver {
            cluster: &mut self.cluster,
            environment: &mut self.outside,
        }
    }
}
