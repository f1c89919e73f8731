//! One run: a service with fresh data, its restarts, and the messages that it receives.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use unanimo_core::Vote;
use unanimo_journal::SimulatedDisk;
use unanimo_participant::{Bytes, ResourceManager as _};
use unanimo_table::MemoryTable;

use crate::crash_points::{Gate, Point};
use crate::running_service::{
    Answer, CallResult, Message, Outage, OvertakenPrepare, RunningService, World, transaction,
};
use crate::schedule::Schedule;
use crate::{Operations, Service, Storage};

/// Attempts to send a message before the service counts as stuck. Each crash in a run uses up one attempt.
const ATTEMPTS: usize = 50;

/// Number of operations that run concurrently with a commit: more than a service has connections.
const CONCURRENT_OPERATIONS: u8 = 64;

/// One run under one schedule.
pub(crate) struct Run<S: Service> {
    world: World<S>,
    running: Option<RunningService<S::Manager>>,
    schedule: Schedule,
    /// Whether the schedule may cut the power after answers. A rule can turn this off.
    crashes_after_answers: bool,
    /// How many power cuts and duplicate messages the schedule has injected.
    interventions: u32,
    /// The write of the participant's disk at which the power will be cut.
    journal_cut: Option<u64>,
    /// Whether the power will be cut at a call.
    trigger_armed: bool,
    /// Whether the situation that the rule tests did not occur.
    is_situation_unreached: bool,
    sent: Vec<(Message, Answer)>,
    /// Prepared transactions that were aborted.
    released: BTreeSet<u8>,
    seed: u64,
    pub(crate) operations: Operations,
    pub(crate) crashes: u32,
}

impl<S: Service> Run<S> {
    pub(crate) fn new(service: S, schedule: Schedule, seed: u64) -> Self {
        let operations = service.operations();
        let world = World {
            service,
            storage: Storage::default(),
            disk: SimulatedDisk::new(),
            branches: MemoryTable::new(),
            crash_trigger: Arc::default(),
            incarnations: 0,
        };
        let mut run = Self {
            world,
            running: None,
            schedule,
            crashes_after_answers: true,
            interventions: 0,
            journal_cut: None,
            trigger_armed: false,
            is_situation_unreached: false,
            sent: Vec::new(),
            released: BTreeSet::new(),
            seed,
            operations,
            crashes: 0,
        };
        if !schedule.waits_for_a_promise() {
            run.arm_trigger();
        }
        run
    }

    fn arm_trigger(&mut self) {
        if let Schedule::At(point) = self.schedule {
            self.world.crash_trigger.arm(point);
            self.trigger_armed = true;
        }
    }

    /// Schedules a power cut at this write of the participant's disk.
    pub(crate) fn power_off_at_journal_write(&mut self, write: u64) {
        self.journal_cut = Some(write);
        self.world.disk.power_off_at_operation(write);
    }

    /// Schedules a power cut at this write of the service's table. Writes after the last checkpoint may be
    /// lost.
    pub(crate) fn power_off_at_table_write(&mut self, write: u64) {
        self.world.storage.power_off_at(write);
    }

    /// As [`power_off_at_table_write`](Self::power_off_at_table_write), but the table has written back all
    /// earlier changes, so none is lost.
    pub(crate) fn power_off_at_table_write_keeping_all(&mut self, write: u64) {
        self.world.storage.write_out_at_power_off();
        self.world.storage.power_off_at(write);
    }

    /// The participant's number of writes so far, and the service's.
    pub(crate) fn writes(&self) -> (u64, u64) {
        (self.world.disk.operations(), self.world.storage.writes())
    }

    /// Whether the situation under test occurred and the schedule, unless it is the baseline, has injected at
    /// least one fault.
    pub(crate) fn was_reached(&self) -> bool {
        !self.is_situation_unreached && (self.schedule == Schedule::Baseline || self.interventions > 0)
    }

    /// Whether the schedule has cut the power. Clears the cut, so that it counts once.
    fn take_power_cut(&mut self) -> bool {
        let writes = self.world.disk.operations();
        let at_a_call = self.trigger_armed && !self.world.crash_trigger.is_armed();
        let at_a_write = self.journal_cut.is_some_and(|write| writes >= write) || self.world.storage.is_off();
        if at_a_call {
            self.trigger_armed = false;
        }
        if at_a_write {
            self.journal_cut = None;
        }
        at_a_call || at_a_write
    }

    /// Stops cutting the power after answers: the rule cuts it explicitly.
    pub(crate) fn stop_crashes_after_answers(&mut self) {
        self.crashes_after_answers = false;
    }

    fn cuts_after_answers(&self) -> bool {
        self.crashes_after_answers && self.schedule.cuts_after_answers()
    }

    /// Cuts the power; the next message restarts the service.
    pub(crate) fn crash(&mut self) {
        if self.take_power_cut() {
            self.interventions += 1;
        }
        // Dropping the runtime cancels all tasks.
        self.running = None;
        self.crashes += 1;
        self.seed += 1;
        self.world.disk.crash(self.seed);
        self.world.branches.crash(self.seed);
        self.world.storage.crash(self.seed);
    }

    /// Prepares the restart after an outage. A failure of the resource manager is an error unless a power cut
    /// explains it, because in production such a failure ends the service's process.
    fn crash_after(&mut self, outage: Outage) -> Result<(), String> {
        if let Outage::Failure(error) = outage
            && !self.world.storage.is_off()
        {
            return Err(format!(
                "the resource manager stopped the participant without a power cut: {error}"
            ));
        }
        self.crash();
        Ok(())
    }

    fn ensure_running(&mut self) -> Result<&mut RunningService<S::Manager>, String> {
        let mut attempts = 0;
        while self.running.is_none() {
            self.world.incarnations += 1;
            attempts += 1;
            match RunningService::start(&self.world)? {
                CallResult::Answered(running) => {
                    self.running = Some(running);
                    self.answer_inquiries()?;
                }
                CallResult::Down(outage) => self.crash_after(outage)?,
                // A start may fail because the power was cut during it, so the error counts as permanent only
                // after five attempts.
                CallResult::Refused(why) if attempts >= 5 => return Err(why),
                CallResult::Refused(_) => self.crash(),
            }
        }
        self.running
            .as_mut()
            .ok_or_else(|| "the service is not running".to_owned())
    }

    /// A crash may have lost the record of an acknowledged abort. Then the participant restores the branch
    /// and inquires. This function answers the inquiries with the abort.
    fn answer_inquiries(&mut self) -> Result<(), String> {
        for number in self.released.clone() {
            let Some(running) = &mut self.running else { break };
            if let CallResult::Down(outage) = running.send(&Message::Abort(number)) {
                self.crash_after(outage)?;
            }
        }
        Ok(())
    }

    /// Sends a message, and retries until the participant replies, as a coordinator does.
    fn send(&mut self, message: Message) -> Result<Answer, String> {
        let mut refusal = String::new();
        for _ in 0..ATTEMPTS {
            match self.ensure_running()?.send(&message) {
                CallResult::Answered(answer) => return self.handle_answer(message, answer),
                CallResult::Down(outage) => self.crash_after(outage)?,
                CallResult::Refused(why) => {
                    refusal = why;
                    let power_is_off = self.world.storage.is_off();
                    if power_is_off {
                        self.crash();
                    } else {
                        // The timer has to be created inside the runtime.
                        let backoff = async { tokio::time::sleep(Duration::from_millis(2)).await };
                        self.ensure_running()?.run(backoff);
                    }
                }
            }
        }
        Err(format!("{message:?} failed after all retries: {refusal}"))
    }

    fn handle_answer(&mut self, message: Message, answer: Answer) -> Result<Answer, String> {
        if self.schedule == Schedule::Duplicates {
            self.interventions += 1;
            match self.ensure_running()?.send(&message) {
                CallResult::Answered(again) if is_same_answer(&again, &answer) => {}
                CallResult::Answered(again) => {
                    return Err(format!(
                        "{message:?} is not idempotent: first reply {answer:?}, second reply {again:?}"
                    ));
                }
                CallResult::Refused(why) => {
                    return Err(format!(
                        "{message:?} was accepted, but its duplicate was refused: {why}"
                    ));
                }
                CallResult::Down(_) => {
                    return Err("the participant stopped on a duplicate message".to_owned());
                }
            }
        }
        let is_yes = |(sent, answer): &(Message, Answer), number: u8| {
            matches!(sent, Message::Prepare(of, _) if *of == number) && answer.is_yes()
        };
        if let Message::Abort(number) = message
            && self.sent.iter().any(|sent| is_yes(sent, number))
        {
            self.released.insert(number);
        }
        if answer.is_yes() && self.waits_for_this_promise() {
            self.arm_trigger();
        }
        self.sent.push((message, answer.clone()));
        if self.cuts_after_answers() {
            self.crash();
            self.interventions += u32::from(self.schedule == Schedule::AfterAnswers);
        }
        Ok(answer)
    }

    /// Whether a Yes vote has to arm the crash trigger: the schedule waits for the first prepared branch, and
    /// then cuts the power at the next start.
    fn waits_for_this_promise(&self) -> bool {
        self.schedule.waits_for_a_promise() && !self.trigger_armed && self.interventions == 0
    }

    /// Prepares `operation`, blocks the resource manager at `point`, and meanwhile sends the Abort. The Abort
    /// is retried until it is acknowledged, regardless of the result of the Prepare.
    pub(crate) fn abort_during_call(&mut self, number: u8, point: Point) -> Result<(), String> {
        let gate = Gate::at(point);
        let prepare = Message::Prepare(number, self.operations.operation.clone());
        let abort = Message::Abort(number);
        self.ensure_running()?;
        self.world.crash_trigger.set_gate(Some(Arc::clone(&gate)));
        let ended = self.ensure_running()?.send_overtaking(&prepare, &abort, &gate);
        self.world.crash_trigger.set_gate(None);
        match ended {
            CallResult::Answered(OvertakenPrepare { vote, was_in_flight }) => {
                self.is_situation_unreached |= !was_in_flight;
                let aborted = matches!(vote, Vote::No { .. });
                self.sent.push((prepare, Answer::Voted(vote.clone())));
                if was_in_flight && !aborted {
                    return Err(format!("a branch aborted during a call voted {vote}"));
                }
                self.handle_answer(abort, Answer::Acknowledged).map(drop)
            }
            CallResult::Down(outage) => {
                self.crash_after(outage)?;
                self.abort(number)
            }
            CallResult::Refused(_) => self.abort(number),
        }
    }

    pub(crate) fn prepare(&mut self, number: u8, operation: Bytes) -> Result<Vote, String> {
        match self.send(Message::Prepare(number, operation))? {
            Answer::Voted(vote) => Ok(vote),
            Answer::Acknowledged => Err("a Prepare got an acknowledgement instead of a vote".to_owned()),
        }
    }

    /// Prepares an operation that has to succeed.
    pub(crate) fn yes(&mut self, number: u8, operation: Bytes, when: &str) -> Result<(), String> {
        match self.prepare(number, operation)? {
            Vote::Yes | Vote::YesWith(_) => Ok(()),
            other => Err(format!("{when}: voted {other}")),
        }
    }

    /// Prepares an operation that has to be refused.
    pub(crate) fn no(&mut self, number: u8, operation: Bytes, when: &str) -> Result<(), String> {
        match self.prepare(number, operation)? {
            Vote::No { .. } => Ok(()),
            other => Err(format!("{when}: voted {other}")),
        }
    }

    pub(crate) fn commit(&mut self, number: u8) -> Result<(), String> {
        self.send(Message::Commit(number)).map(drop)
    }

    /// Commits while many copies of `rival` wait for resources that the transaction holds.
    pub(crate) fn commit_contended(&mut self, number: u8) -> Result<(), String> {
        let rival = self.operations.rival.clone();
        let others = (100..100 + CONCURRENT_OPERATIONS).map(|other| {
            let prepare = Message::Prepare(other, rival.clone());
            (prepare, Message::Abort(other))
        });
        match self
            .ensure_running()?
            .commit_contended(&Message::Commit(number), others.collect())
        {
            CallResult::Answered(true) => Ok(()),
            CallResult::Answered(false) => Err(format!(
                "commit blocked until {CONCURRENT_OPERATIONS} conflicting operations were cancelled: they exhausted the \
                 connection pool, or another resource that commits need. Give commits and aborts connections of \
                 their own"
            )),
            CallResult::Refused(why) => Err(format!(
                "a commit with {CONCURRENT_OPERATIONS} concurrent operations did not complete: {why}"
            )),
            CallResult::Down(_) => Err(format!(
                "the participant stopped during a commit with {CONCURRENT_OPERATIONS} concurrent operations"
            )),
        }
    }

    pub(crate) fn abort(&mut self, number: u8) -> Result<(), String> {
        self.send(Message::Abort(number)).map(drop)
    }

    /// The effects on the service's data.
    pub(crate) fn effects(&mut self) -> Result<String, String> {
        if self.world.storage.is_off() {
            self.crash();
        }
        self.ensure_running()?;
        let running = self
            .running
            .as_ref()
            .ok_or_else(|| "the service is not running".to_owned())?;
        running.call("effects", self.world.service.effects(&running.manager))
    }

    /// Whether the resource manager has executed a commit since the last crash.
    pub(crate) fn has_committed(&self) -> bool {
        self.running.as_ref().is_some_and(RunningService::has_committed)
    }

    /// Calls the resource manager's `abort` directly, for a transaction that it does not know.
    pub(crate) fn abort_unknown(&mut self, number: u8) -> Result<(), String> {
        let running = self.ensure_running()?;
        let aborted = running.call("abort", running.manager.abort(transaction(number), None))?;
        aborted.map_err(|error| format!("an abort of an unknown transaction fails: {error}"))
    }

    /// Sends the schedule's late duplicates, if any, which must not change the data. Then checks for protocol
    /// violations.
    pub(crate) fn finish(&mut self) -> Result<(), String> {
        if self.schedule == Schedule::LateDuplicates {
            let before = self.effects()?;
            self.interventions += self.sent.len() as u32;
            for (message, _) in self.sent.clone().into_iter().rev() {
                // Any reply is allowed: a Prepare of a finished transaction may be answered with either vote.
                if let CallResult::Down(_) = self.ensure_running()?.send(&message) {
                    return Err(format!(
                        "the participant stopped on a late duplicate of {message:?}"
                    ));
                }
            }
            let after = self.effects()?;
            if after != before {
                return Err(format!(
                    "late duplicates changed the service's data: before={before:?} after={after:?}"
                ));
            }
        }
        match self.ensure_running()?.violations() {
            0 => Ok(()),
            count => Err(format!("{count} messages were refused as protocol violations")),
        }
    }
}

/// Whether two replies are equal, ignoring reasons.
fn is_same_answer(one: &Answer, other: &Answer) -> bool {
    match (one, other) {
        (Answer::Voted(Vote::No { .. }), Answer::Voted(Vote::No { .. })) => true,
        (one, other) => one == other,
    }
}
