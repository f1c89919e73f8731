//! Random schedules: a world, requests, and a list of choices. A choice is a few numbers, which proptest can
//! shrink. The numbers select an [`Action`] for the current state of the world; an impossible action is
//! skipped.

mod coverage;
mod healing;

use proptest::collection::vec;
use proptest::prelude::*;

use crate::invariants::Checker;
use crate::world::{Action, ParticipantState, World, participant};

pub(crate) use coverage::Coverage;

/// A transaction: one request, or two that share an id by mistake.
type Requests = Vec<Vec<(usize, String)>>;

/// One random run.
#[derive(Clone, Debug)]
pub(crate) struct Schedule {
    coordinators: usize,
    participants: usize,
    transactions: Vec<Requests>,
    choices: Vec<Choice>,
}

/// The next action; each number selects an option, modulo the number of options.
#[derive(Clone, Copy, Debug)]
enum Choice {
    Submit { which: u8, node: u8, blind: bool },
    Join { which: u8, operation: u8 },
    Commit { which: u8, node: u8 },
    Expire { which: u8, transaction: u8 },
    Step { which: u16 },
    Duplicate { which: u16 },
    Drop { which: u16 },
    CrashParticipant { which: u8, keep: u8 },
    RestartParticipant { which: u8 },
    CrashCoordinator { which: u8 },
    RestartCoordinator { which: u8 },
    Ask { which: u8, transaction: u8, node: u8 },
    Deadline { transaction: u8, node: u8 },
    RequestAbort { transaction: u8, node: u8 },
    Resend { transaction: u8, node: u8 },
    Read { transaction: u8, node: u8 },
    TakeOver { node: u8 },
    ParticipantClock { which: u8, steps: u8 },
    CoordinatorClock { which: u8, steps: u8 },
    Run,
}

/// Random schedules. Choices that are common in practice are frequent.
pub(crate) fn schedules() -> impl Strategy<Value = Schedule> {
    let worlds = (2usize..=3, 2usize..=4);
    worlds.prop_flat_map(|(coordinators, participants)| {
        (vec(requests(participants), 1..=3), vec(choices(), 0..150)).prop_map(
            move |(transactions, choices)| Schedule {
                coordinators,
                participants,
                transactions,
                choices,
            },
        )
    })
}

fn requests(participants: usize) -> impl Strategy<Value = Requests> {
    let operation = prop_oneof![
        16 => Just("yes"),
        1 => Just("read"),
        1 => Just("idle"),
        1 => Just("no"),
        1 => Just("unfit"),
        1 => Just("read|yes"),
        2 => Just("no|yes"),
    ];
    let members = proptest::sample::subsequence((1..=participants).collect::<Vec<_>>(), 1..=participants);
    let one = members.prop_flat_map(move |members| {
        vec(operation.clone(), members.len()).prop_map(move |operations| {
            let operations = operations.into_iter().map(str::to_owned);
            members.iter().copied().zip(operations).collect::<Vec<_>>()
        })
    });
    prop_oneof![
        3 => vec(one.clone(), 1),
        1 => vec(one, 2),
    ]
}

fn choices() -> impl Strategy<Value = Choice> {
    use Choice as C;
    prop_oneof![
        8 => any::<(u8, u8, u8)>().prop_map(|(which, node, blind)| C::Submit { which, node, blind: blind % 3 == 0 }),
        6 => any::<(u8, u8)>().prop_map(|(which, operation)| C::Join { which, operation }),
        3 => any::<(u8, u8)>().prop_map(|(which, node)| C::Commit { which, node }),
        1 => any::<(u8, u8)>().prop_map(|(which, transaction)| C::Expire { which, transaction }),
        60 => any::<u16>().prop_map(|which| C::Step { which }),
        5 => any::<u16>().prop_map(|which| C::Duplicate { which }),
        4 => any::<u16>().prop_map(|which| C::Drop { which }),
        4 => any::<(u8, u8)>().prop_map(|(which, keep)| C::CrashParticipant { which, keep: keep % 3 }),
        6 => any::<u8>().prop_map(|which| C::RestartParticipant { which }),
        3 => any::<u8>().prop_map(|which| C::CrashCoordinator { which }),
        5 => any::<u8>().prop_map(|which| C::RestartCoordinator { which }),
        6 => any::<(u8, u8, u8)>().prop_map(|(which, transaction, node)| C::Ask { which, transaction, node }),
        1 => any::<(u8, u8)>().prop_map(|(transaction, node)| C::Deadline { transaction, node }),
        1 => any::<(u8, u8)>().prop_map(|(transaction, node)| C::RequestAbort { transaction, node }),
        4 => any::<(u8, u8)>().prop_map(|(transaction, node)| C::Resend { transaction, node }),
        2 => any::<(u8, u8)>().prop_map(|(transaction, node)| C::Read { transaction, node }),
        2 => any::<u8>().prop_map(|node| C::TakeOver { node }),
        1 => any::<(u8, u8)>().prop_map(|(which, steps)| C::ParticipantClock { which, steps }),
        1 => any::<(u8, u8)>().prop_map(|(which, steps)| C::CoordinatorClock { which, steps }),
        2 => Just(C::Run),
    ]
}

/// A run that broke a rule, or did not end.
pub(crate) struct FailedRun {
    pub(crate) what: String,
    /// The actions, as a script that replays the run.
    pub(crate) script: Vec<String>,
    pub(crate) events: Vec<String>,
}

impl Schedule {
    /// Runs the schedule, checks the rules after every step, and heals the world.
    pub(crate) fn execute(&self, coverage: &mut Coverage) -> Result<(), FailedRun> {
        let mut run = Run {
            schedule: self,
            world: World::new(self.coordinators, self.participants),
            checker: Checker::new(),
            script: Vec::new(),
        };
        let found = run.run_and_heal();
        coverage.count(run.world.events(), run.checker.history());
        found.map_err(|what| FailedRun {
            what,
            events: run
                .world
                .events()
                .iter()
                .map(|event| event.line(run.world.names()))
                .collect(),
            script: run.script,
        })
    }
}

/// A run in progress.
struct Run<'a> {
    schedule: &'a Schedule,
    world: World,
    checker: Checker,
    script: Vec<String>,
}

impl Run<'_> {
    fn run_and_heal(&mut self) -> Result<(), String> {
        for choice in &self.schedule.choices {
            if let Some(action) = self.resolve(*choice) {
                self.perform(&action)?;
            }
        }
        self.heal()
    }

    /// Performs the action if it is possible, and checks the rules.
    fn perform(&mut self, action: &Action) -> Result<(), String> {
        if self.world.perform(action).is_ok() {
            self.script.push(action.to_string());
        }
        self.checker.check(&self.world)
    }

    fn node(&self, which: u8) -> usize {
        usize::from(which) % self.schedule.coordinators + 1
    }

    fn participant(&self, which: u8) -> usize {
        usize::from(which) % self.schedule.participants + 1
    }

    fn transaction(&self, which: u8) -> u64 {
        (usize::from(which) % self.schedule.transactions.len() + 1) as u64
    }

    /// Selects one of these lines, if there are any.
    fn pick(from: &[String], which: u16) -> Option<String> {
        (!from.is_empty()).then(|| from[usize::from(which) % from.len()].clone())
    }

    fn resolve(&self, choice: Choice) -> Option<Action> {
        Some(match choice {
            Choice::Submit { which, node, blind } => {
                let transaction = self.transaction(which);
                let requests = &self.schedule.transactions[transaction as usize - 1];
                Action::Submit {
                    node: self.node(node),
                    transaction,
                    branches: requests[usize::from(which / 16) % requests.len()].clone(),
                    blind,
                }
            }
            Choice::Join { which, operation } => {
                let (transaction, members) = self.interactive(which);
                let index = usize::from(operation) % members.len();
                let operations = ["yes", "yes", "yes", "read", "no|yes", "unfit", "idle"];
                Action::Join {
                    participant: members[index],
                    transaction,
                    operation: operations[usize::from(operation / 8) % operations.len()].to_owned(),
                }
            }
            Choice::Commit { which, node } => {
                let (transaction, participants) = self.interactive(which);
                Action::Commit {
                    node: self.node(node),
                    transaction,
                    participants,
                }
            }
            Choice::Expire { which, transaction } => Action::Expire {
                participant: self.participant(which),
                transaction: self.transaction(transaction),
            },
            Choice::Step { which } => Action::Do(Self::pick(&self.world.pending(), which)?),
            Choice::Duplicate { which } => Action::Repeat(Self::pick(&self.messages(), which)?),
            Choice::Drop { which } => Action::Lose(Self::pick(&self.losable(which), which)?),
            Choice::CrashParticipant { which, keep } => Action::CrashParticipant {
                participant: self
                    .unsynced_participant(which)
                    .unwrap_or_else(|| self.participant(which)),
                keep: keep.into(),
            },
            Choice::RestartParticipant { which } => Action::RestartParticipant {
                participant: self.participant(which),
            },
            Choice::CrashCoordinator { which } => Action::CrashCoordinator {
                node: self.proposing_node(which).unwrap_or_else(|| self.node(which)),
            },
            Choice::RestartCoordinator { which } => Action::RestartCoordinator {
                node: self.node(which),
            },
            Choice::Ask {
                which,
                transaction,
                node,
            } => self.ask(which, transaction, node)?,
            Choice::Deadline { transaction, node } => Action::Deadline {
                node: self.node(node),
                transaction: self.transaction(transaction),
            },
            Choice::RequestAbort { transaction, node } => {
                let (transaction, participants) = self.interactive(transaction);
                Action::RequestAbort {
                    node: self.node(node),
                    transaction,
                    participants,
                }
            }
            Choice::Resend { transaction, node } => Action::Resend {
                node: self.node(node),
                transaction: self.transaction(transaction),
            },
            Choice::Read { transaction, node } => Action::Read {
                node: self.node(node),
                transaction: self.transaction(transaction),
            },
            Choice::TakeOver { node } => Action::TakeOver {
                node: self.node(node),
            },
            Choice::ParticipantClock { which, steps } => Action::SetParticipantClock {
                participant: self.participant(which),
                at_ms: u64::from(steps) * 20,
            },
            Choice::CoordinatorClock { which, steps } => Action::SetCoordinatorClock {
                node: self.node(which),
                at_ms: u64::from(steps) * 20,
            },
            Choice::Run => Action::Run,
        })
    }

    /// A transaction to run interactively or to abort, with the members of its first request. Another choice
    /// may submit the same transaction, as a faulty client would.
    fn interactive(&self, which: u8) -> (u64, Vec<usize>) {
        let transaction = self.transaction(which);
        let members = self.schedule.transactions[transaction as usize - 1][0].iter();
        (
            transaction,
            members.map(|(participant, _)| *participant).collect(),
        )
    }

    /// Fires the in-doubt timer of a branch. None if the participant is not serving, or does not know the
    /// branch.
    fn ask(&self, which: u8, transaction: u8, node: u8) -> Option<Action> {
        let number = self.participant(which);
        let at = self.world.participant(&participant(number));
        let id = self.transaction(transaction);
        let known = at.branches.contains_key(&crate::world::transaction(id));
        (known && at.state == ParticipantState::Serving).then(|| Action::Ask {
            participant: number,
            transaction: id,
            node: self.node(node),
        })
    }

    fn messages(&self) -> Vec<String> {
        let names = self.world.names();
        self.world
            .network()
            .iter()
            .map(|envelope| envelope.line(names))
            .collect()
    }

    /// The steps that may be lost: either the proposals of crashed leaders (half of the values of `which`) or
    /// the messages in flight.
    fn losable(&self, which: u16) -> Vec<String> {
        let (messages, proposals) = (self.messages(), self.world.orphaned_proposals());
        if messages.is_empty() || (which >= u16::MAX / 2 && !proposals.is_empty()) {
            proposals
        } else {
            messages
        }
    }

    /// Picks a participant with unsynced records to crash, for half of the values of `which`.
    fn unsynced_participant(&self, which: u8) -> Option<usize> {
        let numbers = (1..=self.schedule.participants).filter(|number| {
            let journal = &self.world.participant(&participant(*number)).journal;
            !journal.tail().is_empty()
        });
        Self::maybe_pick(&numbers.collect::<Vec<_>>(), which)
    }

    /// Picks a leader with a proposal in flight to crash, for half of the values of `which`.
    fn proposing_node(&self, which: u8) -> Option<usize> {
        let proposals = self.world.raft().pending().iter();
        let nodes = proposals
            .map(|proposal| proposal.by)
            .filter(|node_run| self.world.is_running(*node_run));
        Self::maybe_pick(&nodes.map(|node_run| node_run.node).collect::<Vec<_>>(), which)
    }

    fn maybe_pick(numbers: &[usize], which: u8) -> Option<usize> {
        let chosen = which >= u8::MAX / 2 && !numbers.is_empty();
        chosen.then(|| numbers[usize::from(which) % numbers.len()])
    }
}
