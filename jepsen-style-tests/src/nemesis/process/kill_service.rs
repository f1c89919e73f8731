//! `kill -9` of a service between its prepare and its reply. Nobody has seen the ticket, so no decision names
//! it, and the agents have to roll it back by themselves.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{Instant, sleep};
use unanimo_core::{TransactionId, error_chain};

use crate::cluster::{Cluster, Member};
use crate::nemesis::target::process_of;
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

/// How long a ticket may stay: the deadline of its transaction, and the bound on the time in doubt.
const TICKET_TIMEOUT: Duration = Duration::from_secs(5 + 10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct KillService {
    killed: Option<KilledService>,
}

struct KilledService {
    service: Member,
    process: u32,
    at: Instant,
    transaction: TransactionId,
    /// False if the caller had given up, and the agents were faster than the rig.
    was_prepared: bool,
}

impl Fault for KillService {
    fn name(&self) -> &'static str {
        "kill-service"
    }

    fn may_pass_unnoticed(&self) -> bool {
        true
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(0..3000))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let service = Member::Service(random.random_range(1..=cluster.layout().participants));
            let process = process_of(cluster, service)?;
            let held = hold_call(cluster, service).await;
            let transaction = held.map_err(|error| NemesisError::Other(format!("{service}: {error}")))?;
            let was_prepared = is_prepared(cluster, service, transaction)?;
            cluster.kill_together(&[service])?;
            self.killed = Some(KilledService {
                service,
                process,
                at: Instant::now(),
                transaction,
                was_prepared,
            });
            Ok(format!("kill -9 of {service} between a prepare and its reply"))
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(KilledService {
                service,
                process,
                at,
                transaction,
                was_prepared,
            }) = self.killed.take()
            else {
                return Ok(None);
            };
            cluster.start_process(service)?;
            cluster.note_healed();
            while is_prepared(cluster, service, transaction)? {
                if at.elapsed() > TICKET_TIMEOUT {
                    return Err(NemesisError::Other(format!(
                        "the ticket of {transaction} is still prepared {TICKET_TIMEOUT:?} after the death of {service}"
                    )));
                }
                sleep(POLL_INTERVAL).await;
            }
            let gone_ms = at.elapsed().as_millis();
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            Ok(was_prepared.then(|| {
                format!("process {process} died with a ticket of {transaction}, which was gone {gone_ms} ms later").into()
            }))
        }
        .boxed()
    }
}

/// Makes the service stop its next call after the prepare, and returns the call's transaction.
async fn hold_call(cluster: &Cluster, service: Member) -> Result<TransactionId, String> {
    let services = cluster.services().ok_or("the run has no services")?;
    let hold = services.post(&service.host().to_string(), "/hold")?;
    let held = async { hold.timeout(HEALTHY_TIMEOUT).send().await?.text().await };
    let held = held.await.map_err(|error| error_chain(&error))?;
    held.parse().map_err(|error| format!("{held:?}: {error}"))
}

fn is_prepared(
    cluster: &mut Cluster,
    service: Member,
    transaction: TransactionId,
) -> Result<bool, NemesisError> {
    let found = cluster.at_database(service.host(), |database| database.find_prepared(transaction))?;
    Ok(found.is_some())
}
