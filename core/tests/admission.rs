//! Admission under an open load, in simulated time. Each participant is a pool of workers behind a queue.

#![allow(clippy::unwrap_used)]

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::time::Duration;

use unanimo_core::admission::{Admission, AdmissionEffect, LATE_AFTER, Pass, QueueNumber};
use unanimo_core::{Members, ParticipantId, Vote};

/// Times are in microseconds.
const SECOND: u64 = 1_000_000;
const PATIENCE: u64 = SECOND / 2;
const LONGEST_PROBE: u64 = 300_000;
const TIMEOUT: u64 = 10 * SECOND;
/// The results count from here to the end.
const WARM_UP: u64 = 30 * SECOND;
const END: u64 = 60 * SECOND;

/// A participant: its workers, and the duration of an operation by time and number. None if it is paused.
#[derive(Clone, Copy)]
struct Service(usize, fn(u64, usize) -> Option<u64>);

/// Members, and transactions a second.
type Load = (&'static [usize], u64);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Arrives { load: usize },
    Votes { transaction: usize, member: usize },
    RunsOutOfPatience(usize),
    IsLate(usize),
    AnswersProbe(usize),
    TimesOut(usize),
}

struct Running {
    load: usize,
    began: u64,
    stage: Result<Pass, QueueNumber>,
    /// The members whose turn has not come, last first.
    later: Vec<usize>,
    votes: usize,
}

#[derive(Clone, Debug, Default)]
struct Results {
    commits: u64,
    refusals: u64,
    timeouts: u64,
    longest: u64,
}

#[derive(Default)]
struct World {
    services: Vec<Service>,
    loads: Vec<Load>,
    now: u64,
    events: BinaryHeap<Reverse<(u64, Event)>>,
    /// For each participant, the times at which its workers are free.
    workers: Vec<BinaryHeap<Reverse<u64>>>,
    admission: Admission<usize>,
    running: BTreeMap<usize, Running>,
    begun: usize,
    results: Vec<Results>,
}

fn name(member: usize) -> ParticipantId {
    format!("p{member}").parse().unwrap()
}

fn number(name: &ParticipantId) -> usize {
    name.as_str()[1..].parse().unwrap()
}

fn run(services: &[Service], loads: &[Load]) -> Vec<Results> {
    let mut world = World {
        services: services.to_vec(),
        loads: loads.to_vec(),
        workers: services
            .iter()
            .map(|service| vec![Reverse(0); service.0].into())
            .collect(),
        events: (0..loads.len())
            .map(|load| Reverse((0, Event::Arrives { load })))
            .collect(),
        results: vec![Results::default(); loads.len()],
        ..World::default()
    };
    while let Some(Reverse((now, event))) = world.events.pop().filter(|Reverse((at, _))| *at < END) {
        if world.now < WARM_UP && now >= WARM_UP {
            world.results.fill(Results::default());
        }
        world.now = now;
        world.handle(event);
        world.execute_effects();
    }
    world.results
}

impl World {
    fn time(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    fn members(&self, load: usize) -> Members {
        self.loads[load].0.iter().copied().map(name).collect()
    }

    fn after(&mut self, delay: u64, event: Event) {
        self.events.push(Reverse((self.now + delay, event)));
    }

    fn handle(&mut self, event: Event) -> Option<()> {
        let now = self.time();
        match event {
            Event::Arrives { load } => self.arrive(load),
            Event::Votes { transaction, member } => {
                let running = self.running.get_mut(&transaction)?;
                self.admission
                    .note_vote(running.stage.as_mut().ok()?, &name(member), &Vote::Yes, now);
                running.votes += 1;
                if running.votes == self.loads[running.load].0.len() {
                    let took = self.now - running.began;
                    let results = self.end(transaction)?;
                    (results.commits, results.longest) = (results.commits + 1, results.longest.max(took));
                } else if let Some(next) = running.later.pop() {
                    self.ask(transaction, next);
                }
            }
            Event::RunsOutOfPatience(transaction) => {
                let queued = self
                    .running
                    .get(&transaction)
                    .filter(|running| running.stage.is_err())?;
                self.admission.bottleneck(&self.members(queued.load))?;
                self.end(transaction)?.refusals += 1;
            }
            Event::IsLate(transaction) => {
                let pass = self.running.get_mut(&transaction)?.stage.as_mut().ok()?;
                self.admission.note_late(pass, now);
            }
            Event::AnswersProbe(member) => self.admission.note_answer(&name(member), true, now),
            Event::TimesOut(transaction) => self.end(transaction)?.timeouts += 1,
        }
        Some(())
    }

    fn arrive(&mut self, load: usize) {
        self.after(SECOND / self.loads[load].1, Event::Arrives { load });
        self.begun += 1;
        let (transaction, now) = (self.begun, self.time());
        let running = Running {
            load,
            began: self.now,
            stage: self.admission.enter(&self.members(load), || transaction, now),
            later: Vec::new(),
            votes: 0,
        };
        self.running.insert(transaction, running);
        self.after(PATIENCE, Event::RunsOutOfPatience(transaction));
        self.after(TIMEOUT, Event::TimesOut(transaction));
        self.ask_if_admitted(transaction);
    }

    fn ask_if_admitted(&mut self, transaction: usize) {
        let running = self.running.get_mut(&transaction).unwrap();
        let Ok(pass) = &running.stage else { return };
        running.later = pass.in_turn().iter().skip(1).rev().map(number).collect();
        let mut at_once = self.loads[running.load].0.to_vec();
        at_once.retain(|member| !running.later.contains(member));
        at_once
            .into_iter()
            .for_each(|member| self.ask(transaction, member));
        self.after(LATE_AFTER.as_micros() as u64, Event::IsLate(transaction));
    }

    fn ask(&mut self, transaction: usize, member: usize) {
        let Some(work) = self.services[member].1(self.now, transaction) else {
            return;
        };
        let done = self.workers[member].pop().unwrap().0.max(self.now) + work;
        self.workers[member].push(Reverse(done));
        self.after(done - self.now, Event::Votes { transaction, member });
    }

    fn end(&mut self, transaction: usize) -> Option<&mut Results> {
        let running = self.running.remove(&transaction)?;
        match running.stage {
            Ok(pass) => self.admission.leave(pass, self.time()),
            Err(queued) => self.admission.cancel(&self.members(running.load), queued),
        }
        Some(&mut self.results[running.load])
    }

    fn execute_effects(&mut self) {
        let effects = self.admission.take_effects();
        if effects.is_empty() {
            return;
        }
        for effect in effects {
            match effect {
                AdmissionEffect::Admit(transaction, pass) => {
                    self.running.get_mut(&transaction).unwrap().stage = Ok(pass);
                    self.ask_if_admitted(transaction);
                }
                // A probe writes to the database, so it is as slow as an operation.
                AdmissionEffect::Probe(member) => {
                    if let Some(work) = self.services[number(&member)].1(self.now, 0) {
                        self.after(work.min(LONGEST_PROBE), Event::AnswersProbe(number(&member)));
                    }
                }
            }
        }
        self.execute_effects();
    }
}

impl Results {
    fn rate(&self) -> f64 {
        (self.commits * SECOND) as f64 / (END - WARM_UP) as f64
    }
}

const QUICK: Service = Service(16, |_, _| Some(1_000));
/// Does 80 a second.
const SLOW: Service = Service(16, |_, _| Some(200_000));

#[test]
fn an_overloaded_participant_works_at_its_capacity_and_nothing_times_out() {
    let serial = Service(1, |_, _| Some(250_000));
    let varying = Service(16, |_, number| {
        Some(20_000 + ((number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % 360 * 1_000)
    });
    let slowing_down = Service(16, |now, _| Some(if now < 10 * SECOND { 1_000 } else { 200_000 }));
    let hot_row = Service(1, |_, _| Some(5_000));
    for (service, capacity) in [
        (SLOW, 80),
        (serial, 4),
        (Service(2, |_, _| Some(500_000)), 4),
        (varying, 80),
        (slowing_down, 80),
        (hot_row, 200),
    ] {
        for services in [[service, QUICK], [QUICK, service], [service, service]] {
            for factor in [2, 10] {
                let results = &run(&services, &[(&[0, 1], factor * capacity)])[0];
                let is_graceful = results.timeouts == 0 && results.longest < TIMEOUT / 2;
                assert!(
                    is_graceful && results.rate() > 0.93 * capacity as f64,
                    "{capacity} * {factor}, {} workers first: {results:?}",
                    services[0].0
                );
            }
        }
    }
}

#[test]
fn a_participant_that_is_slow_by_itself_is_not_throttled() {
    let slow = Service(10_000, |_, _| Some(2 * SECOND));
    let slowing_down = Service(10_000, |now, _| {
        Some(if now < 10 * SECOND { 1_000 } else { 150_000 })
    });
    let mixed = Service(10_000, |_, number| {
        Some(if number % 10 == 0 { 2 * SECOND } else { 1_000 })
    });
    let seldom_quick = Service(10_000, |_, number| {
        Some(if number % 300 == 0 { 1_000 } else { 200_000 })
    });
    for service in [slow, slowing_down, mixed, seldom_quick] {
        let results = &run(&[service, QUICK], &[(&[0, 1], 300)])[0];
        assert_eq!((results.refusals, results.timeouts), (0, 0), "{results:?}");
    }
}

#[test]
fn a_paused_or_overloaded_participant_does_not_delay_the_transactions_of_others() {
    let pausing = Service(16, |now, _| (now < 40 * SECOND).then_some(1_000));
    for troubled in [pausing, SLOW] {
        for loads in [
            [(&[0, 1][..], 400), (&[1, 2], 100)],
            [(&[2, 3], 400), (&[1, 2], 100)],
        ] {
            let others = &run(&[troubled, QUICK, QUICK, troubled], &loads)[1];
            assert!(others.rate() > 99.0 && others.longest < 10_000, "{others:?}");
        }
    }
}

#[test]
fn a_transaction_of_two_busy_participants_gets_its_share() {
    let results = run(&[SLOW, SLOW], &[(&[0], 400), (&[1], 400), (&[0, 1], 400)]);
    assert!(results.iter().all(|results| results.rate() > 8.0), "{results:?}");
}
