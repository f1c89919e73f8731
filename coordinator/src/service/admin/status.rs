//! The reply to `GetStatus`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use tonic::metadata::MetadataValue;
use tonic::{Response, Status};
use unanimo_core::ParticipantId;
use unanimo_core::table::{Addresses, Level, RegistryEntry};
use unanimo_program::{COMMIT, VERSION};
use unanimo_proto::MalformedMessage;
use unanimo_proto::v1::{self, get_status_reply, participant_status::Health};
use unanimo_transport::{Clock, Credentials};

use super::bad_state;
use crate::cluster::{LocalNode, PROCESS};
use crate::config::Config;
use crate::driver::{Driver, Failure, HealthReport};
use crate::process::DiskSpaceReader;
use crate::raft::{NodeStatus, Replica, Role};
use crate::service::GrpcResult;

/// Maximum participants in one reply. With the longest names, addresses and errors they take 3.4 MiB of the 4
/// MiB that a message may have.
const PARTICIPANTS_PAGE: usize = 1000;
/// Maximum bytes of addresses in one reply. Each address counts once, although for processes with a shared
/// journal it may appear in three fields. No single participant exceeds the limit.
const ADDRESSES_PAGE_BYTES: usize = 512 * 1024;

/// Reports the status of this node, its cluster and the participants.
pub(crate) struct StatusReporter {
    pub(super) local: LocalNode,
    replica: Replica,
    driver: Driver,
    /// See [`Bootstrap`](crate::cluster::Bootstrap).
    admitted: Arc<AtomicBool>,
    clock: Arc<dyn Clock>,
    /// The retention window in this node's configuration.
    configured_window: Duration,
    accepts_plain_text: bool,
    roles_fingerprint: [u8; 32],
    credentials: Option<Credentials>,
    disk: DiskSpaceReader,
}

impl StatusReporter {
    pub(crate) fn new(
        local: LocalNode,
        replica: Replica,
        driver: Driver,
        admitted: Arc<AtomicBool>,
        clock: Arc<dyn Clock>,
        config: &Config,
        (credentials, disk): (Option<Credentials>, DiskSpaceReader),
    ) -> Self {
        Self {
            local,
            replica,
            driver,
            admitted,
            clock,
            configured_window: config.retention.window(),
            accepts_plain_text: config.accepts_plain_text(),
            roles_fingerprint: config.roles.fingerprint(),
            credentials,
            disk,
        }
    }

    pub(super) fn report(&self, request: &v1::GetStatusRequest) -> GrpcResult<v1::GetStatusReply> {
        let (participants, more_participants) = self.participants(request)?;
        let status = self.replica.status();
        let load = self.driver.load();
        let horizon = self.driver.horizon()?;
        let settings = self.driver.settings();
        let room = self.disk.latest();
        let (leader, leader_address) = status
            .leader
            .map_or((0, String::new()), |leader| (leader.node.0, leader.address));
        let certificate = self.credentials.as_ref();
        let (recent_decisions, current_decisions) = self.driver.recent_decisions();
        let elections = self.driver.elections().into_iter();
        let elections = elections.map(|(leader, seen)| v1::Election {
            term: leader.term,
            leader: leader.node.0,
            seen_ms: millis(seen),
        });
        let mut reply = Response::new(v1::GetStatusReply {
            cluster: self.local.cluster.to_string(),
            node: self.local.id.0,
            formed: self.replica.is_formed(),
            role: role_to_wire(status.role).into(),
            epoch: status.term,
            leader,
            leader_address,
            hears_leader: self.replica.has_live_leader(),
            last_log_index: status.last_log.unwrap_or_default(),
            applied_index: status.applied.unwrap_or_default(),
            snapshot_index: status.snapshot.unwrap_or_default(),
            purged_index: status.purged.unwrap_or_default(),
            nodes: status.nodes.into_iter().map(node_to_wire).collect(),
            known_nodes: status.known_nodes.into_iter().map(|node| node.0).collect(),
            in_flight: load.in_flight as u64,
            completing: load.completing as u64,
            participants,
            more_participants,
            log_syncs: status.log_syncs,
            since_quorum_ms: status.since_quorum_ms.unwrap_or_default(),
            waiting_to_form: !self.replica.is_formed() && self.admitted.load(Ordering::Relaxed),
            ready: self.driver.is_ready(),
            wall_clock_unix_ms: self.clock.now().unix_ms(),
            cluster_time_unix_ms: horizon.time.unix_ms(),
            watermark: horizon.watermark.to_string(),
            version: VERSION.to_owned(),
            commit: COMMIT.to_owned(),
            level: settings.map_or(Level::FIRST, |settings| settings.level).0,
            highest_level: Level::HIGHEST.0,
            identity: settings.map_or(String::new(), |settings| settings.identity.to_string()),
            retention_window_ms: millis(self.driver.window()),
            configured_window_ms: millis(self.configured_window),
            accepts_plain_text: self.accepts_plain_text,
            roles_fingerprint: self.roles_fingerprint.to_vec().into(),
            certificate_expires_unix_ms: certificate.map_or(0, |known| unix_ms(known.expires())),
            certificate_renewal_due_unix_ms: certificate.map_or(0, |known| unix_ms(known.renewal_due())),
            disk_available_bytes: room.available,
            disk_bytes: room.size,
            disk_reserve_bytes: room.reserve,
            recent_decisions,
            current_decisions,
            elections: elections.collect(),
            observed_ms: self.driver.observed().map_or(0, millis),
        });
        let process = MetadataValue::from(self.local.process);
        reply.metadata_mut().insert(PROCESS, process);
        Ok(reply)
    }

    /// A page of participants, and whether there are more.
    fn participants(
        &self,
        request: &v1::GetStatusRequest,
    ) -> Result<(Vec<v1::ParticipantStatus>, bool), Status> {
        if request.omit_participants {
            return Ok((Vec::new(), false));
        }
        let after = match request.participants_after.as_str() {
            "" => None,
            name => Some(ParticipantId::new(name).map_err(MalformedMessage::from)?),
        };
        let page = self
            .replica
            .registrations(after.as_ref(), PARTICIPANTS_PAGE + 1)
            .map_err(bad_state)?;
        let (registered, mut participants) = (page.len(), Vec::new());
        let mut address_bytes = 0;
        for (name, known) in page.into_iter().take(PARTICIPANTS_PAGE) {
            let status = self.participant(&name, known);
            address_bytes += status.address.len();
            if address_bytes > ADDRESSES_PAGE_BYTES {
                break;
            }
            participants.push(status);
        }
        let more = participants.len() < registered;
        Ok((participants, more))
    }

    fn participant(&self, name: &ParticipantId, known: RegistryEntry) -> v1::ParticipantStatus {
        let health = self.driver.participant_health(name);
        let shared_addresses = match &known.addresses {
            Addresses::Shared(addresses) => addresses.iter().cloned().collect(),
            Addresses::None | Addresses::One(_) => Vec::new(),
        };
        v1::ParticipantStatus {
            participant: name.to_string(),
            address: known.addresses.to_string(),
            shared_addresses,
            failing_addresses: self.driver.failing_addresses(name),
            generation: known.witness.generation.0,
            position: known.witness.position.0,
            health: health_to_wire(health.as_ref()).into(),
            overdue_votes: health.as_ref().map_or(0, |health| health.overdue_votes as u64),
            since_ms: health.as_ref().map_or(0, |health| millis(health.since)),
            replied_ms: health.as_ref().and_then(|health| health.replied).map(millis),
            last_error: health.map(|health| health.last_error).unwrap_or_default(),
            version: self.driver.version_of(name).unwrap_or_default(),
            registered_ms: self.driver.registered(name).map(millis),
            outcomes: self.driver.participant_outcomes(name),
        }
    }
}

fn role_to_wire(role: Role) -> get_status_reply::Role {
    match role {
        Role::Leader => get_status_reply::Role::Leader,
        Role::Follower => get_status_reply::Role::Follower,
        Role::Candidate => get_status_reply::Role::Candidate,
        Role::Learner => get_status_reply::Role::Learner,
        Role::Stopped => get_status_reply::Role::Stopped,
    }
}

fn node_to_wire(known: NodeStatus) -> v1::NodeStatus {
    v1::NodeStatus {
        node: known.node.0,
        address: known.address,
        voter: known.voter,
        confirmed: known.matched.is_some(),
    }
}

fn health_to_wire(health: Option<&HealthReport>) -> Health {
    match health.map(|health| health.failure) {
        None => Health::Unspecified,
        Some(None) => Health::Answering,
        Some(Some(failure)) => failure_to_wire(failure),
    }
}

pub(super) fn failure_to_wire(failure: Failure) -> Health {
    match failure {
        Failure::Unavailable => Health::Unavailable,
        Failure::Errors => Health::Errors,
        Failure::FaultyReplies => Health::FaultyReplies,
        Failure::NoVote => Health::NoVote,
    }
}

pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn unix_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH);
    millis(since_epoch.unwrap_or_default())
}
