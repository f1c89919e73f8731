//! Exhaustive model checking of the protocol for two participants: every order of every step within each
//! scope.
//!
//! The model runs the shipped state machines on one or two transactions, with the `driver` and the
//! `invariants` of the random schedules. It covers late and duplicate messages, lost records, processes
//! sharing a journal, deposed leaders that keep running, and deadlines at any time. In every state R1-R7, R9,
//! R11 and atomicity hold, an idempotency key is bound to one transaction, and a query of the outcome agrees
//! with the decision. No node would answer an initiator before its commit has been visible at every member.
//! In every final state no branch is in doubt, no holds remain, and every member knows each decision. A scope
//! also fails if it never reaches its expected outcomes.
//!
//! In the scopes named "outputs" every run of an operation has another result or typed refusal, and a
//! decision must have those of the runs that it rests on (`exhaustive/outputs.rs`).
//!
//! Attempts under an idempotency key have a model of their own, `exhaustive/attempts.rs`, and so have the
//! calls of an interactive transaction, nested or not, `exhaustive/calls.rs`, and the order of locks,
//! `exhaustive/locks.rs`. Left out are Raft and durations. Cluster time advances only once, and a branch in
//! doubt may inquire at any time.
//!
//! Without optimisation the scopes are narrower, so that they take seconds. `cargo test -p unanimo-core
//! --release --test model` explores the wide ones, as does `UNANIMO_MODEL_WIDE=1` in any build.
//! `UNANIMO_MODEL_THREADS` and `UNANIMO_MODEL` (part of a scope's name) choose threads and scopes. With the
//! feature `mutants`, `UNANIMO_MUTANT=M6` plants that bug and prints the transcript of a shortest path to a
//! violation.

#![allow(clippy::unwrap_used)]

mod coverage;
mod driver;
mod exhaustive;
mod invariants;
mod selected_mutant;

use std::fmt::Debug;
use std::hash::Hash;
use std::io::Write as _;
use std::num::NonZero;
use std::sync::Arc;
use std::time::Instant;

use stateright::{Checker as _, HasDiscoveries, Model};
use unanimo_core::Output;

use coverage::{Case, Coverage};
use exhaustive::{LeaderChange, Protocol, Scope};
use invariants::VoteKind;

/// The search spends most of its time on allocations of states.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ANY: &[VoteKind] = &[VoteKind::Yes, VoteKind::ReadOnly, VoteKind::No];
const YES_OR_NO: &[VoteKind] = &[VoteKind::Yes, VoteKind::No];

/// Whether to explore the wide scopes.
fn is_wide() -> bool {
    !cfg!(debug_assertions) || std::env::var_os("UNANIMO_MODEL_WIDE").is_some()
}

/// The cases that must happen in some wide scope.
const REQUIRED: &[Case] = &[
    Case::AbortOvertookPrepare,
    Case::AbortWhilePromising,
    Case::AbortWhileWorking,
    Case::CommitRepeatedByResource,
    Case::CopyWaits,
    Case::CrashInDoubt,
    Case::CrashLostPromise,
    Case::CrashLostTombstone,
    Case::DecisionLost,
    Case::DuplicateAcknowledgement,
    Case::ExpiredToInitiator,
    Case::ExpiredToLeader,
    Case::Forgotten,
    Case::HoldRefused,
    Case::InquiryOfClosed,
    Case::KeptForMember,
    Case::KeyMismatch,
    Case::LateAcknowledgement,
    Case::LateInquiry,
    Case::Mismatch,
    Case::OldCopyRefused,
    Case::PrepareByNewLeader,
    Case::PrepareInDoubt,
    Case::PrepareMetTombstone,
    Case::PrepareMismatch,
    Case::PromiseMissed,
    Case::ReadOnlyThenPromised,
    Case::RenewalOvertaken,
    Case::Superseded,
    Case::UnknownAcknowledged,
];

fn wide_or_narrow(wide: Scope, narrow: Scope) -> Scope {
    if is_wide() { wide } else { narrow }
}

fn scopes() -> Vec<Scope> {
    let named = Scope::named;
    let crashes = Scope {
        crashes: 1,
        ..named("crashes")
    };
    let leader_dies = Scope {
        leader: LeaderChange::Dies,
        ..named("leader dies")
    };
    let leader_deposed = Scope {
        leader: LeaderChange::Deposed,
        instant_sync: true,
        ..named("leader deposed")
    };
    let same_id = Scope {
        requests: &[(0, 0b11), (0, 0b11)],
        leader: LeaderChange::Dies,
        retries: true,
        instant_sync: true,
        ..named("two requests, one id")
    };
    let two_transactions = Scope {
        requests: &[(0, 0b11), (1, 0b01)],
        begun: 2,
        contended: true,
        instant_sync: true,
        ..named("two transactions")
    };
    let forgetting = Scope {
        forgetting: true,
        retries: true,
        answers: YES_OR_NO,
        ..named("forgetting")
    };
    let old_copies = Scope {
        crashes: 1,
        generations: true,
        old_copies: 1,
        ..named("old copies")
    };
    let shared_journal = Scope {
        lost_processes: 2,
        generations: true,
        instant_sync: true,
        ..named("processes with a shared journal")
    };
    let renewals = Scope {
        renewals: 1,
        generations: true,
        ..named("renewals")
    };
    let abort_requests = Scope {
        abort_requests: true,
        instant_sync: true,
        ..named("abort requests")
    };
    let outputs = |scope: &Scope, name| Scope {
        output_bytes: 1,
        ..scope.renamed(name)
    };
    let mut scopes = vec![
        Scope {
            answers: YES_OR_NO,
            ..outputs(&crashes, "outputs, crashes")
        },
        Scope {
            output_bytes: Output::MAX_BYTES / 2,
            ..crashes.renamed("outputs at the limit")
        },
        Scope {
            crashes: 1,
            instant_sync: true,
            ..outputs(&leader_dies, "outputs, leader dies")
        },
        Scope {
            instant_sync: true,
            ..outputs(&old_copies, "outputs, old copies")
        },
        Scope {
            lost_processes: 1,
            instant_sync: false,
            ..outputs(&shared_journal, "outputs, shared journal")
        },
        wide_or_narrow(
            Scope {
                answers: ANY,
                late_votes: true,
                crashes: 2,
                deadlines: true,
                ..crashes.clone()
            },
            crashes,
        ),
        wide_or_narrow(
            Scope {
                crashes: 1,
                ..leader_dies.clone()
            },
            leader_dies.clone(),
        ),
        Scope {
            answers: ANY,
            retries: true,
            instant_sync: true,
            ..leader_dies.renamed("leader dies, initiators retry")
        },
        wide_or_narrow(
            Scope {
                retries: true,
                instant_sync: false,
                ..leader_deposed.clone()
            },
            leader_deposed.clone(),
        ),
        wide_or_narrow(
            Scope {
                crashes: 1,
                ..same_id.clone()
            },
            same_id.clone(),
        ),
        wide_or_narrow(
            Scope {
                crashes: 1,
                instant_sync: false,
                ..two_transactions.clone()
            },
            two_transactions.clone(),
        ),
        wide_or_narrow(
            Scope {
                crashes: 1,
                ..forgetting.clone()
            },
            Scope {
                instant_sync: true,
                crashes: 1,
                answers: &[VoteKind::Yes],
                ..forgetting
            },
        ),
        wide_or_narrow(
            old_copies.clone(),
            Scope {
                instant_sync: true,
                ..old_copies
            },
        ),
        wide_or_narrow(
            Scope {
                crashes: 1,
                old_copies: 1,
                instant_sync: true,
                ..renewals.clone()
            },
            renewals,
        ),
        wide_or_narrow(
            Scope {
                renewals: 1,
                ..shared_journal.clone()
            },
            shared_journal,
        ),
        Scope {
            rollbacks: 1,
            retries: true,
            instant_sync: true,
            ..leader_dies.renamed("promise rolled back by hand")
        },
        Scope {
            live_copies: true,
            crashes: 1,
            generations: true,
            instant_sync: true,
            ..named("copy of a running participant")
        },
        Scope {
            requests: &[(0, 0b11), (1, 0b01)],
            one_key: true,
            ..same_id.renamed("two requests, one key")
        },
        wide_or_narrow(
            Scope {
                leader: LeaderChange::Dies,
                ..abort_requests.clone()
            },
            abort_requests,
        ),
        Scope {
            in_turn: true,
            answers: ANY,
            retries: true,
            deadlines: true,
            instant_sync: true,
            ..leader_dies.renamed("members in turn, leader dies")
        },
        Scope {
            notices: true,
            crashes: 1,
            ..named("notices, crashes")
        },
        Scope {
            notices: true,
            leader: LeaderChange::Dies,
            ..named("notices, leader dies")
        },
    ];
    if is_wide() {
        scopes.push(Scope {
            crashes: 2,
            instant_sync: true,
            ..leader_dies.renamed("leader dies, two crashes")
        });
        scopes.push(Scope {
            requests: &[(0, 0b11), (0, 0b10)],
            leader: LeaderChange::Deposed,
            ..same_id.renamed("two requests, one id, leader deposed")
        });
        scopes.push(Scope {
            requests: &[(0, 0b11), (1, 0b11)],
            instant_sync: false,
            ..two_transactions.renamed("two transactions of the same members")
        });
    }
    scopes
}

fn threads() -> usize {
    let wanted = std::env::var("UNANIMO_MODEL_THREADS").ok();
    let available = || std::thread::available_parallelism().map_or(1, NonZero::get);
    wanted.map_or_else(available, |text| text.parse().unwrap())
}

/// Bypasses the capture of the test's output, so that the figures appear even if the test passes.
fn print_uncaptured(line: &str) {
    let mut out = std::io::stdout().lock();
    out.write_all(format!("{line}\n").as_bytes()).unwrap();
}

/// Explores one of the smaller models, and panics with the path to a violation.
fn explore<M>(name: &str, model: M)
where
    M: Model + Send + Sync + 'static,
    M::State: Clone + Debug + Hash + PartialEq + Send + Sync,
    M::Action: Clone + Debug + PartialEq,
{
    selected_mutant::plant();
    let began = Instant::now();
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = checker.spawn_bfs().join();
    let (states, seconds) = (checker.unique_state_count(), began.elapsed().as_secs_f64());
    print_uncaptured(&format!("model {name}: {states} states, {seconds:.1} s"));
    for property in checker.model().properties() {
        if property.expectation.discovery_is_failure()
            && let Some(path) = checker.discovery(property.name)
        {
            panic!(
                "{name}: \"{}\" is broken by {:?}",
                property.name,
                path.into_actions()
            );
        }
    }
    checker.assert_properties();
}

#[test]
fn the_rules_hold_in_every_state() {
    selected_mutant::plant();
    let only = std::env::var("UNANIMO_MODEL").unwrap_or_default();
    let mut states = 0;
    let coverage = Arc::new(Coverage::default());
    for scope in scopes().into_iter().filter(|scope| scope.name.contains(&only)) {
        let (name, began) = (scope.name, Instant::now());
        let checker = Protocol::new(scope, Arc::clone(&coverage))
            .checker()
            .threads(threads())
            .finish_when(HasDiscoveries::AnyFailures)
            .spawn_bfs()
            .join();
        states += checker.unique_state_count();
        print_uncaptured(&format!(
            "model {name}: {} states, {} steps, depth {}, {:.1} s",
            checker.unique_state_count(),
            checker.state_count(),
            checker.max_depth(),
            began.elapsed().as_secs_f64()
        ));
        let discoveries = checker.discoveries();
        for property in checker.model().properties() {
            match discoveries.get(property.name) {
                Some(path) if property.expectation.discovery_is_failure() => {
                    let explanation = checker.model().explain(path.clone().into_actions());
                    panic!("{name}: not always {}: {explanation}", property.name)
                }
                None if !property.expectation.discovery_is_failure() => {
                    panic!("{name}: never {}", property.name)
                }
                Some(_) | None => {}
            }
        }
    }
    let missing = coverage.missing(REQUIRED);
    print_uncaptured(&format!("model: {states} states, cases not met: {missing:?}"));
    assert!(states > 0, "UNANIMO_MODEL={only} matches no scope");
    if is_wide() && only.is_empty() {
        assert!(missing.is_empty(), "not covered by any scope: {missing:?}");
        assert!(
            states >= 1_000_000,
            "too few states for an exhaustive check: {states}"
        );
    }
}
