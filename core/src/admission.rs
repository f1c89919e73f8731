//! When the leader may send the operations of a one-shot transaction, and in which order.
//!
//! A member takes its locks when it gets its operation, and keeps them until the decision. So a transaction
//! that cannot finish soon must not begin: it waits here, where it holds nothing. None of this is needed for
//! atomicity, and each leader starts with an empty [`Admission`]. Interactive and adopted transactions do not
//! pass here, because they already hold their locks, and a transaction leaves its queue when a member inquires
//! about it.
//!
//! # Capacity
//!
//! Each participant has a *window*, the number of votes that it may owe, which follows its latency. A
//! transaction is admitted when all of its members have room. Otherwise each member would work on another
//! subset of the waiting transactions, and none would get all its votes. Transactions with the same members
//! share a queue, and the queues at a participant take turns.
//!
//! # Silent participants
//!
//! A participant whose call fails, or that owes votes and gives none, is *silent* until it votes or answers a
//! probe. Transactions that name it wait meanwhile, and send nothing to their other members.
//!
//! # Lock order
//!
//! If two transactions ask two members at once, each may get the lock that the other needs next, and no
//! database sees that deadlock. So the members that wait for locks are asked *in turn*, by name: a transaction
//! then waits only for transactions that are as far as itself or further, which makes no cycle.
//!
//! Turns add up the members' latencies. A transaction that finds no other such transaction at its members
//! therefore asks all at once, and gets a *head start*: the next one waits for its vote at a common member.
//! So it never waits for a transaction that waits for it. A head start ends when the vote is
//! [late](Admission::note_late), because one slow operation must not stop a participant. What remains is left
//! to [deadlock detection](crate::deadlock).
//!
//! Times are durations since any fixed instant of a monotonic clock.

mod window;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use self::window::Window;
use crate::mutants::{self, Mutant};
use crate::{Members, ParticipantId, Vote};

/// The time after its admission at which a transaction that lacks votes is [late](Admission::note_late).
pub const LATE_AFTER: Duration = Duration::from_millis(200);

/// The admission of one leader. A `W` stands for a waiting transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Admission<W> {
    lanes: BTreeMap<ParticipantId, Lane>,
    routes: BTreeMap<Members, Route<W>>,
    next_number: u64,
    effects: Vec<AdmissionEffect<W>>,
}

/// An effect for the driver.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum AdmissionEffect<W> {
    /// This waiting transaction may begin.
    Admit(W, Pass),
    /// Probe the participant, and report [success](Admission::note_answer) or
    /// [failure](Admission::note_failed_probe).
    Probe(ParticipantId),
}

/// The place of a waiting transaction in its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueNumber(u64);

/// An admitted transaction. It counts against its members until it has their votes, or
/// [leaves](Admission::leave).
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Pass {
    members: Members,
    /// In the order of the members.
    seats: Vec<Seat>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Seat {
    /// Whether this member and another one wait for locks.
    contends: bool,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Stage {
    /// The member's turn has not come.
    Later,
    Asked {
        at: Duration,
        has_head_start: bool,
    },
    Voted,
}

/// What the leader knows about one participant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Lane {
    window: Window,
    /// The number of votes that the participant owes.
    owed: usize,
    /// Its last answer, or the time since which it owes votes if that is later.
    heard_at: Duration,
    health: Health,
    is_being_probed: bool,
    /// None until a probe has told, which counts as true.
    waits_for_locks: Option<bool>,
    /// Admitted transactions that may wait for locks here and at another member.
    contenders: usize,
    head_starts: usize,
    /// The routes whose first transaction waits for this participant, in the order of their turns.
    parked: VecDeque<Members>,
}

/// A participant that does not answer is silent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Health {
    #[default]
    Answering,
    /// It owes votes and gives none, as when it is paused, or slow and overloaded.
    Late,
    /// A call or a probe has failed.
    Failed,
}

/// The transactions with one set of members.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Route<W> {
    queue: BTreeMap<QueueNumber, W>,
    /// The lane that has this route among its parked ones, unless the queue is empty.
    parked_at: Option<ParticipantId>,
    /// How many members have had room for the first transaction. They are not asked again, because two busy
    /// members may never have room at the same moment.
    cleared: usize,
    /// For each member, the admitted transactions that will ask it later. They take room only from their own
    /// route, because they may be stuck at a member that other routes do not have.
    later: Vec<usize>,
}

impl<W> Default for Admission<W> {
    fn default() -> Self {
        Self {
            lanes: BTreeMap::new(),
            routes: BTreeMap::new(),
            next_number: 0,
            effects: Vec::new(),
        }
    }
}

impl Pass {
    /// The members that have to be asked one after the other. Meaningful before the first vote.
    pub fn in_turn(&self) -> Members {
        if self.seats.iter().all(|seat| seat.stage != Stage::Later) {
            return Members::new();
        }
        let contending = self
            .members
            .iter()
            .zip(&self.seats)
            .filter(|(_, seat)| seat.contends);
        contending.map(|(member, _)| member.clone()).collect()
    }
}

impl<W> Admission<W> {
    /// Admits a transaction, or else queues the result of `waiter`.
    ///
    /// # Errors
    ///
    /// The transaction waits, until it is [admitted](AdmissionEffect::Admit) or [cancelled](Self::cancel).
    pub fn enter(
        &mut self,
        members: &Members,
        waiter: impl FnOnce() -> W,
        now: Duration,
    ) -> Result<Pass, QueueNumber> {
        for member in members {
            if !self.lanes.contains_key(member) {
                self.lanes.insert(member.clone(), Lane::default());
            }
            if self.lanes[member].waits_for_locks.is_none() {
                self.probe(member);
            }
        }
        if self.waiting(members) == 0 {
            match self.find_obstacle(members) {
                Some(obstacle) => self.park(members, obstacle),
                None => return Ok(self.admit(members, now)),
            }
        }
        self.next_number += 1;
        let number = QueueNumber(self.next_number);
        self.route(members).queue.insert(number, waiter());
        Err(number)
    }

    /// Removes a transaction from its queue, unless it has been admitted.
    pub fn cancel(&mut self, members: &Members, number: QueueNumber) {
        let Some(route) = self.routes.get_mut(members) else {
            return;
        };
        route.queue.remove(&number);
        if route.queue.is_empty()
            && let Some(lane) = route.parked_at.take()
        {
            self.lane(&lane).parked.retain(|parked| parked != members);
        }
        self.drop_if_unused(members);
    }

    /// Counts the vote of a member, which begins the turn of the next one.
    pub fn note_vote(&mut self, pass: &mut Pass, voter: &ParticipantId, vote: &Vote, now: Duration) {
        let Some(index) = pass.members.iter().position(|member| member == voter) else {
            return;
        };
        let seat = pass.seats[index];
        let Stage::Asked { at, has_head_start } = seat.stage else {
            return;
        };
        pass.seats[index].stage = Stage::Voted;
        let lane = self.lane(voter);
        (lane.heard_at, lane.health) = (now, Health::Answering);
        match vote {
            // A quick No may have bypassed the participant's queue.
            Vote::No { .. } => lane.window.record_if_slow(at, now),
            Vote::Yes | Vote::YesWith(_) | Vote::ReadOnly => lane.window.record(at, now),
        }
        lane.owed -= 1;
        lane.head_starts -= usize::from(has_head_start);
        let mut seats = pass.members.iter().zip(&mut pass.seats).enumerate();
        if seat.contends
            && let Some((next, (member, seat))) = seats.find(|(_, (_, seat))| seat.stage == Stage::Later)
        {
            seat.stage = self.lane(member).ask(false, now);
            self.route(&pass.members).later[next] -= 1;
            self.drop_if_unused(&pass.members);
        }
        self.wake(voter, now);
    }

    /// Ends the voting phase of a transaction, with or without all votes.
    pub fn leave(&mut self, pass: Pass, now: Duration) {
        for (index, (member, seat)) in pass.members.iter().zip(&pass.seats).enumerate() {
            let lane = self.lane(member);
            lane.contenders -= usize::from(seat.contends);
            match seat.stage {
                Stage::Later => self.route(&pass.members).later[index] -= 1,
                Stage::Asked { at, has_head_start } => {
                    lane.window.record_if_slow(at, now);
                    lane.owed -= 1;
                    lane.head_starts -= usize::from(has_head_start);
                }
                Stage::Voted => {}
            }
        }
        self.drop_if_unused(&pass.members);
        for member in &pass.members {
            self.wake(member, now);
        }
    }

    /// Ends the head start of a transaction that lacks votes after [`LATE_AFTER`]. A member that has answered
    /// nothing else for most of that time becomes silent.
    pub fn note_late(&mut self, pass: &mut Pass, now: Duration) {
        for (member, seat) in pass.members.iter().zip(&mut pass.seats) {
            let Stage::Asked { has_head_start, .. } = &mut seat.stage else {
                continue;
            };
            let lane = self.lane(member);
            lane.head_starts -= usize::from(std::mem::take(has_head_start));
            if now.saturating_sub(lane.heard_at) >= LATE_AFTER / 2 {
                lane.health = lane.health.max(Health::Late);
                self.probe(member);
            }
        }
        for member in &pass.members {
            self.wake(member, now);
        }
    }

    /// Makes a participant silent.
    pub fn note_failed_call(&mut self, participant: &ParticipantId) {
        if let Some(lane) = self.lanes.get_mut(participant) {
            lane.health = Health::Failed;
            self.probe(participant);
        }
    }

    /// Shrinks the window of a participant that has refused a call because of its own limits.
    pub fn note_overload(&mut self, participant: &ParticipantId) {
        if let Some(lane) = self.lanes.get_mut(participant) {
            lane.window.note_refusal();
        }
    }

    /// Ends the silence of a participant that has started anew. Forgets whether it waits for locks, because
    /// another program may serve it.
    pub fn note_registration(&mut self, participant: &ParticipantId, now: Duration) {
        if let Some(lane) = self.lanes.get_mut(participant) {
            (lane.waits_for_locks, lane.health) = (None, Health::Answering);
            self.wake(participant, now);
        }
    }

    /// Ends a probe that the participant has answered.
    pub fn note_answer(&mut self, participant: &ParticipantId, waits_for_locks: bool, now: Duration) {
        let lane = self.lane(participant);
        (lane.heard_at, lane.health, lane.is_being_probed) = (now, Health::Answering, false);
        lane.waits_for_locks = Some(waits_for_locks);
        self.wake(participant, now);
    }

    /// Returns whether the driver has to repeat a failed probe, because transactions wait for it.
    pub fn note_failed_probe(&mut self, participant: &ParticipantId) -> bool {
        let lane = self.lane(participant);
        if lane.is_silent() {
            lane.health = Health::Failed;
        }
        lane.is_being_probed = lane.is_silent() && !lane.parked.is_empty();
        lane.is_being_probed
    }

    /// Takes the effects of the calls so far.
    pub fn take_effects(&mut self) -> Vec<AdmissionEffect<W>> {
        std::mem::take(&mut self.effects)
    }

    /// The number of waiting transactions with exactly these members.
    pub fn waiting(&self, members: &Members) -> usize {
        self.routes.get(members).map_or(0, |route| route.queue.len())
    }

    /// The members for which the queued transactions with these members wait: the silent ones, or else the
    /// one that has no room.
    pub fn awaited(&self, members: &Members) -> Members {
        let silent: Members = self.silent(members).cloned().collect();
        let parked_at = self.routes.get(members).and_then(|route| route.parked_at.clone());
        match (silent.is_empty(), parked_at) {
            (false, _) => silent,
            (true, Some(parked_at)) => Members::from([parked_at]),
            (true, None) => members.clone(),
        }
    }

    fn silent<'a>(&self, members: &'a Members) -> impl Iterator<Item = &'a ParticipantId> {
        members.iter().filter(|member| self.lanes[*member].is_silent())
    }

    /// The member whose full window keeps these transactions waiting, unless a member has failed. A slow member
    /// is late again and again, and its queue would grow until every transaction in it times out.
    pub fn bottleneck(&self, members: &Members) -> Option<&ParticipantId> {
        let parked_at = self.routes.get(members)?.parked_at.as_ref()?;
        let lane = &self.lanes[parked_at];
        let is_closed = lane.head_starts > 0 || self.silent(members).next().is_some();
        let is_full = !is_closed || lane.owed >= lane.window.limit();
        let has_failed = |member| self.lanes[member].health == Health::Failed;
        (is_full && !members.iter().any(has_failed)).then_some(parked_at)
    }

    fn lane(&mut self, participant: &ParticipantId) -> &mut Lane {
        match self.lanes.get_mut(participant) {
            Some(lane) => lane,
            None => unreachable!("{participant} has a lane since its first transaction has entered"),
        }
    }

    fn route(&mut self, members: &Members) -> &mut Route<W> {
        self.routes.entry(members.clone()).or_insert_with(|| Route {
            queue: BTreeMap::new(),
            parked_at: None,
            cleared: 0,
            later: vec![0; members.len()],
        })
    }

    fn drop_if_unused(&mut self, members: &Members) {
        let is_unused =
            |route: &Route<W>| route.queue.is_empty() && route.later.iter().all(|later| *later == 0);
        if self.routes.get(members).is_some_and(is_unused) {
            self.routes.remove(members);
        }
    }

    fn probe(&mut self, participant: &ParticipantId) {
        if !std::mem::replace(&mut self.lane(participant).is_being_probed, true) {
            self.effects.push(AdmissionEffect::Probe(participant.clone()));
        }
    }

    /// Whether a transaction may hold locks at one of these members while it waits for locks at another.
    fn contends(&self, members: &Members) -> bool {
        members
            .iter()
            .filter(|member| self.lanes[*member].locks())
            .count()
            > 1
    }

    /// The member for which the first transaction of a route has to wait.
    fn find_obstacle(&mut self, members: &Members) -> Option<ParticipantId> {
        let heeds_head_starts = self.contends(members) && !mutants::is_on(Mutant::M50);
        let is_closed = |lane: &Lane| lane.is_silent() || (heeds_head_starts && lane.head_starts > 0);
        if let Some(closed) = members.iter().find(|member| is_closed(&self.lanes[*member])) {
            return Some(closed.clone());
        }
        let route = self.routes.get(members);
        let cleared = route
            .filter(|route| !route.queue.is_empty())
            .map_or(0, |route| route.cleared);
        let (index, full) = members.iter().enumerate().skip(cleared).find(|(index, member)| {
            let lane = &self.lanes[*member];
            !lane.has_room(route.map_or(0, |route| route.later[*index]))
        })?;
        self.route(members).cleared = index;
        self.lane(full).window.note_full();
        Some(full.clone())
    }

    fn park(&mut self, members: &Members, at: ParticipantId) {
        let lane = self.lane(&at);
        lane.parked.push_back(members.clone());
        if lane.is_silent() {
            self.probe(&at);
        }
        self.route(members).parked_at = Some(at);
    }

    fn admit(&mut self, members: &Members, now: Duration) -> Pass {
        let contends = self.contends(members);
        // With a transaction behind it, a head start would let only one transaction vote at a time.
        let is_idle = |lane: &Lane| !lane.locks() || (lane.contenders == 0 && lane.parked.is_empty());
        let is_alone =
            self.waiting(members) == 0 && members.iter().all(|member| is_idle(&self.lanes[member]));
        let takes_turns = !is_alone && !mutants::is_on(Mutant::M49);
        let mut is_first = true;
        let mut seats = Vec::with_capacity(members.len());
        for (index, member) in members.iter().enumerate() {
            let lane = self.lane(member);
            let contends = contends && lane.locks();
            lane.contenders += usize::from(contends);
            let stage = if contends && takes_turns && !std::mem::take(&mut is_first) {
                let later = &mut self.route(members).later[index];
                *later += 1;
                let later = *later;
                self.lane(member).window.note_use(later);
                Stage::Later
            } else {
                lane.ask(contends && is_alone, now)
            };
            seats.push(Seat { contends, stage });
        }
        Pass {
            members: members.clone(),
            seats,
        }
    }

    /// Admits waiting transactions after a change at one participant, one from each route in turn.
    fn wake(&mut self, participant: &ParticipantId, now: Duration) {
        let mut refused = 0;
        loop {
            let lane = self.lane(participant);
            if lane.is_silent() || refused >= lane.parked.len() {
                return;
            }
            if lane.owed >= lane.window.limit() {
                return lane.window.note_full();
            }
            let Some(members) = lane.parked.pop_front() else {
                return;
            };
            if let Some(obstacle) = self.find_obstacle(&members) {
                refused += usize::from(obstacle == *participant);
                self.park(&members, obstacle);
                continue;
            }
            let route = self.route(&members);
            (route.parked_at, route.cleared) = (None, 0);
            if let Some((_, waiter)) = route.queue.pop_first() {
                let pass = self.admit(&members, now);
                self.effects.push(AdmissionEffect::Admit(waiter, pass));
            }
            match self.waiting(&members) {
                0 => self.drop_if_unused(&members),
                _ => self.park(&members, participant.clone()),
            }
            refused = 0;
        }
    }
}

impl Lane {
    fn is_silent(&self) -> bool {
        self.health != Health::Answering
    }

    fn locks(&self) -> bool {
        self.waits_for_locks != Some(false)
    }

    /// Whether a route has room, if `later` of its transactions will come here. Other routes that wait take
    /// all room that these leave, so beside them the route has room whenever it is its turn.
    fn has_room(&self, later: usize) -> bool {
        let taken = match self.parked.is_empty() {
            true => self.owed + later,
            false => self.owed.max(later),
        };
        taken < self.window.limit()
    }

    fn ask(&mut self, has_head_start: bool, now: Duration) -> Stage {
        if self.owed == 0 {
            self.heard_at = now;
        }
        self.owed += 1;
        self.head_starts += usize::from(has_head_start);
        self.window.note_use(self.owed);
        Stage::Asked {
            at: now,
            has_head_start,
        }
    }
}
