//! Participants as they are for services in other languages: two processes of the shipped `unanimo-agent`, and
//! a service that changes the cells through the Go SDK.
//!
//! The rig knows an agent only from outside: by its replies, its metrics and its log. The address that an
//! agent advertises is that of its [tap](AgentTap), which lives exactly as long as the agent's process.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::time::Duration;

use tokio::time::{Instant, sleep};
use unanimo_harness::Program;
use unanimo_proto::v1::AbortRequest;
use unanimo_proto::v1::participant_client::ParticipantClient;
use unanimo_transport::Credentials;

use super::companions::with_port_offset;
use super::connections::CLIENTS;
use super::queries::QUERY_TIMEOUT;
use super::{CLUSTER, Caller, Cluster, ClusterError, ConnectionsError, Member, Services};
use crate::store::AgentTap;
use crate::{log_time, wire};

/// Port offsets from an agent's advertised address.
const AGENT_PORT: u16 = 3;
const METRICS_PORT: u16 = 4;

/// Executes a program, and kills it when its standard input ends, as it does when the rig dies. The shell is
/// the leader of a process group of its own.
const WITH_PARENT: &str = r#"exec 3<&0; (read -r _ <&3; kill -KILL -$$) & exec "$@" 3<&-"#;
/// Makes an agent log the end of each branch, with the time of its clock.
const LOG_FILTER: &str = "RUST_LOG=warn,unanimo_participant=debug";
const POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Cluster {
    /// Whether the participants are agents with services.
    pub fn has_agents(&self) -> bool {
        self.settings.sdk.is_some()
    }

    /// The client of the services, in a run with agents.
    pub fn services(&self) -> Option<Services> {
        let http = self.settings.sdk.as_ref()?.http.clone();
        Some(Services::new(http, self.service_addresses().collect()))
    }

    /// The address of each participant's service.
    fn service_addresses(&self) -> impl Iterator<Item = (String, String)> {
        let services = (1..=self.layout.participants).map(Member::Service);
        services.map(|service| (service.host().to_string(), self.addresses.of(service).to_owned()))
    }

    /// The address at which a process itself listens. For an agent that is not the advertised one.
    pub fn own_address(&self, member: Member) -> String {
        let advertised = self.addresses.of(member);
        match self.is_agent(member) {
            true => with_port_offset(advertised, AGENT_PORT),
            false => advertised.to_owned(),
        }
    }

    pub(super) fn is_agent(&self, member: Member) -> bool {
        self.has_agents() && matches!(member, Member::Participant(_) | Member::Second(_))
    }

    /// The command of an agent or a service. None for other processes.
    pub(super) fn sdk_program(&self, member: Member) -> Option<Program> {
        let (sdk, database) = (self.settings.sdk.as_ref()?, self.databases.get(&member.host())?);
        let (name, advertised) = (member.host().to_string(), self.addresses.of(member));
        let holder = if self.is_agent(member) { &name } else { CLIENTS };
        let mut arguments = ["-c", WITH_PARENT, "sh", "env", LOG_FILTER]
            .map(str::to_owned)
            .to_vec();
        arguments.extend([
            format!("UNANIMO_CLUSTER={CLUSTER}"),
            format!("UNANIMO_COORDINATORS={}", self.addresses.coordinators().join(",")),
            match &self.certificates {
                Some(made) => format!("UNANIMO_CERTIFICATES={}", made.of(holder).display()),
                None => "UNANIMO_ALLOW_PLAIN_TEXT=true".to_owned(),
            },
        ]);
        if self.is_agent(member) {
            arguments.extend([
                sdk.agent.display().to_string(),
                format!("--participant={name}"),
                format!("--database={}", database.url()),
                format!("--listen={}", self.own_address(member)),
                format!("--advertise={advertised}"),
                format!("--metrics={}", with_port_offset(advertised, METRICS_PORT)),
            ]);
        } else {
            arguments.extend([sdk.service.display().to_string(), name, database.service_url()]);
            let addresses = self.service_addresses();
            arguments.extend(addresses.map(|(name, address)| format!("{name}={address}")));
        }
        let executable = "/bin/sh".into();
        Some(Program {
            executable,
            arguments,
        })
    }

    /// Replaces the tap of an agent that has just started. Does nothing for other processes.
    pub(super) fn start_tap(&mut self, member: Member) -> Result<(), ClusterError> {
        let Some(process) = self.process(member).filter(|_| self.is_agent(member)) else {
            return Ok(());
        };
        self.taps.remove(&member);
        let certificates = self.certificates.as_ref();
        let folder = certificates.map(|made| made.of(&member.host().to_string()));
        let credentials = folder.map(Credentials::open).transpose();
        let credentials = credentials.map_err(ConnectionsError::from)?;
        let (listen, replies) = (self.listen_address(member), self.reply_log(member));
        let (connections, agent) = (self.connections().clone(), self.own_address(member));
        let connect = move || connections.channel(&Caller::Node, member, &agent);
        let start = || AgentTap::start(&listen, credentials, &replies, process, connect);
        let tap = self.topology.at(member, start);
        let tap = tap.map_err(|source| ClusterError::Unusable {
            what: format!("{listen} for the tap of {member}"),
            source,
        })?;
        self.taps.insert(member, tap);
        Ok(())
    }

    /// The text at a path of this address, over a new connection.
    pub(super) async fn get(&self, address: &str, path: &str) -> Option<String> {
        let request = self
            .settings
            .sdk
            .as_ref()?
            .http
            .get(format!("http://{address}{path}"));
        let reply = request.timeout(QUERY_TIMEOUT).send().await.ok()?;
        reply.error_for_status().ok()?.text().await.ok()
    }

    /// The status of an agent, as far as its metrics have it.
    pub(super) async fn agent_status(&self, agent: Member) -> Option<wire::GetStatusReply> {
        let address = with_port_offset(self.addresses.of(agent), METRICS_PORT);
        let metrics = self.get(&address, "/metrics").await?;
        let metric = |name: &str| {
            let name = format!("unanimo_participant_{name}{{");
            let line = metrics.lines().find(|line| line.starts_with(&name))?;
            line.rsplit(' ').next()?.parse::<u64>().ok()
        };
        Some(wire::GetStatusReply {
            registered: metric("registered")? == 1,
            in_flight: metric("in_flight")?,
            in_doubt: metric("in_doubt")?,
            violations: metric("violations_total")?,
            ..wire::GetStatusReply::default()
        })
    }

    /// Reads an agent's wall clock. An agent reports that only in its log, so it gets the Abort of a
    /// transaction that does not exist, which it logs.
    pub(super) async fn agent_clock_unix_ms(&self, agent: Member) -> Option<u64> {
        let mut log = File::open(self.log(agent)).ok()?;
        log.seek(SeekFrom::End(0)).ok()?;
        let client = self.client(CLUSTER.parse().ok()?).ok()?;
        let transaction = client.new_transaction().to_string();
        let mut abort = tonic::Request::new(AbortRequest {
            cluster: CLUSTER.to_owned(),
            transaction: transaction.clone(),
            participant: agent.host().to_string(),
            ..AbortRequest::default()
        });
        abort.set_timeout(QUERY_TIMEOUT);
        let channel = self.channel(&Caller::Node, agent).ok()?;
        ParticipantClient::new(channel).abort(abort).await.ok()?;
        let (deadline, mut appended) = (Instant::now() + QUERY_TIMEOUT, Vec::new());
        while Instant::now() < deadline {
            log.read_to_end(&mut appended).ok()?;
            let text = String::from_utf8_lossy(&appended);
            if let Some(line) = text.lines().find(|line| line.contains(&transaction)) {
                return log_time::unix_ms(line);
            }
            sleep(POLL_INTERVAL).await;
        }
        None
    }
}
