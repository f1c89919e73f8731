//! Calls to participants at their registered addresses, and the checks of their replies.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tonic::{Code, Status};
use unanimo_core::coordinator::{OtherGeneration, other_generation};
use unanimo_core::table::{Addresses, Settings, Witness};
use unanimo_core::{
    Cause, ClusterId, Decision, Members, ParticipantId, TransactionId, TransactionInput, Vote,
};
use unanimo_proto::identity::{Caller, IdentityHeader};
use unanimo_proto::{
    ErrorReason, MalformedMessage, ParticipantAnswer, ParticipantCall, ParticipantMessage, ParticipantReply,
    PrepareVote,
};
use unanimo_trace::Span;
use unanimo_transport::{Connector, is_misdirected};

use super::activity::ActivityRegistry;
use super::address_state::Usability;
use super::connection::ParticipantConnection;
use super::delivery_window::DeliveryWindows;
use super::failover::{self, Affinities};
use super::health::{FaultyReply, HealthRegistry, HealthReport, ParticipantHealth};
use super::messages::MemberCall;
use crate::driver::transaction_usage::TransactionUsage;
use crate::metrics::{self, IgnoredReply, Reply};
use crate::raft::Replica;

/// The connections to each participant, one for each of its addresses that was called.
type Connections = BTreeMap<ParticipantId, Vec<Arc<ParticipantConnection>>>;

pub(crate) struct Participants {
    pub(super) cluster: ClusterId,
    replica: Replica,
    connector: Arc<dyn Connector>,
    /// Connections reconnect after errors. A connection is replaced when a call times out, another service
    /// answers, or the participant registers another address.
    connections: Mutex<Connections>,
    affinities: Affinities,
    health: HealthRegistry,
    pub(crate) activity: ActivityRegistry,
    pub(crate) windows: DeliveryWindows,
    /// Shows whether the load exceeds `limits.completing`. If so, failed deliveries are left to the sweep,
    /// which redelivers from the table.
    pub(super) transaction_usage: Arc<TransactionUsage>,
    /// Sent with each call.
    identity: IdentityHeader,
}

impl Participants {
    pub(crate) fn new(
        cluster: ClusterId,
        replica: Replica,
        connector: Arc<dyn Connector>,
        transaction_usage: Arc<TransactionUsage>,
    ) -> Self {
        Self {
            cluster,
            replica,
            connector,
            connections: Mutex::default(),
            affinities: Affinities::default(),
            health: HealthRegistry::default(),
            activity: ActivityRegistry::default(),
            windows: DeliveryWindows::default(),
            transaction_usage,
            identity: IdentityHeader::of(Caller::Cluster),
        }
    }

    /// Sets the cluster identity that further calls carry.
    pub(crate) fn identify(&self, settings: Option<Settings>) {
        self.identity.set(settings.map(|settings| settings.identity));
    }

    /// None if no call to the participant has ended since this node became leader.
    pub(crate) fn health(&self, participant: &ParticipantId) -> Option<HealthReport> {
        self.health.report(participant)
    }

    pub(crate) fn health_record(&self, participant: &ParticipantId) -> Arc<ParticipantHealth> {
        self.health.of(participant)
    }

    /// Marks participants as healthy once their last missed vote has expired, if they have since acknowledged
    /// a decision. To be called every second.
    pub(crate) fn expire_missed_votes(&self) {
        self.health.expire_missed_votes();
    }

    /// Whether transactions wait for an overdue vote of one of these members.
    pub(crate) fn have_overdue_votes(&self, members: &Members) -> bool {
        self.health.have_overdue_votes(members)
    }

    /// Records that a transaction has waited this long for the votes of these members.
    pub(crate) fn record_missing_votes(
        &self,
        transaction: TransactionId,
        missing: &Members,
        waited: Duration,
    ) {
        for participant in missing {
            if let Ok(connection) = self.connection(participant, transaction) {
                connection
                    .health()
                    .record_missing_vote(connection.address(), waited);
            }
        }
    }

    /// Drops the connections and the health record of a participant that is removed from the cluster, so that
    /// it does not count as failing.
    pub(crate) fn remove(&self, participant: &ParticipantId) {
        self.connections().remove(participant);
        self.health.remove(participant);
        self.activity.remove(participant);
    }

    /// Starts new health records when this node becomes leader. Drops connections that late tasks of an
    /// earlier term have opened, because their health records are retired.
    pub(crate) fn take_over(&self) {
        self.health.begin();
        self.activity.begin();
        self.connections().clear();
    }

    /// Drops all connections and health records at the end of a leadership. Pending calls keep their
    /// connections.
    pub(crate) fn hand_over(&self) {
        self.connections().clear();
        self.health.clear();
        self.activity.clear();
    }

    /// Converts the answer to a call into an input of the transaction.
    ///
    /// # Errors
    ///
    /// The call failed, or its reply was rejected. The member may have carried out the call.
    pub(super) fn read_reply(
        &self,
        participant: &ParticipantId,
        transaction: TransactionId,
        connection: &Arc<ParticipantConnection>,
        call: &MemberCall,
        answer: Result<ParticipantAnswer, Status>,
    ) -> Result<TransactionInput, Status> {
        let input = self
            .check_sender(participant, connection, call.reply(), answer)
            .inspect(|reply| self.update_affinity(participant, transaction, reply))
            .and_then(|reply| self.input(participant.clone(), call, reply))
            .map_err(|error| match failover::is_out_of_service(&error) {
                true => self.fail_over(participant, connection, error),
                false => error,
            });
        match &input {
            Ok(_) => {
                let has_recovered = connection.state().note_success();
                connection.health().note_success(call.reply());
                if has_recovered {
                    tracing::info!(%participant, address = connection.address(), "participant address reachable again");
                }
            }
            // The participant does not count as failing, because it answers at another address.
            Err(error) if failover::can_fail_over(error) => {}
            Err(error) => connection
                .health()
                .note_failure(call.reply(), connection.address(), error),
        }
        match input? {
            TransactionInput::Voted {
                vote: Vote::No { reason },
                ..
            } if reason.cause() == Cause::NotUnderstood
                && self.has_other_process(participant, transaction, connection) =>
            {
                Err(failover::mark_for_failover(Status::unimplemented(reason.text())))
            }
            input => Ok(input),
        }
    }

    /// Whether another process may understand the operation that the process on this connection does not.
    fn has_other_process(
        &self,
        participant: &ParticipantId,
        transaction: TransactionId,
        connection: &ParticipantConnection,
    ) -> bool {
        let next = || self.connection(participant, transaction);
        let has_other = self
            .affinities
            .avoid(transaction, participant, connection.address())
            && next().is_ok_and(|next| next.address() != connection.address());
        if !has_other {
            self.affinities.remove(transaction, participant);
        }
        has_other
    }

    fn update_affinity(
        &self,
        participant: &ParticipantId,
        transaction: TransactionId,
        reply: &ParticipantReply,
    ) {
        match reply {
            ParticipantReply::Voted(PrepareVote {
                holder: Some(holder), ..
            }) => self.affinities.prefer(transaction, participant, holder.clone()),
            ParticipantReply::Voted(_) | ParticipantReply::Applied => {}
            ParticipantReply::Committed { .. } | ParticipantReply::Aborted => {
                self.affinities.remove(transaction, participant)
            }
        }
    }

    fn input(
        &self,
        participant: ParticipantId,
        call: &MemberCall,
        reply: ParticipantReply,
    ) -> Result<TransactionInput, Status> {
        match (call, reply) {
            (MemberCall::Prepare { .. }, ParticipantReply::Voted(voted)) => {
                let PrepareVote {
                    vote,
                    witness,
                    promise,
                    ..
                } = voted;
                self.check_generation(&participant, witness)?;
                Ok(TransactionInput::Voted {
                    participant,
                    vote,
                    witness,
                    promise,
                })
            }
            (
                MemberCall::Deliver {
                    decision: Decision::Commit,
                },
                ParticipantReply::Committed { reached: witness },
            ) => Ok(TransactionInput::Acknowledged { participant, witness }),
            (
                MemberCall::Deliver {
                    decision: Decision::Abort(_),
                },
                ParticipantReply::Aborted,
            ) => Ok(TransactionInput::Acknowledged {
                participant,
                witness: None,
            }),
            (MemberCall::Prepare { .. } | MemberCall::Deliver { .. }, _) => {
                Err(FaultyReply::OtherCall.into())
            }
        }
    }

    /// Accepts only promises of the registered generation (R11). The participant may have lost a promise of
    /// an earlier generation, and a promise of an unregistered generation may come from an old copy of its
    /// data. After an error the vote is requested again.
    fn check_generation(&self, participant: &ParticipantId, witness: Option<Witness>) -> Result<(), Status> {
        let other = other_generation(&self.replica, participant, witness).map_err(storage_failed)?;
        let Some(OtherGeneration { voted, registered }) = other else {
            return Ok(());
        };
        metrics::count_ignored_replies(Reply::Vote, IgnoredReply::OtherGeneration, 1);
        Err(FaultyReply::OtherGeneration { voted, registered }.into())
    }

    /// Adds the cluster's name and the trace context of the call.
    pub(super) fn wrap_message(&self, message: ParticipantMessage, span: &Span) -> ParticipantCall {
        ParticipantCall {
            cluster: self.cluster.clone(),
            message,
            trace: span.context(),
        }
    }

    /// Rejects an answer unless it is from the called participant and for this cluster.
    fn check_sender(
        &self,
        participant: &ParticipantId,
        connection: &Arc<ParticipantConnection>,
        reply: Reply,
        answer: Result<ParticipantAnswer, Status>,
    ) -> Result<ParticipantReply, Status> {
        let answer = answer.inspect_err(|error| {
            if error.code() == Code::DeadlineExceeded {
                self.replace(participant, connection);
            }
            if let Some(why) = malformed_reply_reason(error) {
                metrics::count_ignored_replies(reply, why, 1);
            }
        })?;
        if (&answer.cluster, &answer.participant) == (&self.cluster, participant) {
            return Ok(answer.reply);
        }
        self.replace_misdirected(participant, connection);
        metrics::count_ignored_replies(reply, IgnoredReply::WrongSender, 1);
        Err(FaultyReply::WrongSender {
            cluster: answer.cluster,
            participant: answer.participant,
            asked: participant.clone(),
            ours: self.cluster.clone(),
        }
        .into())
    }

    /// The watermark in this node's table: transactions below it are closed. None if the table has none yet.
    pub(crate) fn watermark(&self) -> Option<TransactionId> {
        self.replica.horizon().unwrap_or_default().known_watermark()
    }

    /// The address is looked up for every call, because the participant may have moved.
    pub(super) fn connection(
        &self,
        participant: &ParticipantId,
        transaction: TransactionId,
    ) -> Result<Arc<ParticipantConnection>, Status> {
        let registration = self.replica.registration(participant).map_err(storage_failed)?;
        let mut connections = self.connections();
        let known = connections.get(participant).map_or(&[][..], Vec::as_slice);
        let affinity = || self.affinities.get(transaction, participant);
        let address = registration
            .as_deref()
            .and_then(|registration| failover::choose(&registration.addresses, transaction, affinity, known))
            .ok_or_else(|| Status::unavailable(format!("participant {participant} is not registered")))?;
        self.connection_at(&mut connections, participant, address)
    }

    /// A connection to each registered address.
    pub(super) fn connections_to(&self, participant: &ParticipantId) -> Vec<Arc<ParticipantConnection>> {
        let Ok(Some(registration)) = self.replica.registration(participant) else {
            return Vec::new();
        };
        let mut connections = self.connections();
        let connect = |address| self.connection_at(&mut connections, participant, address).ok();
        registration.addresses.iter().filter_map(connect).collect()
    }

    fn connection_at(
        &self,
        connections: &mut Connections,
        participant: &ParticipantId,
        address: &str,
    ) -> Result<Arc<ParticipantConnection>, Status> {
        let known = connections.get(participant).into_iter().flatten();
        let mut same = known.filter(|connection| connection.address() == address);
        let renewals = self.connector.renewals();
        if let Some(connection) = same.find(|connection| !connection.is_outdated(renewals)) {
            return Ok(Arc::clone(connection));
        }
        let connection = self.connect(participant, address)?;
        let known = connections.entry(participant.clone()).or_default();
        known.retain(|other| other.address() != address);
        known.push(Arc::clone(&connection));
        Ok(connection)
    }

    /// A new connection, which the caller keeps for itself or adds to the shared ones.
    pub(super) fn connect(
        &self,
        participant: &ParticipantId,
        address: &str,
    ) -> Result<Arc<ParticipantConnection>, Status> {
        self.open(participant, address, false)
    }

    fn open(
        &self,
        participant: &ParticipantId,
        address: &str,
        has_failed: bool,
    ) -> Result<Arc<ParticipantConnection>, Status> {
        let health = self.health.of(participant);
        let renewals = self.connector.renewals();
        let channel = self
            .connector
            .participant_channel(participant, address)
            .map_err(|bad| {
                let error = Status::unavailable(bad.to_string());
                health.note_failure(Reply::Vote, address, &error);
                error
            })?;
        let (address, identity) = (address.to_owned(), self.identity.clone());
        Ok(Arc::new(ParticipantConnection::new(
            participant,
            address,
            (channel, renewals),
            identity,
            health,
            has_failed,
        )))
    }

    pub(super) fn is_lost(&self, participant: &ParticipantId) -> Result<bool, Status> {
        let known = self.replica.registration(participant).map_err(storage_failed)?;
        Ok(known.is_some_and(|known| known.is_lost()))
    }

    /// Drops the connections to addresses that are missing from the participant's registration. With a shared
    /// journal their pending calls fail over, because a process that has lost its database answers probes,
    /// but no calls.
    pub(crate) fn drop_stale_connections(&self, participant: &ParticipantId, addresses: &Addresses) {
        let mut connections = self.connections();
        let Some(known) = connections.get_mut(participant) else {
            return;
        };
        for stale in known.extract_if(.., |known| {
            addresses.iter().all(|address| address != known.address())
        }) {
            if let Addresses::Shared(_) = addresses {
                stale.state().mark_dead();
            }
        }
    }

    /// The addresses at which the participant fails while it answers at others.
    pub(crate) fn failing_addresses(&self, participant: &ParticipantId) -> Vec<String> {
        let connections = self.connections();
        let known = connections.get(participant).into_iter().flatten();
        let failing = known.filter(|connection| !connection.state().is_usable());
        failing
            .map(|connection| connection.address().to_owned())
            .collect()
    }

    /// Marks an address as failing, because its process could not serve a call. If the participant has
    /// another address that is not failing, the returned error [lets the caller retry
    /// there](failover::can_fail_over). A participant's only address is not marked, but gets a new
    /// connection if another service has answered.
    fn fail_over(
        &self,
        participant: &ParticipantId,
        connection: &Arc<ParticipantConnection>,
        error: Status,
    ) -> Status {
        let Ok(Some(registration)) = self.replica.registration(participant) else {
            return error;
        };
        let Addresses::Shared(addresses) = &registration.addresses else {
            if is_misdirected(&error) {
                self.replace_misdirected(participant, connection);
            }
            return error;
        };
        let mut connections = self.connections();
        let known = connections.entry(participant.clone()).or_default();
        // Another failed call may have replaced the connection.
        let current = known.iter_mut().find(|known| Arc::ptr_eq(known, connection));
        if let Some(current) = current.filter(|current| current.state().usability() != Usability::Failing) {
            let address = connection.address();
            if !current.state().is_on_probation() {
                failover::log_failure(participant, address, &error);
            }
            match self.open(participant, address, true) {
                Ok(probed) => *current = probed,
                Err(error) => return error,
            }
        }
        let fails = |address: &String| {
            let mut known = known.iter();
            known.any(|connection| connection.address() == address && !connection.state().is_usable())
        };
        match addresses.iter().all(fails) {
            true => error,
            false => failover::mark_for_failover(error),
        }
    }

    /// Replaces a connection that leads to another service, so that the host name is resolved again.
    pub(super) fn replace_misdirected(
        &self,
        participant: &ParticipantId,
        connection: &Arc<ParticipantConnection>,
    ) {
        if connection.age().allows_reconnect() {
            self.replace(participant, connection);
        }
    }

    /// Discards this connection, unless another call has already replaced it, so that the next call gets a
    /// new one. Pending calls keep their connection.
    fn replace(&self, participant: &ParticipantId, connection: &Arc<ParticipantConnection>) {
        if let Some(known) = self.connections().get_mut(participant) {
            known.retain(|known| !Arc::ptr_eq(known, connection));
        }
    }

    fn connections(&self) -> MutexGuard<'_, Connections> {
        self.connections.lock()
    }
}

fn storage_failed(error: impl std::fmt::Display) -> Status {
    unanimo_proto::refusal(ErrorReason::StorageFailed, error.to_string())
}

/// The reason to ignore a reply, if the error reports a malformed reply.
fn malformed_reply_reason(error: &Status) -> Option<IgnoredReply> {
    Some(match error.source()?.downcast_ref::<MalformedMessage>()? {
        MalformedMessage::OfAnother { .. } => IgnoredReply::WrongSender,
        _ => IgnoredReply::Malformed,
    })
}
