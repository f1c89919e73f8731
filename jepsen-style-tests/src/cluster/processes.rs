//! Starts, signals and restarts the processes of a run. An exit that no fault excuses is a finding.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use tokio::sync::watch;
use tonic::transport::Channel;
use unanimo_client::{AnswerWhen, Client, ClientError, ClientOptions};
use unanimo_core::ClusterId;
use unanimo_harness::{Certificates, Processes, Program, StartOptions, coordinator_arguments};
use unanimo_transport::BadAddress;

use super::config::{Settings, coordinator_config, participant_arguments};
use super::database::start_databases;
use super::disk;
use super::{
    Addresses, CLUSTER, Caller, ClusterError, Connections, ConnectionsError, Database, Disk, Layout, Member,
    Topology,
};
use crate::network::Network;
use crate::random::Seed;
use crate::store::AgentTap;

/// The processes of a run. Dropping the cluster kills them, waits for their exit, unmounts their disks and
/// removes their network.
// Field order is drop order: the processes have to exit before their disks are unmounted and their network is
// removed.
pub struct Cluster {
    pub(super) layout: Layout,
    pub(super) processes: Processes<Member>,
    /// The tap of each agent that runs.
    pub(super) taps: BTreeMap<Member, AgentTap>,
    pub(super) addresses: Addresses,
    /// Publishes changes of the addresses.
    pub(super) changes: watch::Sender<Addresses>,
    /// Removed nodes.
    pub(super) former: Vec<Member>,
    /// When the cause of the latest fault was removed.
    healed: Option<std::time::Instant>,
    /// Processes whose exit a fault excuses. The excuse lasts for the rest of the run if the value is true,
    /// else until the next fault.
    excused_exits: BTreeMap<Member, bool>,
    pub(super) executable: PathBuf,
    pub(super) settings: Settings,
    /// None if the run uses plain text.
    pub(super) certificates: Option<Certificates>,
    connections: Connections,
    pub(super) databases: BTreeMap<Member, Database>,
    disks: BTreeMap<Member, Disk>,
    pub(super) topology: Topology,
}

impl Cluster {
    /// Starts all processes on the loopback interface, with their data in this folder. `executable` is this
    /// program.
    pub fn start(executable: &Path, folder: &Path, layout: Layout) -> Result<Self, ClusterError> {
        let (topology, addresses) =
            Topology::loopback(layout, Seed(0)).map_err(|source| ClusterError::Unusable {
                what: "the loopback interface".to_owned(),
                source,
            })?;
        Self::start_at(topology, addresses, executable, folder, layout)
    }

    /// Starts all processes on this network. With network namespaces, each also has its own disk if the
    /// machine supports it, and is only reachable from [`Topology::clients_runtime`].
    pub fn start_at(
        topology: Topology,
        addresses: Addresses,
        executable: &Path,
        folder: &Path,
        layout: Layout,
    ) -> Result<Self, ClusterError> {
        Self::start_with(
            topology,
            addresses,
            executable,
            folder,
            layout,
            Settings::default(),
        )
    }

    /// As [`start_at`](Self::start_at), with these settings.
    pub fn start_with(
        topology: Topology,
        addresses: Addresses,
        executable: &Path,
        folder: &Path,
        layout: Layout,
        settings: Settings,
    ) -> Result<Self, ClusterError> {
        let has_disks = topology.network().has_namespaces() && disk::unavailable().is_none();
        let disks = match has_disks {
            true => make_disks(folder, layout)?,
            false => BTreeMap::new(),
        };
        let databases = start_databases(&settings.databases, &topology, folder, has_disks)?;
        let (certificates, connections) = match settings.plain_text {
            true => (None, Connections::plain()),
            false => {
                let made = Certificates::make(folder.join("certificates"), CLUSTER, layout.coordinators);
                let made = made.map_err(ConnectionsError::from)?;
                let connections = Connections::certified(&made, layout)?;
                (Some(made), connections)
            }
        };
        let mut cluster = Self {
            layout,
            processes: Processes::new(folder),
            taps: BTreeMap::new(),
            changes: watch::Sender::new(addresses.clone()),
            addresses,
            former: Vec::new(),
            healed: None,
            excused_exits: BTreeMap::new(),
            executable: executable.to_owned(),
            settings,
            certificates,
            connections,
            databases,
            disks,
            topology,
        };
        cluster.add_companion_addresses();
        for member in cluster.members() {
            cluster.start_new(member, false)?;
        }
        Ok(cluster)
    }

    /// Starts a new process. A node joins the existing cluster if `join` is set, and otherwise forms one.
    pub(super) fn start_new(&mut self, member: Member, join: bool) -> Result<(), ClusterError> {
        self.set_program(member, join)?;
        self.start_process(member)
    }

    /// Creates a disk for a new process, if the others have disks of their own.
    pub(super) fn add_disk(&mut self, member: Member) -> Result<(), ClusterError> {
        if !self.disks.is_empty() {
            let disk = make_disk(self.processes.folder(), member)?;
            self.disks.insert(member, disk);
        }
        Ok(())
    }

    /// Sets the command of a process's next start, with the current addresses.
    pub(super) fn set_program(&mut self, member: Member, join: bool) -> Result<(), ClusterError> {
        if let Some(program) = self.sdk_program(member) {
            self.processes.set_program(member, program);
            return Ok(());
        }
        let (listen, data) = (self.listen_address(member), self.data(member));
        let arguments = match member {
            Member::Coordinator(node) => {
                let certificate = self.certificates.as_ref().map(|made| made.settings(node));
                let settings = (&self.settings, certificate.unwrap_or_default());
                let config = coordinator_config(node, join, &listen, &data, &self.addresses, settings);
                coordinator_arguments(&self.processes.write_config(member, config)?)
            }
            Member::Participant(_) | Member::Second(_) | Member::Service(_) => {
                self.participant_arguments(member.host(), (&listen, self.addresses.of(member)), &data)
            }
        };
        let executable = self.executable.clone();
        let program = Program {
            executable,
            arguments,
        };
        self.processes.set_program(member, program);
        Ok(())
    }

    /// The address behind the advertised one. Only a host's first process may have a proxy.
    pub(super) fn listen_address(&self, member: Member) -> String {
        let advertised = self.addresses.of(member);
        match member == member.host() {
            true => self.topology.listen_address(advertised),
            false => advertised.to_owned(),
        }
    }

    /// The arguments of a process of a participant, with its listen address and its advertised one.
    fn participant_arguments(&self, member: Member, addresses: (&str, &str), data: &Path) -> Vec<String> {
        let certificates = self.certificates.as_ref();
        let certificate = certificates.map(|made| made.of(&member.to_string()));
        let database = self.databases.get(&member).map(Database::url);
        // Both processes of a participant append their replies to one file, which keeps their order.
        let reply_log = self.reply_log(member);
        let with = (certificate, database);
        let mut arguments = participant_arguments(member, addresses, data, &reply_log, &self.addresses, with);
        if self.has_shared_journal(member) {
            arguments.push("--without-folder".to_owned());
        }
        arguments.extend(
            self.settings
                .segment_mib
                .map(|mib| format!("--segment-mib={mib}")),
        );
        arguments
    }

    /// The number of nodes and participants.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The addresses of all processes.
    pub fn addresses(&self) -> &Addresses {
        &self.addresses
    }

    /// The connections of the rig.
    pub fn connections(&self) -> &Connections {
        &self.connections
    }

    /// A new connection to a process, in this role.
    pub fn channel(&self, caller: &Caller, member: Member) -> Result<Channel, BadAddress> {
        self.connections
            .channel(caller, member, self.addresses.of(member))
    }

    /// A client of the current nodes.
    pub fn client(&self, name: ClusterId) -> Result<Client, ClientError> {
        self.client_with(name, AnswerWhen::Applied)
    }

    /// As [`client`](Self::client), with a choice of when a commit is answered.
    pub fn client_with(&self, name: ClusterId, answer_when: AnswerWhen) -> Result<Client, ClientError> {
        let mut options = ClientOptions::new(name, self.addresses.coordinators());
        options.answer_when = answer_when;
        self.connections.client(options)
    }

    /// Subscribes to changes of the addresses.
    pub fn follow(&self) -> watch::Receiver<Addresses> {
        self.changes.subscribe()
    }

    /// The retention of finished transactions.
    pub fn retention(&self) -> Duration {
        self.settings.retention()
    }

    /// Removed nodes. Their processes have exited; their data and logs remain.
    pub fn former(&self) -> &[Member] {
        &self.former
    }

    /// The data folder of a process.
    pub fn data(&self, member: Member) -> PathBuf {
        self.processes.data(member)
    }

    /// The disk of a process, if it has its own.
    pub fn disk(&self, member: Member) -> Option<&Disk> {
        self.disks.get(&member)
    }

    /// Deletes the disk images, which would otherwise accumulate over runs. Their space is released when the
    /// cluster is dropped. Data in ordinary folders remains.
    pub fn discard_disks(&mut self) -> Result<(), ClusterError> {
        let of_databases = self.databases.values().filter_map(Database::disk);
        for disk in self.disks.values().chain(of_databases) {
            disk.discard().map_err(|source| ClusterError::Unusable {
                what: disk.image().display().to_string(),
                source,
            })?;
        }
        Ok(())
    }

    /// The network that connects the processes of the run.
    pub fn network(&self) -> &Network {
        self.topology.network()
    }

    /// The log file of a process.
    pub fn log(&self, member: Member) -> PathBuf {
        self.processes.log(member)
    }

    /// The file in which a participant records its replies, on a disk without faults.
    pub(crate) fn reply_log(&self, member: Member) -> PathBuf {
        self.log(member.host()).with_extension("said")
    }

    /// The process id, unless the process was killed and not restarted.
    pub fn process(&self, member: Member) -> Option<u32> {
        self.processes.id(member)
    }

    /// The process ids of all members and database servers.
    pub(crate) fn process_ids(&self) -> Vec<Option<u32>> {
        let members = self.members().into_iter().map(|member| self.process(member));
        members
            .chain(self.databases.values().map(Database::process))
            .collect()
    }

    /// Sends SIGKILL and waits for the exit.
    pub fn kill(&mut self, member: Member) -> Result<(), ClusterError> {
        self.processes.kill(member)?;
        self.taps.remove(&member);
        Ok(())
    }

    /// Sends SIGKILL to these processes and then waits for their exits. Fails if one had exited unexpectedly.
    pub fn kill_together(&mut self, members: &[Member]) -> Result<(), ClusterError> {
        self.processes.kill_together(members)?;
        self.taps.retain(|agent, _| !members.contains(agent));
        Ok(())
    }

    /// Records that the cause of a fault was just removed. Overwrites any earlier time.
    pub fn note_healed(&mut self) {
        self.healed = Some(std::time::Instant::now());
    }

    /// Takes the time recorded by [`note_healed`](Self::note_healed).
    pub fn take_healed(&mut self) -> Option<std::time::Instant> {
        self.healed.take()
    }

    /// Excuses one exit of this process until the next fault starts.
    pub fn excuse_exit(&mut self, member: Member) {
        self.excused_exits.entry(member).or_insert(false);
    }

    /// Excuses one exit of this process for the rest of the run, because it may read a damaged file long
    /// after the fault.
    pub fn excuse_exit_at_any_time(&mut self, member: Member) {
        self.excused_exits.insert(member, true);
    }

    /// Whether an exit of this process is excused. Uses up the excuse.
    pub fn take_excused_exit(&mut self, member: Member) -> bool {
        self.excused_exits.remove(&member).is_some()
    }

    /// Restarts the processes that exited since the last fault. Returns each exit, and whether a fault
    /// excuses it; an unexcused exit is a finding. Resets excuses that were limited to the last fault.
    pub fn restart_exited(&mut self) -> Result<Vec<(ClusterError, bool)>, ClusterError> {
        let mut found = Vec::new();
        for (member, status) in self.ended() {
            let excused = self.take_excused_exit(member);
            found.push((ClusterError::Ended { member, status }, excused));
            self.start_process(member)?;
        }
        for member in self.members() {
            // A fault that failed halfway may have left the process stopped.
            if self.process(member).is_none() {
                self.start_process(member)?;
            }
        }
        self.excused_exits.retain(|_, at_any_time| *at_any_time);
        Ok(found)
    }

    /// The exits that no fault excuses. Restarts nothing.
    pub fn unexcused_exits(&mut self) -> Vec<ClusterError> {
        let mut exits = self.ended();
        exits.retain(|(member, _)| !self.take_excused_exit(*member));
        let ended = |(member, status)| ClusterError::Ended { member, status };
        exits.into_iter().map(ended).collect()
    }

    /// Sends SIGTERM.
    pub fn terminate(&mut self, member: Member) -> Result<(), ClusterError> {
        Ok(self.processes.terminate(member)?)
    }

    /// Waits for the exit of a process that was terminated or is expected to fail. The process can then be
    /// restarted.
    pub async fn wait_for_exit(
        &mut self,
        member: Member,
        within: Duration,
    ) -> Result<ExitStatus, ClusterError> {
        Ok(self.processes.wait_for_exit(member, within).await?)
    }

    /// The exit status of a process that exited unexpectedly.
    pub fn exit_status(&mut self, member: Member) -> Result<Option<ExitStatus>, ClusterError> {
        Ok(self.processes.exit_status(member)?)
    }

    /// Restarts a process that was killed or has exited, with its data.
    pub fn start_process(&mut self, member: Member) -> Result<(), ClusterError> {
        self.start_with_options(member, &StartOptions::default())
    }

    /// Starts a process with options that apply to this start only.
    pub fn start_with_options(&mut self, member: Member, options: &StartOptions) -> Result<(), ClusterError> {
        let Self {
            topology, processes, ..
        } = self;
        let started = topology.at(member, || Ok(processes.start_with(member, options)));
        started.map_err(|source| ClusterError::Unusable {
            what: format!("the network of {member}"),
            source,
        })??;
        self.start_tap(member)
    }

    /// Sends SIGSTOP.
    pub fn pause(&mut self, member: Member) -> Result<(), ClusterError> {
        Ok(self.processes.pause(member)?)
    }

    /// Sends SIGCONT.
    pub fn resume(&mut self, member: Member) -> Result<(), ClusterError> {
        Ok(self.processes.resume(member)?)
    }

    /// All processes that exited unexpectedly.
    pub fn ended(&mut self) -> Vec<(Member, ExitStatus)> {
        self.processes.exited()
    }
}

fn make_disks(folder: &Path, layout: Layout) -> Result<BTreeMap<Member, Disk>, ClusterError> {
    let mut disks = BTreeMap::new();
    for member in layout.members() {
        disks.insert(member, make_disk(folder, member)?);
    }
    Ok(disks)
}

fn make_disk(folder: &Path, member: Member) -> Result<Disk, ClusterError> {
    Disk::create(folder, &member.to_string()).map_err(|source| ClusterError::Unusable {
        what: format!("a disk for {member}"),
        source,
    })
}
