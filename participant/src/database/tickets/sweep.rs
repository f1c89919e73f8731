//! Voids the tickets that no `Commit` has named.
//!
//! The leader's Abort wakes the sweep at once. It reaches only the members that the initiator knows of, and a
//! Commit says nothing about further tickets, so the sweep also asks for the outcome of tickets that stay.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};
use unanimo_client::Client;
use unanimo_core::ticket::{Listed, Ticket, TicketName, may_roll_back};
use unanimo_trace::LogLimiter;

use super::{POSTPONED, TicketStore};
use crate::database::reservations::steps::End;
use crate::{ResourceError, TransactionId};

/// How often the sweep lists the tickets.
const INTERVAL: Duration = Duration::from_millis(200);
/// How often it asks for the outcome of a ticket that stays, and the timeout of that call.
const INQUIRY_INTERVAL: Duration = Duration::from_millis(500);
const CLEAN_UP_INTERVAL: Duration = Duration::from_secs(60);
/// An attempt to replace a routine may delay its callers by a second, so the pause is longer.
const ROUTINES_INTERVAL: Duration = Duration::from_secs(2);
/// Leaves connections for commits.
const CONCURRENT_VOIDS: usize = 4;
/// The names in one log line.
const MAX_REPORTED: usize = 10;
/// Further decisions are found by their outcome (R14).
const MAX_NOTICES: usize = 16_384;

/// The transactions whose decision has become known since the last sweep. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct DecisionNotices(Arc<(Mutex<BTreeSet<TransactionId>>, Notify)>);

impl DecisionNotices {
    pub(crate) fn add(&self, transaction: TransactionId) {
        let mut decided = self.0.0.lock();
        if decided.len() < MAX_NOTICES {
            decided.insert(transaction);
        }
        self.0.1.notify_one();
    }

    async fn take(&self) -> BTreeSet<TransactionId> {
        let _ = timeout(INTERVAL, self.0.1.notified()).await;
        std::mem::take(&mut self.0.0.lock())
    }
}

/// The sweep of one agent.
pub struct Sweep<S> {
    store: S,
    client: Client,
    decisions: DecisionNotices,
    /// The tickets of the last list, and those whose rollback has not succeeded.
    tickets: Mutex<BTreeMap<Ticket, Sighting>>,
    failures: LogLimiter,
    unreadable: LogLimiter,
}

#[derive(Clone, Copy)]
struct Sighting {
    prepared_at: Instant,
    is_decided: bool,
    stage: Stage,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    Waiting,
    /// A void has met a claim, or an unconfirmed database.
    Postponed(Instant),
    RollingBack,
}

impl<S: TicketStore> Sweep<S> {
    /// `decisions` are those in the options of the agent's participant.
    pub fn new(store: S, client: Client, decisions: DecisionNotices) -> Self {
        Self {
            store,
            client,
            decisions,
            tickets: Mutex::default(),
            failures: LogLimiter::new(),
            unreadable: LogLimiter::once_per(CLEAN_UP_INTERVAL),
        }
    }

    /// Runs until it is dropped, which is safe at any point.
    pub async fn run(&self) -> std::convert::Infallible {
        let sweeping = async {
            loop {
                let decided = self.decisions.take().await;
                self.log(self.store.keep_alive().await);
                self.log(self.sweep(&decided).await);
            }
        };
        let cleaning = async {
            loop {
                tokio::time::sleep(CLEAN_UP_INTERVAL).await;
                self.log(self.store.delete_closed().await);
            }
        };
        tokio::select! {
            never = sweeping => never,
            never = cleaning => never,
            never = self.inquire() => never,
            never = self.maintain_routines() => never,
        }
    }

    async fn sweep(&self, decided: &BTreeSet<TransactionId>) -> Result<(), ResourceError> {
        let (names, now) = (self.store.list().await?, Instant::now());
        let (mut listed, mut unclaimable, mut unreadable) = (Vec::new(), Vec::new(), Vec::new());
        for (name, age) in names {
            match Listed::read(&name) {
                Listed::Ticket(ticket) => listed.push((ticket, age)),
                Listed::Unclaimable(name) => unclaimable.push(name),
                Listed::Unreadable => unreadable.push(name),
            }
        }
        self.report(&unreadable);
        let mut due = Vec::new();
        self.with_tickets(|tickets| {
            let mut known = std::mem::take(tickets);
            for (ticket, age) in listed {
                let sighting = known.remove(&ticket).unwrap_or(Sighting {
                    prepared_at: now.checked_sub(age).unwrap_or(now),
                    is_decided: false,
                    stage: Stage::Waiting,
                });
                tickets.insert(ticket, sighting);
            }
            // MariaDB may stop listing a ticket that it has not rolled back.
            tickets.extend(
                known
                    .into_iter()
                    .filter(|(_, sighting)| sighting.stage == Stage::RollingBack),
            );
            for (ticket, sighting) in tickets {
                sighting.is_decided |= decided.contains(&ticket.transaction());
                let is_postponed = matches!(sighting.stage, Stage::Postponed(until) if now < until);
                if !is_postponed && ticket.is_due(now - sighting.prepared_at, sighting.is_decided) {
                    due.push(ticket.clone());
                }
            }
        });
        let void = async |ticket| self.log(self.void(ticket).await);
        stream::iter(due)
            .for_each_concurrent(CONCURRENT_VOIDS, void)
            .await;
        let roll_back = async |name| self.log(self.roll_back(&name).await);
        stream::iter(unclaimable)
            .for_each_concurrent(CONCURRENT_VOIDS, roll_back)
            .await;
        Ok(())
    }

    async fn roll_back(&self, unclaimable: &TicketName) -> Result<(), ResourceError> {
        if self.store.is_own(unclaimable).await? {
            self.store.end(unclaimable, End::Cancel).await?;
            tracing::warn!(ticket = %unclaimable, "ticket rolled back: no transaction can have its id");
        }
        Ok(())
    }

    fn report(&self, unreadable: &[String]) {
        if !unreadable.is_empty() && self.unreadable.admit().is_some() {
            tracing::warn!(
                count = unreadable.len(),
                names = ?&unreadable[..unreadable.len().min(MAX_REPORTED)],
                "prepared transactions under this participant's name are no tickets, and keep their locks: commit or roll \
                 them back by hand"
            );
        }
    }

    async fn void(&self, ticket: Ticket) -> Result<(), ResourceError> {
        let set_stage = |stage| {
            self.with_tickets(|tickets| tickets.get_mut(&ticket).map(|sighting| sighting.stage = stage));
        };
        if !may_roll_back(self.store.void(&ticket).await?) {
            set_stage(Stage::Postponed(Instant::now() + INQUIRY_INTERVAL));
            return Ok(());
        }
        set_stage(Stage::RollingBack);
        self.store.end(ticket.name(), End::Cancel).await?;
        self.with_tickets(|tickets| tickets.remove(&ticket));
        tracing::debug!(transaction = %ticket.transaction(), %ticket, "ticket voided");
        Ok(())
    }

    async fn maintain_routines(&self) -> std::convert::Infallible {
        let failures = LogLimiter::once_per(CLEAN_UP_INTERVAL);
        loop {
            tokio::time::sleep(ROUTINES_INTERVAL).await;
            if let Err(error) = self.store.maintain_routines().await
                && failures.admit().is_some()
            {
                tracing::warn!(error = unanimo_core::error_chain(&*error), "{POSTPONED}");
            }
        }
    }

    /// Runs beside the sweep, so that an unreachable cluster delays no void at a deadline.
    async fn inquire(&self) -> std::convert::Infallible {
        loop {
            tokio::time::sleep(INQUIRY_INTERVAL).await;
            let staying: BTreeSet<_> = self.with_tickets(|tickets| {
                let stays =
                    |sighting: &Sighting| !sighting.is_decided && sighting.prepared_at.elapsed() >= INTERVAL;
                let staying = tickets.iter().filter(|(_, sighting)| stays(sighting));
                staying.map(|(ticket, _)| ticket.transaction()).collect()
            });
            let ask = async |transaction| {
                if let Ok(Some(_)) = self.client.outcome(transaction, INQUIRY_INTERVAL).await {
                    self.decisions.add(transaction);
                }
            };
            stream::iter(staying).for_each_concurrent(32, ask).await;
        }
    }

    fn with_tickets<T>(&self, change: impl FnOnce(&mut BTreeMap<Ticket, Sighting>) -> T) -> T {
        change(&mut self.tickets.lock())
    }

    fn log(&self, result: Result<(), ResourceError>) {
        if let Err(error) = result
            && let Some(omitted) = self.failures.admit()
        {
            let error = unanimo_core::error_chain(&error);
            tracing::warn!(
                error,
                omitted,
                "sweep of tickets failed; unclaimed tickets keep their locks until it succeeds"
            );
        }
    }
}
