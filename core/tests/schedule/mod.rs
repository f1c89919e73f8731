//! Random schedules: a world, requests, and a list of choices. A choice is a few numbers, which proptest can
//! shrink. The numbers select a command for the current state of the world; an impossible command is
//! skipped.

mod healing;

use proptest::collection::vec;
use proptest::prelude::*;
use unanimo_core::TransactionId;

use crate::coverage::{Case, Coverage};
use crate::driver::Member;
use crate::world::{World, transaction};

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

/// The next command; each number selects an option, modulo the number of options.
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
    /// The commands that replay the run.
    pub(crate) script: Vec<String>,
    pub(crate) events: Vec<String>,
}

impl Schedule {
    /// Runs the schedule, checks the rules after every step, and heals the world.
    pub(crate) fn execute(&self, coverage: &Coverage) -> Result<(), FailedRun> {
        let mut run = Run {
            schedule: self,
            world: World::new(self.coordinators, self.participants, coverage),
            ids: (1..=self.transactions.len()).map(transaction).collect(),
            script: Vec::new(),
        };
        let found = run.run_and_heal();
        let World { cluster, outside, .. } = run.world;
        for (id, request) in outside.adopted {
            let commits = outside.checker.history.commits(&cluster, id, request);
            coverage.count_if(commits == Some(true), Case::AdoptedAndCommitted);
            coverage.count_if(commits == Some(false), Case::AdoptedAndAborted);
        }
        found.map_err(|what| FailedRun {
            what,
            script: run.script,
            events: outside.transcript.lines,
        })
    }
}

/// A run in progress.
struct Run<'a> {
    schedule: &'a Schedule,
    world: World<'a>,
    ids: Vec<TransactionId>,
    script: Vec<String>,
}

impl Run<'_> {
    fn run_and_heal(&mut self) -> Result<(), String> {
        for choice in &self.schedule.choices {
            if let Some(command) = self.resolve(*choice) {
                self.perform(command)?;
            }
        }
        self.heal()
    }

    /// Performs the command if it is possible, and checks the rules.
    fn perform(&mut self, command: impl Into<String>) -> Result<(), String> {
        let command = command.into();
        if self.world.perform(&command).is_ok() {
            self.script.push(command);
        }
        let checked = self.world.outside.checker.check(&self.world.cluster, &self.ids);
        checked.map_err(|breach| breach.to_string())
    }

    fn resolve(&self, choice: Choice) -> Option<String> {
        let (schedule, cluster) = (self.schedule, &self.world.cluster);
        let c = |which: u8| usize::from(which) % schedule.coordinators + 1;
        let p = |which: u8| Member(usize::from(which) % schedule.participants + 1);
        let t = |which: u8| usize::from(which) % schedule.transactions.len() + 1;
        let requests = |which| &schedule.transactions[t(which) - 1];
        // An interactive transaction or an abort has the members of the first request. Another choice may
        // submit the same transaction, as a faulty client would.
        let members = |which| -> Vec<String> {
            let first = requests(which)[0].iter();
            first.map(|(number, _)| format!("p{number}")).collect()
        };
        Some(match choice {
            Choice::Submit { which, node, blind } => {
                let verb = if blind { "submit-blind" } else { "submit" };
                let request = pick(requests(which), which / 16)?;
                format!("{verb} c{} t{} {}", c(node), t(which), branches(&request))
            }
            Choice::Join { which, operation } => {
                let operations = ["yes", "yes", "yes", "read", "no|yes", "unfit", "idle"];
                let at = pick(&members(which), operation)?;
                format!("join {at} t{} {}", t(which), pick(&operations, operation / 8)?)
            }
            Choice::Commit { which, node } => {
                format!("commit c{} t{} {}", c(node), t(which), members(which).join(" "))
            }
            Choice::Expire { which, transaction } => format!("expire {} t{}", p(which), t(transaction)),
            Choice::Step { which } => format!("do {}", pick(&self.world.pending(), which)?),
            Choice::Duplicate { which } => format!("repeat {}", pick(&self.world.messages(), which)?),
            Choice::Drop { which } => format!("lose {}", pick(&self.losable(which), which)?),
            Choice::CrashParticipant { which, keep } => {
                let unsynced = cluster
                    .participants()
                    .filter(|(_, one)| !one.journal.tail().is_empty());
                let at = maybe_pick(unsynced.map(|(at, _)| at), which).unwrap_or(p(which));
                format!("crash {at} keep={keep}")
            }
            Choice::RestartParticipant { which } => format!("restart {}", p(which)),
            Choice::CrashCoordinator { which } => {
                let proposers = cluster.proposals.iter().filter(|one| cluster.is_running(one.by));
                let node = maybe_pick(proposers.map(|one| one.by.node), which).unwrap_or(c(which));
                format!("crash c{node}")
            }
            Choice::RestartCoordinator { which } => format!("restart c{}", c(which)),
            Choice::Ask {
                which,
                transaction,
                node,
            } => format!("ask {} t{} c{}", p(which), t(transaction), c(node)),
            Choice::Deadline { transaction, node } => format!("deadline c{} t{}", c(node), t(transaction)),
            Choice::RequestAbort { transaction, node } => {
                format!(
                    "abort c{} t{} {}",
                    c(node),
                    t(transaction),
                    members(transaction).join(" ")
                )
            }
            Choice::Resend { transaction, node } => format!("resend c{} t{}", c(node), t(transaction)),
            Choice::Read { transaction, node } => format!("read c{} t{}", c(node), t(transaction)),
            Choice::TakeOver { node } => format!("take-over c{}", c(node)),
            Choice::ParticipantClock { which, steps } => {
                format!("clock {} {}", p(which), u64::from(steps) * 20)
            }
            Choice::CoordinatorClock { which, steps } => {
                format!("clock c{} {}", c(which), u64::from(steps) * 20)
            }
            Choice::Run => "run".to_owned(),
        })
    }

    /// The steps that may be lost: either the proposals of crashed leaders (half of the values of `which`) or
    /// the messages in flight.
    fn losable(&self, which: u16) -> Vec<String> {
        let (messages, proposals) = (self.world.messages(), self.world.orphaned_proposals());
        if messages.is_empty() || (which >= u16::MAX / 2 && !proposals.is_empty()) {
            proposals
        } else {
            messages
        }
    }
}

/// A request as a script has it: `p1=yes p2=no`.
fn branches(request: &[(usize, String)]) -> String {
    let words = request
        .iter()
        .map(|(number, operation)| format!("p{number}={operation}"));
    words.collect::<Vec<_>>().join(" ")
}

/// Selects one of the options, if there are any.
fn pick<T: Clone>(options: &[T], which: impl Into<usize>) -> Option<T> {
    (!options.is_empty()).then(|| options[which.into() % options.len()].clone())
}

/// Selects one of the processes whose crash is of most interest, for half of the values of `which`.
fn maybe_pick<T: Clone>(options: impl Iterator<Item = T>, which: u8) -> Option<T> {
    pick(&options.collect::<Vec<_>>(), which).filter(|_| which >= u8::MAX / 2)
}
