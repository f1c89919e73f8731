//! A running cluster with funded accounts, whose balances are audited at the end.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bank_transfer::BoxError;
use bank_transfer::checks::collect::open_accounts;
use reference_bank::wire::bank_client::BankClient;
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use unanimo_client::{AnswerWhen, Client, ClientOptions, Credentials, CredentialsError};
use unanimo_core::{ParticipantId, error_chain};
use unanimo_harness::{ProcessError, StatusClient};
use unanimo_proto::v1::GetStatusReply;
use unanimo_transport::{BadAddress, Connector, PlainText, TcpConnector, TlsConnector};

use super::audit::Audit;
use super::world::{ClusterSettings, LOAD, Role, Size, World};
use crate::CLUSTER;
use crate::bank::settings::BankKind;
use crate::bank::tables::{ACCOUNTS, accounts};
use crate::figures::Slice;
use crate::load::{AccountRange, Pace, Payer, PaymentMode, TIMEOUT};
use crate::system::counters::{Counters, ResourceUsage};
use crate::system::disk::written_bytes;
use crate::system::fdatasync::time_fdatasync;
use crate::system::usage::Usage;
use crate::wire::probe_client::ProbeClient;
use crate::wire::{EchoRequest, GetSyncsRequest};

/// A forced write faster than this, in microseconds, has not reached a disk.
const MIN_FDATASYNC_US: f64 = 5.0;
/// The usual warm-up.
const WARM_UP: Duration = Duration::from_millis(250);
/// A slice (one measured interval of load) without any payment is repeated with twice the duration, until the
/// duration reaches this limit.
const MAX_SLICE: Duration = Duration::from_secs(60);
/// Timeout of any awaited condition. Forming a cluster takes two seconds.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A running cluster with funded accounts.
pub(crate) struct Testbed<'a> {
    pub(crate) world: &'a mut World,
    nodes: StatusClient,
    /// Probes are always in plain text.
    probes: BTreeMap<Role, ProbeClient<Channel>>,
    pub(crate) payer: Payer,
    pub(crate) audit: Audit,
    /// Time under load at the start of each slice, which is not measured.
    pub(crate) warm_up: Duration,
    /// Whether a slice in which payments only fail is a result, as under a load that can deadlock.
    pub(crate) may_starve: bool,
}

/// Starts a cluster, runs `experiment` on it, and audits the balances. When this returns or is dropped, all
/// processes have ended and their data is removed.
pub(crate) async fn with_testbed<T>(
    settings: &ClusterSettings,
    size: Size,
    experiment: impl AsyncFnOnce(&mut Testbed<'_>) -> Result<T, BoxError>,
) -> Result<T, BoxError> {
    let mut world = World::start(settings, size).await?;
    let result = async {
        let mut testbed = Testbed::prepare(&mut world, settings).await?;
        let result = experiment(&mut testbed).await?;
        testbed
            .check_balances()
            .await
            .map_err(|error| format!("audit failed, no figures: {error}"))?;
        Ok::<_, BoxError>(result)
    };
    let result = result.await;
    result.map_err(|error| format!("{}\n{}", error_chain(&*error), world.cluster.log_tails()).into())
}

impl<'a> Testbed<'a> {
    async fn prepare(world: &'a mut World, settings: &ClusterSettings) -> Result<Self, BoxError> {
        let fdatasync_us = time_fdatasync(world.folder()).await?;
        if fdatasync_us < MIN_FDATASYNC_US {
            let remedy = "set --data to a folder on a disk";
            return Err(format!(
                "a forced write took {fdatasync_us:.1} us, which is too fast for a disk; {remedy}"
            )
            .into());
        }
        let load = match world.cluster.certificates() {
            Some(certificates) => with_tls(certificates.of(LOAD))?,
            None => TcpConnector::shared(),
        };
        let names = Vec::from_iter(world.banks().map(|(role, _)| role.to_string()));
        let names = Vec::from_iter(names.iter().map(String::as_str));
        world.cluster.wait_for_participants(&names, WAIT_TIMEOUT).await?;
        let mut options = ClientOptions::new(CLUSTER.parse()?, world.coordinators());
        if settings.early_answer {
            options.answer_when = AnswerWhen::Decided;
        }
        let payer = Payer {
            client: Client::new(options, load.as_ref())?,
            banks: banks(world, load.as_ref())?,
            accounts: AccountRange {
                first: 0,
                count: ACCOUNTS,
                hot: false,
            },
            is_escrow: settings.adapter.kind == Some(BankKind::Escrow),
            direct: None,
            has_key: false,
            timeout: TIMEOUT,
        };
        if world.databases.is_empty() {
            for (_, channel) in &payer.banks {
                open_accounts(BankClient::new(channel.clone()), accounts(ACCOUNTS)).await?;
            }
        }
        let plain = TcpConnector::default();
        let probe = |(role, address)| Ok((role, ProbeClient::new(plain.channel(address)?)));
        let probes = world.probes().map(probe).collect::<Result<_, BadAddress>>()?;
        Ok(Self {
            nodes: world.cluster.status_client()?,
            probes,
            world,
            payer,
            audit: Audit::default(),
            warm_up: WARM_UP,
            may_starve: false,
        })
    }

    /// Measures payments for `duration`, and returns when every decision is delivered. If no payment begins
    /// or none ends in that interval, for example because the disk stalls, the slice is repeated with twice
    /// the duration.
    pub(crate) async fn slice(
        &mut self,
        mode: PaymentMode,
        pace: Pace,
        mut duration: Duration,
    ) -> Result<Slice, BoxError> {
        loop {
            let before = self.counters().await?;
            let from = Instant::now() + self.warm_up;
            let until = from + duration;
            let calls = pace.pay(&self.payer, mode, until).await?;
            self.audit.count(&self.payer, &calls);
            let (per_second, latencies) = (calls.per_second(from, until), calls.latencies(from, until));
            if (per_second > 0.0 && !latencies.is_empty()) || (self.may_starve && calls.failed() > 0) {
                let slice = Slice {
                    per_second,
                    latencies,
                    committed: calls.committed.len() as u64,
                    refused: calls.failed(),
                    used: self.counters().await?.since(&before),
                };
                if pace == Pace::InFlight(1) && self.world.databases.is_empty() {
                    slice.check_forced()?;
                }
                return Ok(slice);
            }
            if duration >= MAX_SLICE {
                return Err(format!("no payment was made within {duration:?}").into());
            }
            duration *= 2;
        }
    }

    /// Waits until no transaction is in flight and every decision is delivered. Returns the leader's status.
    pub(crate) async fn wait_until_idle(&mut self) -> Result<GetStatusReply, ProcessError> {
        let idle = async || self.nodes.check_idle().await;
        self.world.cluster.wait_until_ready(WAIT_TIMEOUT, idle).await
    }

    /// Waits until a process that was restarted serves again.
    pub(crate) async fn wait_until_serving(&mut self, role: Role) -> Result<(), ProcessError> {
        let mut probe = self.probes[&role].clone();
        let serves = async || match timeout(WAIT_TIMEOUT, probe.echo(EchoRequest {})).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) | Err(_) => Err(format!("{role} does not serve")),
        };
        self.world.cluster.wait_until_ready(WAIT_TIMEOUT, serves).await
    }

    /// Waits until no transaction is in flight, then reads the resource usage of all processes.
    async fn counters(&mut self) -> Result<Counters, BoxError> {
        let mut counters = Counters {
            raft_entries: self.wait_until_idle().await?.last_log_index,
            written_bytes: written_bytes(self.world.folder()),
            processes: BTreeMap::new(),
        };
        let mut add = |name: String, usage: Usage, syncs| {
            let used = ResourceUsage {
                cpu_seconds: usage.cpu_seconds,
                syncs,
                resident_bytes: usage.resident_bytes,
            };
            counters.processes.insert(name, used);
        };
        add(LOAD.to_owned(), Usage::of(std::process::id())?, 0);
        for (&role, probe) in &mut self.probes {
            let Some(process) = self.world.cluster.id(role) else {
                continue;
            };
            let reply = probe.get_syncs(GetSyncsRequest {}).await;
            let reply = reply.map_err(|status| format!("{role} does not answer: {status}"))?;
            add(role.to_string(), Usage::of(process)?, reply.into_inner().syncs);
        }
        for (bank, database) in (0..).map(Role::Bank).zip(&self.world.databases) {
            let Some(process) = database.server.process else {
                continue;
            };
            // Only the load `forced-writes` counts those of a database server.
            add(format!("{bank}-server"), Usage::of_server(process)?, 0);
        }
        Ok(counters)
    }

    /// Waits until the audit passes. The banks may lag behind the decisions: one that was restarted has to
    /// recover first.
    async fn check_balances(&mut self) -> Result<(), BoxError> {
        self.audit.resolve_unknown(&self.payer).await?;
        self.wait_until_idle().await?;
        let World {
            cluster, databases, ..
        } = &mut *self.world;
        let balanced = async || {
            self.audit
                .compare(&self.payer, databases)
                .await
                .map_err(|error| error.to_string())
        };
        Ok(cluster.wait_until_ready(WAIT_TIMEOUT, balanced).await?)
    }
}

fn with_tls(certificate: PathBuf) -> Result<Arc<dyn Connector>, CredentialsError> {
    let credentials = Credentials::open(certificate)?;
    Ok(Arc::new(TlsConnector::new(credentials, PlainText::Refused)))
}

fn banks(world: &World, connector: &dyn Connector) -> Result<Vec<(ParticipantId, Channel)>, BoxError> {
    let bank = |(role, address): (Role, &str)| {
        let name: ParticipantId = role.to_string().parse()?;
        let channel = connector.participant_channel(&name, world.links.address_of(address))?;
        Ok((name, channel))
    };
    world.banks().map(bank).collect()
}
