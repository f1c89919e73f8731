//! Replicates entries to all disks and applies them to the tables.

use std::rc::Rc;

use unanimo_core::table::{Command, View as _};

use super::{LogResult, count_applied, count_forgotten};
use crate::counters::Sometimes;
use crate::event::Event;
use crate::log_message::{Append, Entry, LogMessage, Snapshot};
use crate::message::Message;
use crate::node::Node;
use crate::schedule::MS;
use crate::state::{Barrier, Continuation, Coordinator, Role};
use crate::world::{Timer, World};

/// Maximum number of entries in a message.
const MAX_BATCH_ENTRIES: usize = 64;

impl World {
    /// Appends a command to the leader's log, replicates it, and passes the result to `then`. Does nothing
    /// unless the node is the leader.
    pub(crate) fn propose(
        &mut self,
        node_index: usize,
        command: Option<Command>,
        then: Option<Continuation>,
    ) {
        let replica = &mut self.coordinators[node_index].replica;
        let term = replica.term;
        let index = replica.last_index() + 1;
        let Role::Leader(leading) = &mut replica.role else {
            return;
        };
        let is_awaited = then.is_some();
        leading.waiting.extend(then.map(|then| (index, then)));
        replica.append(Rc::new(Entry {
            term,
            command,
            by: node_index as u8,
        }));
        self.sync_log(node_index);
        let node = Node::Coordinator(node_index as u8);
        if is_awaited {
            let timeout = self.knobs.propose_timeout_ms * MS;
            self.set_timer(node, timeout, Timer::ProposalDue { term, index });
        }
        if self.crash_point(node) {
            return;
        }
        for other in self.others(node_index) {
            self.send_entries(node_index, other);
        }
    }

    /// The caller's timeout has expired. The proposal stays in the log, and may still be applied.
    pub(crate) fn handle_proposal_timeout(&mut self, node_index: usize, term: u64, index: u64) {
        let replica = &mut self.coordinators[node_index].replica;
        let Role::Leader(leading) = &mut replica.role else {
            return;
        };
        if replica.term != term {
            return;
        }
        if let Some(then) = leading.waiting.remove(&index) {
            // The coverage counter skips Advance proposals: they are so frequent that it would rise even if
            // no other proposal timed out.
            if !matches!(then, Continuation::Advance { .. }) {
                leading.timed_out.insert(index);
                self.observer.sometimes(Sometimes::ProposalTimedOut);
            }
            self.run_continuation(node_index, then, LogResult::Unknown);
        }
    }

    /// Starts a sync of the log, unless one is running.
    fn sync_log(&mut self, node_index: usize) {
        let replica = &mut self.coordinators[node_index].replica;
        let upto = replica.last_index();
        if replica.syncing.is_some() || upto <= replica.durable {
            return;
        }
        replica.syncing = Some(upto);
        let node = Node::Coordinator(node_index as u8);
        let range = (self.knobs.sync_min_us, self.knobs.sync_max_us);
        let duration = self.duration_at(node, "log sync", upto, range);
        self.set_timer(node, duration, Timer::LogSynced { upto });
    }

    pub(crate) fn finish_log_sync(&mut self, node_index: usize, _: u64) {
        let node = Node::Coordinator(node_index as u8);
        if self.sync_fails(node) {
            return;
        }
        let replica = &mut self.coordinators[node_index].replica;
        // The log may have been truncated meanwhile.
        if let Some(upto) = replica.syncing.take() {
            replica.durable = replica.durable.max(upto);
        }
        if self.crash_point(node) {
            return;
        }
        self.sync_log(node_index);
        let replica = &mut self.coordinators[node_index].replica;
        match &mut replica.role {
            Role::Leader(leading) => {
                leading.matched[node_index] = replica.durable;
                self.advance_commit_index(node_index);
            }
            Role::Follower | Role::Candidate { .. } => self.confirm_entries(node_index, 0),
        }
    }

    /// Acknowledges to the leader the last index that is synced and matches the leader's log.
    fn confirm_entries(&mut self, node_index: usize, round: u64) {
        let replica = &self.coordinators[node_index].replica;
        let Some(leader) = replica.leader.filter(|leader| usize::from(*leader) != node_index) else {
            return;
        };
        let message = LogMessage::AppendReply {
            term: replica.term,
            round,
            matched: Ok(replica.verified.min(replica.durable)),
        };
        let (me, leader) = (Node::Coordinator(node_index as u8), Node::Coordinator(leader));
        self.send(me, leader, Message::Log(message));
    }

    fn send_entries(&mut self, node_index: usize, to: Node) {
        let Node::Coordinator(other) = to else { return };
        let other = usize::from(other);
        let replica = &mut self.coordinators[node_index].replica;
        let (term, commit, last) = (replica.term, replica.commit, replica.last_index());
        let Role::Leader(leading) = &mut replica.role else {
            return;
        };
        let (next, round) = (leading.next[other], leading.round);
        leading.next[other] = (last + 1).min(next + MAX_BATCH_ENTRIES as u64);
        let message = match next.checked_sub(1).and_then(|previous| replica.term_at(previous)) {
            Some(previous_term) => LogMessage::Append(Append {
                term,
                round,
                commit,
                previous: (previous_term, next - 1),
                entries: replica.entries_from(next, MAX_BATCH_ENTRIES),
            }),
            None => {
                let snapshot = replica.snapshot.clone();
                if let Role::Leader(leading) = &mut replica.role {
                    leading.next[other] = snapshot.index + 1;
                }
                LogMessage::Snapshot {
                    term,
                    round,
                    snapshot,
                }
            }
        };
        self.send(Node::Coordinator(node_index as u8), to, Message::Log(message));
    }

    /// Sends heartbeats, which resend the entries that each follower has not acknowledged.
    pub(crate) fn heartbeat(&mut self, node_index: usize, term: u64) {
        let replica = &mut self.coordinators[node_index].replica;
        if replica.term != term {
            return;
        }
        let Role::Leader(leading) = &mut replica.role else {
            return;
        };
        for (next, matched) in leading.next.iter_mut().zip(&leading.matched) {
            *next = (*next).min(matched + 1);
        }
        for other in self.others(node_index) {
            self.send_entries(node_index, other);
        }
        let wait = self.knobs.heartbeat_ms * MS;
        self.set_timer(
            Node::Coordinator(node_index as u8),
            wait,
            Timer::Heartbeat { term },
        );
    }

    /// Starts a read barrier: continues with `then` after a quorum has confirmed that this node is still the
    /// leader.
    pub(crate) fn barrier(&mut self, node_index: usize, then: Continuation) {
        let replica = &mut self.coordinators[node_index].replica;
        let commit = replica.commit;
        let Role::Leader(leading) = &mut replica.role else {
            return self.run_continuation(node_index, then, LogResult::Unknown);
        };
        leading.round += 1;
        let (round, index) = (leading.round, commit.max(leading.first));
        leading.barriers.push(Barrier { round, index, then });
        for other in self.others(node_index) {
            self.send_entries(node_index, other);
        }
    }

    fn pass_barriers(&mut self, node_index: usize) {
        loop {
            let count = self.coordinators.len();
            let replica = &mut self.coordinators[node_index].replica;
            let applied = replica.applied;
            let Role::Leader(leading) = &mut replica.role else {
                return;
            };
            let mut echoed = leading.echoed.clone();
            echoed[node_index] = leading.round;
            echoed.sort_unstable();
            let quorum_round = echoed[(count - 1) / 2];
            let passed = |barrier: &Barrier| barrier.round <= quorum_round && barrier.index <= applied;
            let Some(first) = leading.barriers.iter().position(passed) else {
                return;
            };
            let barrier = leading.barriers.remove(first);
            self.run_continuation(node_index, barrier.then, LogResult::Confirmed);
        }
    }

    /// Whether a majority has replied recently.
    pub(crate) fn has_quorum(&self, node_index: usize) -> bool {
        let Role::Leader(leading) = &self.coordinators[node_index].replica.role else {
            return false;
        };
        let timeout = 2 * self.knobs.election_ms * MS;
        let is_recent = |(other, at): (usize, &u64)| other == node_index || at + timeout > self.now;
        let recent = leading
            .last_reply_at
            .iter()
            .enumerate()
            .filter(|one| is_recent(*one))
            .count();
        recent > self.coordinators.len() / 2
    }

    pub(super) fn receive_append(&mut self, node_index: usize, from: Node, append: Append) {
        let Append {
            term,
            round,
            commit,
            previous: (previous_term, previous_index),
            entries,
        } = append;
        if !self.follow(node_index, from, term, round) {
            return;
        }
        let now = self.monotonic(node_index);
        let Coordinator { replica, driver } = &mut self.coordinators[node_index];
        driver.lag.receive(commit, replica.applied, now);
        let known = replica.term_at(previous_index);
        let before_snapshot = previous_index < replica.snapshot.index;
        if !before_snapshot && known != Some(previous_term) {
            // The leader need not go back further than the first uncommitted entry, because committed entries
            // match on all replicas.
            let hint = (replica.commit + 1).min(previous_index);
            let message = LogMessage::AppendReply {
                term,
                round,
                matched: Err(hint),
            };
            return self.send(Node::Coordinator(node_index as u8), from, Message::Log(message));
        }
        let mut dropped = None;
        for (index, entry) in (previous_index + 1..).zip(&entries) {
            if index <= replica.snapshot.index || replica.term_at(index) == Some(entry.term) {
                continue;
            }
            if index <= replica.last_index() {
                let committed = index <= replica.commit;
                dropped = Some((replica.truncate_after(index - 1), committed));
                if committed {
                    break;
                }
            }
            replica.append(Rc::clone(entry));
        }
        replica.verified = replica.verified.max(previous_index + entries.len() as u64);
        replica.verified = replica.verified.min(replica.last_index());
        replica.commit = replica.commit.max(commit.min(replica.verified));
        if let Some((entries, committed)) = dropped {
            let node = Node::Coordinator(node_index as u8);
            self.observer.sometimes(Sometimes::ProposalLostWithItsLeader);
            self.observer.record_event(&Event::Truncated {
                node,
                entries,
                committed,
            });
            if committed {
                return;
            }
        }
        self.sync_log(node_index);
        self.schedule_apply(node_index);
        if !self.crash_point(Node::Coordinator(node_index as u8)) {
            self.confirm_entries(node_index, round);
        }
    }

    /// Accepts the leader of this term; false for an earlier term.
    fn follow(&mut self, node_index: usize, from: Node, term: u64, round: u64) -> bool {
        self.adopt_term(node_index, term);
        let Node::Coordinator(leader) = from else {
            return false;
        };
        let replica = &mut self.coordinators[node_index].replica;
        if term < replica.term {
            let message = LogMessage::AppendReply {
                term: replica.term,
                round,
                matched: Err(1),
            };
            self.send(Node::Coordinator(node_index as u8), from, Message::Log(message));
            return false;
        }
        if matches!(replica.role, Role::Leader(_)) {
            return false;
        }
        replica.role = Role::Follower;
        replica.leader = Some(leader);
        self.note_leader_contact(node_index);
        true
    }

    pub(super) fn receive_snapshot(
        &mut self,
        node_index: usize,
        from: Node,
        (term, round): (u64, u64),
        snapshot: Snapshot,
    ) {
        if !self.follow(node_index, from, term, round) {
            return;
        }
        let index = snapshot.index;
        let replica = &mut self.coordinators[node_index].replica;
        if index > replica.snapshot.index && index > replica.commit {
            replica.install(snapshot);
            let node = Node::Coordinator(node_index as u8);
            self.observer.sometimes(Sometimes::SnapshotInstalled);
            self.observer.record_event(&Event::Installed { node, index });
        } else {
            replica.verified = replica.verified.max(index.min(replica.commit));
        }
        self.confirm_entries(node_index, round);
    }

    pub(super) fn receive_appended(
        &mut self,
        node_index: usize,
        from: Node,
        term: u64,
        round: u64,
        matched: Result<u64, u64>,
    ) {
        self.adopt_term(node_index, term);
        let Node::Coordinator(other) = from else { return };
        let (other, now) = (usize::from(other), self.now);
        let replica = &mut self.coordinators[node_index].replica;
        let last = replica.last_index();
        if term != replica.term {
            return;
        }
        let Role::Leader(leading) = &mut replica.role else {
            return;
        };
        leading.last_reply_at[other] = now;
        leading.echoed[other] = leading.echoed[other].max(round);
        match matched {
            Ok(index) => {
                leading.matched[other] = leading.matched[other].max(index.min(last));
                leading.next[other] = leading.next[other].max(leading.matched[other] + 1);
            }
            Err(next) => {
                leading.next[other] = next.clamp(leading.matched[other] + 1, last + 1);
                self.send_entries(node_index, from);
            }
        }
        self.advance_commit_index(node_index);
        self.pass_barriers(node_index);
    }

    /// Commits entries of this term that are on the disks of a majority, with all earlier ones.
    fn advance_commit_index(&mut self, node_index: usize) {
        let count = self.coordinators.len();
        let replica = &mut self.coordinators[node_index].replica;
        let Role::Leader(leading) = &replica.role else {
            return;
        };
        let mut matched = leading.matched.clone();
        matched.sort_unstable();
        let index = matched[(count - 1) / 2];
        if index > replica.commit && replica.term_at(index) == Some(replica.term) {
            replica.commit = index;
            self.schedule_apply(node_index);
        }
    }

    fn schedule_apply(&mut self, node_index: usize) {
        let replica = &mut self.coordinators[node_index].replica;
        if replica.apply_scheduled || replica.applied >= replica.commit {
            return;
        }
        replica.apply_scheduled = true;
        let node = Node::Coordinator(node_index as u8);
        let commit = replica.commit;
        let lag = self.duration_at(node, "lag", commit, (0, self.knobs.apply_lag_us));
        self.set_timer(node, lag, Timer::Apply);
    }

    pub(crate) fn apply_committed(&mut self, node_index: usize) {
        let node = Node::Coordinator(node_index as u8);
        let (incarnation, _) = self.incarnation(node);
        self.coordinators[node_index].replica.apply_scheduled = false;
        while self.is_running(node, incarnation) && self.observer.broken.is_none() {
            let replica = &self.coordinators[node_index].replica;
            if replica.applied >= replica.commit {
                break;
            }
            self.apply_next(node_index);
            self.crash_point(node);
        }
        if self.is_running(node, incarnation) {
            let replica = &mut self.coordinators[node_index].replica;
            if replica.applied >= replica.snapshot.index + self.knobs.snapshot_every {
                replica.take_snapshot();
            }
            self.pass_barriers(node_index);
        }
    }

    fn apply_next(&mut self, node_index: usize) {
        let node = Node::Coordinator(node_index as u8);
        let replica = &mut self.coordinators[node_index].replica;
        let index = replica.applied + 1;
        let Some(entry) = replica.entry(index).cloned() else {
            replica.applied = replica.commit;
            return;
        };
        replica.applied = index;
        let first = self
            .observer
            .history
            .committed_entries
            .last_key_value()
            .is_none_or(|(_, (known, _))| index > *known);
        let safe = !first || self.is_on_quorum(index, &entry);
        let replica = &mut self.coordinators[node_index].replica;
        let touched = match &entry.command {
            Some(Command::Decide(proposal)) => vec![proposal.transaction],
            Some(Command::Acknowledge { transactions, .. } | Command::Forget { transactions }) if first => {
                transactions.clone()
            }
            _ => Vec::new(),
        };
        let record = |id| {
            let Ok(record) = replica.table.record(id);
            record.map(|record| (id, record))
        };
        let before: Vec<_> = touched.into_iter().filter_map(record).collect();
        let applied = entry.command.as_ref().map(|command| replica.table.apply(command));
        self.observer.record_event(&Event::Applied {
            node,
            index,
            entry: &entry,
            first,
            safe,
            applied: applied.as_ref(),
            before: before.first().map(|(_, record)| record),
        });
        if first {
            let commits = &mut self.observer.history.committed_entries;
            // The node that applies an entry has reached the term in which the entry was committed, or a
            // later one.
            let term = self.coordinators[node_index].replica.term;
            let last = commits.last_key_value().map_or(0, |(last, _)| *last);
            commits.insert(term.max(last), (index, entry.term));
            count_applied(
                &mut self.observer,
                &entry,
                applied.as_ref(),
                before.first().map(|(_, record)| record),
            );
            for (transaction, record) in &before {
                if !self.coordinators[node_index]
                    .replica
                    .table
                    .records()
                    .contains_key(transaction)
                {
                    count_forgotten(&mut self.observer, record);
                    self.observer.record_event(&Event::Forgotten {
                        transaction: *transaction,
                        record,
                    });
                }
            }
        }
        let replica = &mut self.coordinators[node_index].replica;
        if let Role::Leader(leading) = &mut replica.role {
            if leading.timed_out.remove(&index) {
                self.observer.sometimes(Sometimes::TimedOutProposalApplied);
            }
            if let (Some(then), Some(applied)) = (leading.waiting.remove(&index), applied) {
                self.run_continuation(node_index, then, LogResult::Applied(applied));
            }
        }
    }

    fn is_on_quorum(&self, index: u64, entry: &Rc<Entry>) -> bool {
        let has = |node: &&Coordinator| node.replica.has_on_disk(index, entry);
        self.coordinators.iter().filter(has).count() > self.coordinators.len() / 2
    }
}
