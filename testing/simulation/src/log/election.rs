//! Leader elections.

use super::LogResult;
use crate::counters::Sometimes;
use crate::event::Event;
use crate::log_message::LogMessage;
use crate::message::Message;
use crate::node::{Node, Sender};
use crate::schedule::{MS, Time};
use crate::state::{LeaderState, Role};
use crate::world::{Timer, World};

impl World {
    fn node(node_index: usize) -> Node {
        Node::Coordinator(node_index as u8)
    }

    pub(crate) fn others(&self, node_index: usize) -> impl Iterator<Item = Node> + use<> {
        let count = self.coordinators.len();
        (0..count)
            .filter(move |other| *other != node_index)
            .map(Self::node)
    }

    /// The election timeout, randomised per term and incarnation so that split votes do not repeat.
    fn election_timeout(&self, node_index: usize) -> Time {
        let (incarnation, _) = self.incarnation(Self::node(node_index));
        let min_timeout = self.knobs.election_ms * MS;
        let count = self.coordinators[node_index].replica.term << 24
            ^ u64::from(incarnation) << 8
            ^ node_index as u64;
        self.duration("election", count, min_timeout, 2 * min_timeout)
    }

    pub(crate) fn note_leader_contact(&mut self, node_index: usize) {
        self.coordinators[node_index].replica.election_at = self.now + self.election_timeout(node_index);
    }

    pub(crate) fn watch_for_leader(&mut self, node_index: usize) {
        self.note_leader_contact(node_index);
        let wait = self.coordinators[node_index].replica.election_at - self.now;
        self.set_timer(Self::node(node_index), wait, Timer::Election);
    }

    pub(crate) fn handle_election_timer(&mut self, node_index: usize) {
        let replica = &self.coordinators[node_index].replica;
        let leads = matches!(replica.role, Role::Leader(_));
        if !leads && self.now >= replica.election_at {
            self.start_election(node_index);
        }
        if self.incarnation(Self::node(node_index)).1 {
            let due = self.coordinators[node_index].replica.election_at;
            let wait = due.saturating_sub(self.now).max(self.knobs.heartbeat_ms * MS);
            self.set_timer(Self::node(node_index), wait, Timer::Election);
        }
    }

    pub(crate) fn start_election(&mut self, node_index: usize) {
        if !self.incarnation(Self::node(node_index)).1 || self.leads(node_index) {
            return;
        }
        let replica = &mut self.coordinators[node_index].replica;
        replica.term += 1;
        replica.voted_for = Some(node_index as u8);
        replica.role = Role::Candidate {
            votes: 1 << node_index,
        };
        replica.leader = None;
        replica.verified = 0;
        replica.save_vote();
        let (term, last) = (replica.term, (replica.last_term(), replica.last_index()));
        self.note_leader_contact(node_index);
        if self.crash_point(Self::node(node_index)) {
            return;
        }
        for other in self.others(node_index) {
            let message = LogMessage::RequestVote { term, last };
            self.send(Self::node(node_index), other, Message::Log(message));
        }
    }

    /// Adopts a higher term, which ends any leadership or candidacy.
    pub(crate) fn adopt_term(&mut self, node_index: usize, term: u64) {
        if term <= self.coordinators[node_index].replica.term {
            return;
        }
        self.step_down(node_index, "higher term seen");
        let replica = &mut self.coordinators[node_index].replica;
        replica.term = term;
        replica.voted_for = None;
        replica.leader = None;
        replica.verified = 0;
        replica.save_vote();
    }

    /// Ends leadership or candidacy.
    fn step_down(&mut self, node_index: usize, why: &'static str) {
        let replica = &mut self.coordinators[node_index].replica;
        let role = std::mem::replace(&mut replica.role, Role::Follower);
        let term = replica.term;
        let Role::Leader(leading) = role else { return };
        let node = Self::node(node_index);
        self.observer.record_event(&Event::Resigned { node, term });
        self.clear_readiness(node_index, why);
        for then in leading.waiting.into_values() {
            self.run_continuation(node_index, then, LogResult::Unknown);
        }
        for barrier in leading.barriers {
            self.observer.sometimes(Sometimes::StaleLeaderFoundOut);
            self.run_continuation(node_index, barrier.then, LogResult::Unknown);
        }
    }

    pub(super) fn handle_vote_request(
        &mut self,
        node_index: usize,
        sender: Sender,
        term: u64,
        last: (u64, u64),
    ) {
        self.adopt_term(node_index, term);
        let Node::Coordinator(candidate) = sender.node else {
            return;
        };
        let replica = &mut self.coordinators[node_index].replica;
        let up_to_date = last >= (replica.last_term(), replica.last_index());
        let free = replica.voted_for.is_none_or(|voted| voted == candidate);
        let granted = term == replica.term && up_to_date && free;
        if granted {
            replica.voted_for = Some(candidate);
            replica.save_vote();
        }
        let term = replica.term;
        if granted {
            self.note_leader_contact(node_index);
            if self.crash_point(Self::node(node_index)) {
                return;
            }
        }
        let vote = Message::Log(LogMessage::RequestVoteReply { term, granted });
        self.reply(Self::node(node_index), sender, vote);
    }

    pub(super) fn handle_vote_reply(&mut self, node_index: usize, from: Node, term: u64, granted: bool) {
        self.adopt_term(node_index, term);
        let Node::Coordinator(voter) = from else { return };
        let count = self.coordinators.len();
        let replica = &mut self.coordinators[node_index].replica;
        let Role::Candidate { votes } = &mut replica.role else {
            return;
        };
        if !granted || term != replica.term {
            return;
        }
        *votes |= 1 << voter;
        if votes.count_ones() as usize > count / 2 {
            self.become_leader(node_index);
        }
    }

    fn become_leader(&mut self, node_index: usize) {
        let (count, now) = (self.coordinators.len(), self.now);
        let commits = &self.observer.history.committed_entries;
        let replica = &mut self.coordinators[node_index].replica;
        let last_index = replica.last_index();
        let mut matched = vec![0; count];
        matched[node_index] = replica.durable;
        replica.role = Role::Leader(LeaderState {
            next: vec![last_index + 1; count],
            matched,
            last_reply_at: vec![now; count],
            round: 0,
            echoed: vec![0; count],
            first: last_index + 1,
            waiting: std::collections::BTreeMap::new(),
            timed_out: std::collections::BTreeSet::new(),
            barriers: Vec::new(),
        });
        replica.leader = Some(node_index as u8);
        let term = replica.term;
        // Checks only commits of earlier terms: the deciding vote may arrive after another node has led a
        // later term, and this node may lack the entries committed in that term.
        let complete = match commits.range(..term).next_back() {
            None => true,
            Some((_, &(index, of_term))) => {
                index <= replica.snapshot.index || replica.term_at(index) == Some(of_term)
            }
        };
        let node = Self::node(node_index);
        self.observer.record_event(&Event::Elected {
            node,
            term,
            last_index,
            complete,
        });
        // A node that has crashed does not count as a leader.
        let count = self.coordinators.len();
        if (0..count).filter(|node_index| self.leads(*node_index)).count() > 1 {
            self.observer.sometimes(Sometimes::ConcurrentLeaders);
        }
        self.propose(node_index, None, None);
        self.set_timer(node, self.knobs.heartbeat_ms * MS, Timer::Heartbeat { term });
        self.check_leadership(node_index);
    }
}
