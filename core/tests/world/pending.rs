//! Possible next steps: delivery of messages, work of resource managers, syncs, proposals. A script selects a
//! step by a substring of its description.

use super::World;
use crate::driver::{Member, name};

/// A pending step. `run` prefers the variants in this order: messages first, proposals last. Messages,
/// proposals and the work of one participant are each ordered oldest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Message(usize),
    Work(Member, usize),
    Sync(Member),
    Proposal(usize),
}

impl World<'_> {
    /// The descriptions of the pending steps, which scripts match against.
    pub(crate) fn pending(&self) -> Vec<String> {
        self.descriptions(|_| true)
    }

    pub(crate) fn messages(&self) -> Vec<String> {
        self.descriptions(|step| matches!(step, Step::Message(_)))
    }

    /// The proposals whose leader has crashed. Only these may be lost.
    pub(crate) fn orphaned_proposals(&self) -> Vec<String> {
        self.descriptions(|step| matches!(*step, Step::Proposal(index) if self.is_orphaned(index)))
    }

    fn is_orphaned(&self, proposal: usize) -> bool {
        !self.cluster.is_running(self.cluster.proposals[proposal].by)
    }

    fn descriptions(&self, is_wanted: impl FnMut(&Step) -> bool) -> Vec<String> {
        self.steps()
            .filter(is_wanted)
            .map(|step| self.describe(step))
            .collect()
    }

    fn steps(&self) -> impl Iterator<Item = Step> {
        let messages = (0..self.outside.network.len()).map(Step::Message);
        let work = self.cluster.participants().flat_map(|(at, participant)| {
            (0..participant.resource.working.len()).map(move |index| Step::Work(at, index))
        });
        let unsynced = self
            .cluster
            .participants()
            .filter(|(_, participant)| !participant.journal.tail().is_empty());
        let proposals = (0..self.cluster.proposals.len()).map(Step::Proposal);
        messages
            .chain(work)
            .chain(unsynced.map(|(at, _)| Step::Sync(at)))
            .chain(proposals)
    }

    fn describe(&self, step: Step) -> String {
        let transcript = &self.outside.transcript;
        match step {
            Step::Message(index) => transcript.envelope(&self.outside.network[index]),
            Step::Work(at, index) => {
                let (id, work) = &self.cluster.participant(at).resource.working[index];
                format!("{at} rm {work} {}", name(*id))
            }
            Step::Sync(at) => format!("{at} sync"),
            Step::Proposal(index) => {
                let proposal = &self.cluster.proposals[index];
                format!(
                    "table {} of {}",
                    transcript.command(&proposal.command),
                    proposal.by
                )
            }
        }
    }

    fn find(&self, words: &str) -> Result<Step, String> {
        let step = self.steps().find(|step| self.describe(*step).contains(words));
        step.ok_or_else(|| {
            format!(
                "nothing pending contains {words:?}; pending are {:#?}",
                self.pending()
            )
        })
    }

    fn run_step(&mut self, step: Step) {
        match step {
            Step::Message(index) => {
                let envelope = self.outside.network.remove(index);
                self.driver().deliver(&envelope);
            }
            Step::Work(at, index) => {
                let (id, work) = &self.cluster.participant(at).resource.working[index];
                let answer = self.answers.next(at, *id, work);
                self.driver().finish_work(at, index, answer);
            }
            Step::Sync(at) => self.driver().sync(at),
            Step::Proposal(index) => self.driver().apply(index),
        }
    }

    /// Executes the pending steps that are not held, until none is left.
    pub(super) fn run(&mut self) {
        while let Some(step) = self.first_free_step() {
            self.run_step(step);
        }
    }

    fn first_free_step(&self) -> Option<Step> {
        let is_held = |step| self.held.iter().any(|words| self.describe(step).contains(words));
        self.steps().find(|step| !is_held(*step))
    }

    /// Runs the first pending step whose description contains these words.
    pub(super) fn do_oldest(&mut self, words: &str) -> Result<(), String> {
        self.run_step(self.find(words)?);
        Ok(())
    }

    /// Delivers a duplicate: the message stays in flight.
    pub(super) fn repeat(&mut self, words: &str) -> Result<(), String> {
        let Step::Message(index) = self.find(words)? else {
            return Err("only messages are repeated".to_owned());
        };
        let envelope = self.outside.network[index].clone();
        self.driver().deliver(&envelope);
        Ok(())
    }

    /// Loses a message, or the proposal of a crashed leader.
    pub(super) fn lose(&mut self, words: &str) -> Result<(), String> {
        match self.find(words)? {
            step @ Step::Message(index) => {
                let message = self.describe(step);
                self.outside.network.remove(index);
                self.driver().remark(format_args!("network loses {message}"));
            }
            Step::Proposal(index) if self.is_orphaned(index) => self.driver().lose_proposal(index),
            Step::Proposal(_) => {
                return Err("a proposal is lost only with the leader that made it".to_owned());
            }
            Step::Work(..) | Step::Sync(_) => return Err("only messages and proposals are lost".to_owned()),
        }
        Ok(())
    }
}
