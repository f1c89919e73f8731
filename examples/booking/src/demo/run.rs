//! Books many journeys, waits until all transactions are finished, and collects the ledgers.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use tokio::time::Instant;
use tonic::Status;
use tonic::transport::Channel;
use unanimo::{BoxError, Cluster};
use unanimo_transport::{Connector as _, TcpConnector};

use crate::ServiceKind;
use crate::demo::audit::{Ledgers, audit};
use crate::demo::deployment::{CLUSTER, Deployment};
use crate::demo::report::Report;
use crate::journey::{BookingClient, Order, Outcome};
use crate::wire::ledger_client::LedgerClient;
use crate::wire::{GetStatusReply, GetStatusRequest, ListRequest};

/// Cards that travellers share. With a few hundred journeys some reach their limit.
const CARDS: usize = 50;
const VOTING_TIMEOUT: Duration = Duration::from_secs(50);
/// Timeout of one call for a status or a page of a ledger.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// A client of the processes in a run.
#[derive(Clone)]
pub struct RunClient {
    client: BookingClient,
    ledgers: BTreeMap<ServiceKind, LedgerClient<Channel>>,
}

impl RunClient {
    /// Connects lazily to the processes.
    pub fn new(deployment: &Deployment) -> Result<Self, BoxError> {
        let cluster = Cluster::new(CLUSTER, deployment.cluster.coordinators())?;
        // Long, so that a stalled disk or a service's restart does not time out a vote.
        let client = cluster.client_with(|options| options.voting_timeout = Some(VOTING_TIMEOUT))?;
        let mut ledgers = BTreeMap::new();
        for (&service_kind, address) in &deployment.services {
            let channel = TcpConnector::default().channel(address)?;
            ledgers.insert(service_kind, LedgerClient::new(channel));
        }
        Ok(Self {
            client: BookingClient::new(client, &deployment.services)?,
            ledgers,
        })
    }

    /// Waits until every service responds and is registered.
    pub async fn until_ready(&self, deployment: &mut Deployment) -> Result<(), BoxError> {
        let ready = |status: &GetStatusReply| status.registered;
        self.until("a service is not registered", deployment, ready).await
    }

    /// Waits until no service has holds.
    pub async fn until_quiescent(&self, deployment: &mut Deployment) -> Result<(), BoxError> {
        let quiescent = |status: &GetStatusReply| status.registered && status.holding + status.in_flight == 0;
        self.until("a service still has holds", deployment, quiescent)
            .await
    }

    async fn until(
        &self,
        what: &str,
        deployment: &mut Deployment,
        holds: impl Fn(&GetStatusReply) -> bool,
    ) -> Result<(), BoxError> {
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
        deployment.cluster.wait_until(poll).await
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
    pub async fn ledgers(&self) -> Result<Ledgers, BoxError> {
        let mut ledgers = Ledgers::new();
        for service_kind in ServiceKind::ALL {
            let unreadable = |status| format!("cannot read the ledger of {service_kind}: {status}");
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
pub async fn run(
    deployment: &mut Deployment,
    journeys: usize,
    concurrency: usize,
) -> Result<Report, BoxError> {
    let travel = RunClient::new(deployment)?;
    travel.until_ready(deployment).await?;
    let started = Instant::now();
    let outcomes = travel.book(orders(journeys), concurrency).await;
    let took = started.elapsed();
    travel.until_quiescent(deployment).await?;
    let ledgers = travel.ledgers().await?;
    Ok(Report {
        violations: audit(&outcomes, &ledgers),
        outcomes,
        ledgers,
        took,
    })
}
