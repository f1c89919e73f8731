//! The second processes of participants without a data folder. Each serves the same participant as the first
//! one, on the same host, with the journal in their common database. Process faults affect only the first
//! processes.

use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::time::timeout;
use tonic::transport::Channel;
use unanimo_harness::Program;
use unanimo_transport::BadAddress;

use super::layout::SecondProcess;
use super::queries::QUERY_TIMEOUT;
use super::{Caller, Cluster, ClusterError, Member};
use crate::wire;
use crate::wire::store_client::StoreClient;

/// Port offset of the second process. On the loopback interface, the proxy of the first process has reserved
/// this port.
const NEXT_PORT: u16 = 2;

impl Cluster {
    /// Whether a participant keeps its journal in its database, and has two processes.
    pub fn has_shared_journal(&self, member: Member) -> bool {
        self.settings.without_folders && self.databases.contains_key(&member)
    }

    /// The participants with a second process.
    fn with_second_process(&self) -> Vec<Member> {
        let members = self.with_databases().into_iter();
        members
            .filter(|member| self.has_shared_journal(*member))
            .collect()
    }

    /// Starts the second process of a participant, if it has one, with its current arguments. If that process
    /// is still running, kills it first.
    pub fn start_second(&mut self, member: Member) -> Result<(), ClusterError> {
        if !self.has_shared_journal(member) {
            return Ok(());
        }
        let second = SecondProcess(member);
        let address = second_address(self.addresses.of(member));
        let data = self.second_processes.data(second);
        let program = Program {
            executable: self.executable.clone(),
            arguments: self.participant_arguments(member, (&address, &address), &data),
        };
        self.second_processes.set_program(second, program);
        self.second_processes.kill(second)?;
        let Self {
            topology,
            second_processes,
            ..
        } = self;
        let started = topology.at(member, || Ok(second_processes.start(second)));
        Ok(started.map_err(|source| ClusterError::Unusable {
            what: format!("the network of {member}"),
            source,
        })??)
    }

    pub(super) fn start_second_processes(&mut self) -> Result<(), ClusterError> {
        let mut members = self.with_second_process().into_iter();
        members.try_for_each(|member| self.start_second(member))
    }

    /// Restarts the second processes that have ended. Each exit is an error, because process faults target
    /// only first processes.
    pub(super) fn restart_exited_second_processes(&mut self) -> Result<Vec<ClusterError>, ClusterError> {
        let mut found = Vec::new();
        for (SecondProcess(member), status) in self.second_processes.exited() {
            found.push(ClusterError::Ended { member, status });
            self.start_second(member)?;
        }
        Ok(found)
    }

    /// The exits of first and second processes that no fault excuses. Restarts nothing.
    pub fn unexcused_exits(&mut self) -> Vec<ClusterError> {
        let mut exits = self.ended();
        exits.retain(|(member, _)| !self.take_excused_exit(*member));
        let seconds = self.second_processes.exited().into_iter();
        exits.extend(seconds.map(|(SecondProcess(member), status)| (member, status)));
        let ended = |(member, status)| ClusterError::Ended { member, status };
        exits.into_iter().map(ended).collect()
    }

    /// Kills all second processes. Returns their logs, each with its participant.
    pub fn kill_second_processes(&mut self) -> Result<Vec<(Member, PathBuf)>, ClusterError> {
        let mut logs = Vec::new();
        for member in self.with_second_process() {
            self.second_processes.kill(SecondProcess(member))?;
            logs.push((member, self.second_processes.log(SecondProcess(member))));
        }
        Ok(logs)
    }

    /// New connections to all processes of a participant, in this role.
    pub fn channels(&self, caller: &Caller, member: Member) -> Result<Vec<Channel>, BadAddress> {
        let first = self.addresses.of(member);
        let second = self.has_shared_journal(member).then(|| second_address(first));
        let addresses = [Some(first.to_owned()), second].into_iter().flatten();
        let connect = |address: String| self.connections().channel(caller, member, &address);
        addresses.map(connect).collect()
    }

    /// Whether all processes of a participant are registered.
    pub(super) async fn is_registered(&self, participant: u64) -> bool {
        let member = Member::Participant(participant);
        let Ok(channels) = self.channels(&Caller::Operator, member) else {
            return false;
        };
        let asked = channels.into_iter().map(|channel| async move {
            let mut store = StoreClient::new(channel);
            let status = timeout(QUERY_TIMEOUT, store.get_status(wire::GetStatusRequest {})).await;
            matches!(status, Ok(Ok(status)) if status.get_ref().registered)
        });
        let answers = futures::future::join_all(asked).await;
        answers.into_iter().all(|is_registered| is_registered)
    }
}

/// The address of the second process: that of the first, with the port offset.
fn second_address(first: &str) -> String {
    match first.parse::<SocketAddr>() {
        Ok(mut address) => {
            address.set_port(address.port() + NEXT_PORT);
            address.to_string()
        }
        Err(error) => unreachable!("generated address {first:?} is invalid: {error}"),
    }
}
