//! One ticket, an agent that claims it, and two sweeps that void it, in every order. Agents may die, and the
//! database may be replaced by an earlier copy.

use stateright::{Checker as _, Model, Property};
use unanimo_core::ticket::{Claim, ClaimReading, TicketRow, may_roll_back, may_void};
use unanimo_core::{Timestamp, TransactionId};

struct Tickets;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Work {
    Prepared,
    Committed,
    RolledBack,
    /// The service has rolled back, and prepared nothing under the ticket.
    Absent,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Claimer {
    Idle,
    /// Its SQL transaction is open. If it has the row, other inserts wait.
    Inserted {
        has_row: bool,
    },
    Read(ClaimRead),
    Promised,
}

/// Whether the insert has succeeded, and whether the ticket was listed.
type ClaimRead = (bool, bool);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Sweep {
    Idle,
    Listed,
    Inserted(Option<TicketRow>),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    work: Work,
    row: Option<TicketRow>,
    claimer: Claimer,
    sweeps: [Sweep; 2],
    is_committed: bool,
    is_confirmed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Claim,
    ClaimerDies,
    Sweep(usize),
    SweepDies(usize),
    Decide,
    Apply,
    /// Restores a copy from before the claim. The cluster refuses it, because it lacks a decided promise.
    Restore,
}

fn is_yes((has_row, is_prepared): ClaimRead) -> bool {
    let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 1);
    let tickets = [format!("{transaction}.1.1").parse().unwrap()].into();
    let read = |_: &_| ClaimReading { has_row, is_prepared };
    Claim { tickets }.vote(transaction, read).is_yes()
}

impl State {
    fn claim(&mut self) -> Option<()> {
        self.claimer = match self.claimer {
            Claimer::Idle if self.is_confirmed => Claimer::Inserted {
                has_row: self.row.is_none(),
            },
            Claimer::Inserted { has_row } => Claimer::Read((has_row, self.work == Work::Prepared)),
            Claimer::Read(read) if is_yes(read) => {
                self.row = self.row.or(Some(TicketRow::Claimed));
                Claimer::Promised
            }
            Claimer::Read(_) => Claimer::Idle,
            Claimer::Idle | Claimer::Promised => return None,
        };
        Some(())
    }

    fn sweep(&mut self, index: usize) -> Option<()> {
        let is_row_locked = matches!(
            self.claimer,
            Claimer::Inserted { has_row: true } | Claimer::Read((true, _))
        );
        self.sweeps[index] = match self.sweeps[index] {
            Sweep::Idle if self.work == Work::Prepared => Sweep::Listed,
            Sweep::Listed if !is_row_locked && may_void(self.is_confirmed) => {
                Sweep::Inserted(Some(*self.row.get_or_insert(TicketRow::Void)))
            }
            Sweep::Inserted(row) => {
                if may_roll_back(row) && self.work == Work::Prepared {
                    self.work = Work::RolledBack;
                }
                Sweep::Idle
            }
            Sweep::Idle | Sweep::Listed => return None,
        };
        Some(())
    }
}

impl Model for Tickets {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let state = |work| State {
            work,
            row: None,
            claimer: Claimer::Idle,
            sweeps: [Sweep::Idle; 2],
            is_committed: false,
            is_confirmed: true,
        };
        vec![state(Work::Prepared), state(Work::Absent)]
    }

    fn actions(&self, _: &State, actions: &mut Vec<Action>) {
        actions.extend([
            Action::Claim,
            Action::ClaimerDies,
            Action::Decide,
            Action::Apply,
            Action::Restore,
        ]);
        actions.extend(
            [0, 1]
                .into_iter()
                .flat_map(|sweep| [Action::Sweep(sweep), Action::SweepDies(sweep)]),
        );
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut state = state.clone();
        let is_promised = state.claimer == Claimer::Promised;
        match action {
            Action::Claim => state.claim()?,
            Action::ClaimerDies if !is_promised => state.claimer = Claimer::Idle,
            Action::Sweep(index) => state.sweep(index)?,
            Action::SweepDies(index) => state.sweeps[index] = Sweep::Idle,
            Action::Decide if is_promised => state.is_committed = true,
            Action::Apply if is_promised && state.is_committed && state.work == Work::Prepared => {
                (state.work, state.row) = (Work::Committed, None);
            }
            Action::Restore if state.is_committed => {
                (state.work, state.row) = (Work::Prepared, None);
                (state.claimer, state.is_confirmed) = (Claimer::Idle, false);
                // A restore ends all connections.
                state.sweeps = state.sweeps.map(|sweep| match sweep {
                    Sweep::Inserted(_) => Sweep::Idle,
                    other => other,
                });
            }
            Action::ClaimerDies | Action::Decide | Action::Apply | Action::Restore => return None,
        }
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "R3 a promised or committed ticket is not lost",
                |_, state: &State| {
                    let is_owed = state.claimer == Claimer::Promised || state.is_committed;
                    !is_owed || matches!(state.work, Work::Prepared | Work::Committed)
                },
            ),
            Property::sometimes("a claim wins", |_, state: &State| state.work == Work::Committed),
            Property::sometimes("a void wins", |_, state: &State| state.work == Work::RolledBack),
        ]
    }
}

#[test]
fn of_a_claim_and_a_void_one_wins() {
    crate::selected_mutant::plant();
    Tickets.checker().spawn_bfs().join().assert_properties();
}
