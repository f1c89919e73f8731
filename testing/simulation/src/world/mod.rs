//! The state of a run, and its event loop.
//!
//! [`World`] owns every node, the network and a queue of future events. Each step takes the earliest event,
//! moves the simulated time there, and calls the node that the event is for. The node may send messages and
//! set timers, which become further events. Nothing else happens between two steps, so a run needs no
//! threads, and is the same each time.
//!
//! The behaviour of the nodes is in `impl World` blocks in `coordinator`, `log`, `participant` and
//! `initiator`. This folder has what happens to them: `network` delivers messages, `faults`, `crash` and
//! `clock` disturb them, and `heal` ends the run.

mod clock;
mod crash;
mod faults;
mod heal;
mod network;
mod queue;

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use unanimo_core::{ClusterId, Members, Operation, ParticipantId, Request, Timestamp, TransactionId};

use crate::node::{Node, participant_id};
use crate::observer::{Observer, Transcript};
use crate::rng::Rng;
use crate::schedule::{Fate, Knobs, MS, MessageKey, Move, Schedule, Time};
use crate::state::{Coordinator, Disks, Initiator, Participant};

pub(crate) use clock::{Clock, EPOCH_MS};
pub(crate) use crash::Host;
pub(crate) use queue::{Queue, ScheduledEvent, Timer};

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) schedule: Rc<Schedule>,
    pub(crate) knobs: Knobs,
    pub(crate) cluster: ClusterId,
    pub(crate) ids: Vec<ParticipantId>,
    pub(crate) now: Time,
    pub(crate) queue: Queue,
    /// The processes of coordinators and participants.
    pub(crate) hosts: BTreeMap<Node, Host>,
    pub(crate) coordinators: Vec<Coordinator>,
    pub(crate) participants: Vec<Participant>,
    pub(crate) initiators: Vec<Initiator>,
    pub(crate) observer: Observer,
    /// Whether faults are active.
    pub(crate) is_faulty: bool,
    /// Whether leaders still record cluster time. They stop at the end of a run, so that the log quiesces and
    /// the replicas' tables can be compared.
    pub(crate) is_time_recorded: bool,
    /// Set when everything has finished after the faults.
    pub(crate) is_over: bool,
    cuts: BTreeMap<(Node, Node), u32>,
    isolated: BTreeMap<Node, u32>,
    /// The slow nodes with their slowdown factors, one entry for each fault.
    slow: Vec<(Node, u64)>,
    /// For each node, the time until which all messages to it are replayed.
    replayed: BTreeMap<Node, Time>,
    /// Number of sent messages, by sender, receiver, kind and transaction.
    sent: BTreeMap<(Node, Node, u8, u32), u32>,
    /// The fates of messages, recorded so that the run can be replayed.
    pub(crate) fates: Vec<(MessageKey, Fate)>,
    healing: heal::HealingProgress,
    pub(crate) calls: u64,
    pub(crate) events: u64,
}

impl World {
    pub(crate) fn new(schedule: Rc<Schedule>, transcript: Transcript) -> Self {
        let knobs = schedule.knobs.clone();
        let cluster = match ClusterId::new("simulated") {
            Ok(cluster) => cluster,
            Err(error) => unreachable!("built-in name is invalid: {error}"),
        };
        let drift = |purpose, index: u64| {
            let mut rng = Rng::of(schedule.seed, purpose, index);
            let ppm = rng.below(2 * knobs.drift_ppm + 1) as i64 - knobs.drift_ppm as i64;
            Host::new(Clock::drifting(ppm))
        };
        let hosts = (0..knobs.coordinators)
            .map(|index| (Node::Coordinator(index as u8), drift("drift c", index)))
            .chain(
                (0..knobs.participants)
                    .map(|index| (Node::Participant(index as u8), drift("drift p", index))),
            )
            .collect();
        let window = Duration::from_millis(knobs.window_ms);
        let coordinators = (0..knobs.coordinators)
            .map(|_| Coordinator::new(window))
            .collect();
        let participants = (0..knobs.participants)
            .map(|_| Participant::new(&knobs, Disks::new(knobs.balance as i64)))
            .collect();
        let initiators = schedule.works.iter().map(Initiator::new).collect();
        let mut world = Self {
            ids: (0..knobs.participants as usize).map(participant_id).collect(),
            cluster,
            now: 0,
            queue: Queue::default(),
            hosts,
            coordinators,
            participants,
            initiators,
            observer: Observer::new(transcript),
            is_faulty: true,
            is_time_recorded: true,
            is_over: false,
            cuts: BTreeMap::new(),
            isolated: BTreeMap::new(),
            slow: Vec::new(),
            replayed: BTreeMap::new(),
            sent: BTreeMap::new(),
            fates: Vec::new(),
            healing: heal::HealingProgress::default(),
            calls: 0,
            events: 0,
            knobs,
            schedule,
        };
        world.observer.history.window = window;
        world.name_transactions();
        world.begin();
        world
    }

    /// Generates ids from the initiators' clocks, with occasional clock skew. Interactive transactions have
    /// ids from coordinators.
    fn name_transactions(&mut self) {
        let schedule = Rc::clone(&self.schedule);
        for work in &schedule.works {
            let interactive = matches!(work.kind, crate::schedule::RequestKind::Interactive { .. });
            if interactive || self.observer.names.id(work.transaction).is_some() {
                continue;
            }
            let mut rng = Rng::of(schedule.seed, "id", u64::from(work.transaction));
            let mut at_ms = EPOCH_MS + work.at_ms;
            if rng.permille(self.knobs.skew) {
                let by = *rng.pick(&[300, 2_000, 30_000]);
                at_ms = if rng.permille(500) { at_ms + by } else { at_ms - by };
            }
            let id = rng.transaction_id(Timestamp::from_unix_ms(at_ms));
            self.observer.names.learn(work.transaction, id);
        }
    }

    /// Generates an id with the timestamp `at` for the transaction.
    pub(crate) fn name_transaction(&mut self, transaction: u32, at: Timestamp) -> TransactionId {
        let id = Rng::of(self.schedule.seed, "id", u64::from(transaction)).transaction_id(at);
        self.observer.names.learn(transaction, id);
        id
    }

    fn begin(&mut self) {
        let schedule = Rc::clone(&self.schedule);
        for node in self.nodes() {
            self.start_node(node, 0);
        }
        for (index, work) in schedule.works.iter().enumerate() {
            self.queue.put(work.at_ms * MS, ScheduledEvent::Work(index));
        }
        for (index, fault) in schedule.faults.iter().enumerate() {
            self.queue.put(fault.at_ms * MS, ScheduledEvent::Fault(index));
        }
        self.queue
            .put(self.knobs.faults_until_ms * MS, ScheduledEvent::FaultsStop);
    }

    /// Processes events until everything has finished or a rule is violated.
    pub(crate) fn run(&mut self) {
        while !self.is_over && self.observer.broken.is_none() {
            let Some((at, event)) = self.queue.next() else {
                return;
            };
            self.now = at;
            self.observer.now = at;
            self.events += 1;
            self.dispatch(event);
        }
    }

    fn dispatch(&mut self, event: ScheduledEvent) {
        match event {
            ScheduledEvent::Deliver(envelope) => self.deliver(*envelope),
            ScheduledEvent::Timer {
                node,
                incarnation,
                timer,
            } => {
                if self.is_running(node, incarnation) {
                    self.handle_timer(node, timer);
                }
            }
            ScheduledEvent::Fault(index) => self.inject_fault(index),
            ScheduledEvent::Work(index) if self.is_faulty => self.begin_work(index),
            // Skips scheduled work after the faults have stopped, so that the run can quiesce.
            ScheduledEvent::Work(_) => {}
            ScheduledEvent::Start { node, incarnation } => self.start_node(node, incarnation),
            ScheduledEvent::FaultEnded { repair } => self.end_fault(repair),
            ScheduledEvent::FaultsStop => self.stop_faults(),
            ScheduledEvent::PollHealing => self.poll_healing(),
        }
    }

    fn handle_timer(&mut self, node: Node, timer: Timer) {
        match node {
            Node::Coordinator(index) => self.coordinator_timer(usize::from(index), timer),
            Node::Participant(index) => self.participant_timer(usize::from(index), timer),
            Node::Initiator(index) => self.initiator_timer(usize::from(index), timer),
        }
    }

    /// How many times a node has started, and whether it is up. Unlike the generation, this count rises at
    /// each start, even if processes share a journal.
    pub(crate) fn incarnation(&self, node: Node) -> (u32, bool) {
        let host = self.hosts.get(&node);
        host.map_or((0, true), |host| (host.incarnation, host.is_up))
    }

    /// A node's wall clock time.
    pub(crate) fn wall_clock(&self, node: Node) -> Timestamp {
        self.hosts[&node].clock.wall(self.now)
    }

    /// Whether the node runs in this incarnation.
    pub(crate) fn is_running(&self, node: Node, incarnation: u32) -> bool {
        self.incarnation(node) == (incarnation, true)
    }

    /// Sets a timer of the node's current incarnation.
    pub(crate) fn set_timer(&mut self, node: Node, duration: Time, timer: Timer) {
        let (incarnation, _) = self.incarnation(node);
        let at = self.now + duration;
        self.queue.put(
            at,
            ScheduledEvent::Timer {
                node,
                incarnation,
                timer,
            },
        );
    }

    /// The slowdown factor of a node. If slowdowns overlap, the largest factor applies.
    pub(crate) fn slowness(&self, node: Node) -> u64 {
        let faults = self.slow.iter().filter(|(slow, _)| *slow == node);
        faults.map(|(_, times)| *times).fold(1, u64::max)
    }

    /// A random duration between two bounds, determined by the seed, `purpose` and `count`.
    pub(crate) fn duration(&self, purpose: &'static str, count: u64, min: Time, max: Time) -> Time {
        if min >= max {
            return min;
        }
        Rng::of(self.schedule.seed, purpose, count).between(min, max)
    }

    /// A random duration between two bounds, multiplied by the node's slowdown.
    pub(crate) fn duration_at(
        &self,
        node: Node,
        purpose: &'static str,
        count: u64,
        (min, max): (Time, Time),
    ) -> Time {
        let index = match node {
            Node::Coordinator(index) | Node::Participant(index) => u64::from(index),
            Node::Initiator(index) => u64::from(index),
        };
        self.duration(purpose, count << 8 ^ index, min, max) * self.slowness(node)
    }

    /// The request with these operations.
    pub(crate) fn request_of(&self, moves: &[(u8, Move)]) -> Rc<Request> {
        let branch = |(member, what): &(u8, Move)| {
            let operation = Operation::new(what.to_string().into_bytes());
            (self.ids[usize::from(*member)].clone(), operation)
        };
        match Request::new(moves.iter().map(branch), unanimo_core::Limits::default()) {
            Ok(request) => Rc::new(request),
            Err(error) => panic!("the script has an invalid request: {error}"),
        }
    }

    pub(crate) fn members_of(&self, indexes: impl IntoIterator<Item = u8>) -> Members {
        let id = |index: u8| self.ids[usize::from(index)].clone();
        indexes.into_iter().map(id).collect()
    }
}
