//! Books many journeys, waits until all transactions are finished, and collects the ledgers.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use futures::StreamExt as _;
use thiserror::Error;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;
use unanimo_client::{Client, ClientError, ClientOptions};
use unanimo_core::IdError;
use unanimo_harness::ProcessError;
use unanimo_transport::{BadAddress, Connector as _, TcpConnector};

use crate::ServiceKind;
use crate::audit::{Ledgers, Violation, audit};
use crate::cluster::{Addresses, CLUSTER, Cluster};
use crate::journey::{BookingClient, Order, Outcome};
use crate::wire::ledger_client::LedgerClient;
use crate::wire::{GetStatusReply, GetStatusRequest, ListRequest};

/// Cards that travellers share. With a few hundred journeys some reach their limit.
const CARDS: usize = 50;
/// Timeout of the cluster's start, and of finishing all transactions.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
const VOTING_TIMEOUT: Duration = Duration::from_secs(50);
/// Timeout of one call for a status or a page of a ledger.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A run failed before its audit.
#[derive(Debug, Error)]
pub enum RunError {
    /// A process failed, or was not ready before the timeout.
    #[error(transparent)]
    Process(#[from] ProcessError),
    /// The cluster's name is invalid.
    #[error(transparent)]
    Name(#[from] IdError),
    /// The client cannot be created.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// An address is invalid.
    #[error(transparent)]
    Address(#[from] BadAddress),
    /// A query of a service's ledger failed.
    #[error("cannot read the ledger of {service_kind}: {source}")]
    LedgerUnreadable {
        /// The service whose call failed.
        service_kind: ServiceKind,
        /// The status of the call.
        source: Status,
    },
}

/// A client of the processes in a run.
#[derive(Clone)]
pub struct RunClient {
    client: BookingClient,
    ledgers: BTreeMap<ServiceKind, LedgerClient<Channel>>,
}

impl RunClient {
    /// Connects lazily to these addresses.
    pub fn new(addresses: &Addresses) -> Result<Self, RunError> {
        let mut options = ClientOptions::new(CLUSTER.parse()?, addresses.coordinators().iter().cloned());
        // Long, so that a stalled disk or a service's restart does not time out a vote.
        options.voting_timeout = Some(VOTING_TIMEOUT);
        let client = Client::new(options, &TcpConnector::default())?;
        let mut ledgers = BTreeMap::new();
        for service_kind in ServiceKind::ALL {
            let channel = TcpConnector::default().channel(addresses.service(service_kind))?;
            ledgers.insert(service_kind, LedgerClient::new(channel));
        }
        Ok(Self {
            client: BookingClient::new(client, addresses)?,
            ledgers,
        })
    }

    /// Waits until every service responds and is registered.
    pub async fn until_ready(&self, cluster: &mut Cluster) -> Result<(), RunError> {
        let ready = |status: &GetStatusReply| status.registered;
        self.until("a service is not registered", cluster, ready).await
    }

    /// Waits until no service has holds.
    pub async fn until_quiescent(&self, cluster: &mut Cluster) -> Result<(), RunError> {
        let quiescent = |status: &GetStatusReply| status.registered && status.holding + status.in_flight == 0;
        self.until("a service still has holds", cluster, quiescent).await
    }

    async fn until(
        &self,
        what: &str,
        cluster: &mut Cluster,
        holds: impl Fn(&GetStatusReply) -> bool,
    ) -> Result<(), RunError> {
        let poll = async || {
            let mut statuses = Vec::new();
            for service_kind in ServiceKind::ALL {
                statuses.push(self.status(service_kind).await);
            }
            match statuses.iter().all(|status| status.as_ref().is_ok_and(&holds)) {
                true => Ok(()),
                false => Err(format!("{what} ({statuses:?})")),
            }
        };
        Ok(cluster.wait_until_ready(READY_TIMEOUT, poll).await?)
    }

    /// The status of a service.
    pub async fn status(&self, service_kind: ServiceKind) -> Result<GetStatusReply, Status> {
        let mut request = tonic::Request::new(GetStatusRequest {});
        request.set_timeout(CALL_TIMEOUT);
        Ok(self.ledgers[&service_kind]
            .clone()
            .get_status(request)
            .await?
            .into_inner())
    }

    /// Books journeys, with at most `concurrency` in flight.
    pub async fn book(&self, orders: Vec<Order>, concurrency: usize) -> Vec<Outcome> {
        let book = |order: Order| async move { self.client.book(&order).await };
        futures::stream::iter(orders)
            .map(book)
            .buffer_unordered(concurrency)
            .collect()
            .await
    }

    /// Committed claims of all services.
    pub async fn ledgers(&self) -> Result<Ledgers, RunError> {
        let mut ledgers = Ledgers::new();
        for service_kind in ServiceKind::ALL {
            let unreadable = |source| RunError::LedgerUnreadable { service_kind, source };
            let ledger = ledgers.entry(service_kind).or_default();
            let mut after = String::new();
            loop {
                let mut request = tonic::Request::new(ListRequest {
                    after: std::mem::take(&mut after),
                });
                request.set_timeout(CALL_TIMEOUT);
                let page = self.ledgers[&service_kind]
                    .clone()
                    .list(request)
                    .await
                    .map_err(unreadable)?;
                for entry in page.into_inner().entries {
                    after.clone_from(&entry.transaction);
                    let transaction = entry.transaction.parse()?;
                    ledger.insert(transaction, entry.claim.unwrap_or_default());
                }
                if after.is_empty() {
                    break;
                }
            }
        }
        Ok(ledgers)
    }
}

/// Orders of travellers who share some cards.
pub fn orders(count: usize) -> Vec<Order> {
    let order = |number: usize| Order {
        traveller: format!("traveller-{number}"),
        card: format!("card-{}", number % CARDS + 1),
    };
    (1..=count).map(order).collect()
}

/// Books journeys and audits the ledgers.
pub async fn run(cluster: &mut Cluster, journeys: usize, concurrency: usize) -> Result<Report, RunError> {
    let travel = RunClient::new(cluster.addresses())?;
    travel.until_ready(cluster).await?;
    let started = Instant::now();
    let outcomes = travel.book(orders(journeys), concurrency).await;
    let took = started.elapsed();
    travel.until_quiescent(cluster).await?;
    let ledgers = travel.ledgers().await?;
    Ok(Report {
        violations: audit(&outcomes, &ledgers),
        outcomes,
        ledgers,
        took,
    })
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The outcome that each traveller received.
    pub outcomes: Vec<Outcome>,
    /// The ledgers of all services.
    pub ledgers: Ledgers,
    /// Violations found by the audit.
    pub violations: Vec<Violation>,
    /// Duration of all journeys.
    pub took: Duration,
}

impl Report {
    /// Whether the audit found no violation and at least one journey was booked: an empty run proves nothing.
    pub fn holds(&self) -> bool {
        self.violations.is_empty() && self.booked() > 0
    }

    fn booked(&self) -> usize {
        self.count(|outcome| matches!(outcome, Outcome::Booked(_)))
    }

    /// The number of outcomes that match.
    pub fn count(&self, is_match: impl Fn(&Outcome) -> bool) -> usize {
        self.outcomes.iter().filter(|outcome| is_match(outcome)).count()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.took.as_secs_f64();
        writeln!(f, "{} journeys in {seconds:.1} s", self.outcomes.len())?;
        writeln!(f, "  booked               {:>6}", self.booked())?;
        for service_kind in ServiceKind::ALL {
            let refused =
                self.count(|outcome| matches!(outcome, Outcome::Refused(_, by) if *by == service_kind));
            writeln!(f, "  refused by {:<9} {refused:>6}", service_kind.as_str())?;
        }
        let failed = self.count(|outcome| matches!(outcome, Outcome::Failed(..)));
        writeln!(f, "  failed               {failed:>6}")?;
        let unknown = self.count(|outcome| matches!(outcome, Outcome::Unknown(..)));
        writeln!(f, "  unknown              {unknown:>6}")?;
        writeln!(f, "in the ledgers")?;
        for (service_kind, ledger) in &self.ledgers {
            writeln!(f, "  {:<20} {:>6}", service_kind.as_str(), ledger.len())?;
        }
        writeln!(f, "violations             {:>6}", self.violations.len())?;
        for violation in self.violations.iter().take(20) {
            writeln!(f, "  {violation}")?;
        }
        let verdict = match (self.holds(), self.violations.is_empty()) {
            (true, _) => "every journey has its seat, its room and its payment, or none of them",
            (false, true) => "no journey was booked, so this run proves nothing",
            (false, false) => "the audit does not hold",
        };
        f.write_str(verdict)
    }
}

#[cfg(test)]
mod tests {
    use unanimo_core::{Timestamp, TransactionId};

    use super::*;

    #[test]
    fn a_run_without_a_booking_fails_the_audit() {
        let id = TransactionId::new(Timestamp::from_unix_ms(1), 0);
        let refused = Report {
            outcomes: vec![Outcome::Refused(id, ServiceKind::Payment)],
            ..Report::default()
        };
        assert!(!refused.holds() && refused.to_string().contains("proves nothing"));
        let booked = Report {
            outcomes: vec![Outcome::Booked(id)],
            ..Report::default()
        };
        assert!(booked.holds());
        let wrong = Report {
            violations: vec![Violation::Lost(id)],
            ..booked
        };
        assert!(!wrong.holds() && wrong.to_string().contains("does not hold"));
    }
}
