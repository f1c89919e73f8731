//! The arguments of the `unanimo` command.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Parser, Subcommand};
use unanimo_coordinator::{ANY_NODE, CertCommand, ConfigCommand, DelegatedCommand, RecoveryCommand};
use unanimo_core::{Address, IdempotencyKey, TransactionId};
use unanimo_program::{VERSION_AND_COMMIT, duration};

const MAX_AGE: Duration = Duration::from_secs(30 * 24 * 3600);

/// Coordinator of distributed transactions, which commit at all services or at none.
#[derive(Parser)]
#[command(name = "unanimo", version = VERSION_AND_COMMIT)]
pub(crate) struct Arguments {
    /// The folder with the operator's certificate, for a cluster with TLS: ca.crt, tls.crt and tls.key.
    #[arg(long, global = true, value_name = "FOLDER")]
    pub(crate) certificates: Option<PathBuf>,
    /// The configuration file of a node, which maps the names in certificates to roles. Needed only if you
    /// use your own certificate authority.
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) roles: Option<PathBuf>,
    /// Call nodes on other machines without a certificate, and so without encryption or authentication.
    #[arg(long, global = true)]
    pub(crate) allow_plain_text: bool,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run a coordinator node until SIGTERM or Ctrl-C. SIGHUP reloads its configuration.
    Serve {
        /// The node's configuration file; coordinator/config/node1.toml is a sample.
        #[arg(long)]
        config: PathBuf,
    },
    /// Run a cluster of one node on this machine, for development, until Ctrl-C. It keeps its data.
    Dev {
        /// Where it listens, as host:port on loopback.
        #[arg(long, default_value = ANY_NODE, value_name = "ADDRESS")]
        listen: Address,
        /// Its data folder. By default unanimo/dev in $XDG_DATA_HOME, or in ~/.local/share.
        #[arg(long, value_name = "FOLDER")]
        data: Option<PathBuf>,
        /// Also run an agent for this database, as the participant NAME. May be repeated.
        #[arg(long, value_name = "NAME=URL")]
        database: Vec<String>,
    },
    /// Check the configuration of a node, or show each of its settings.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Make certificates for a cluster and its callers, or revoke one.
    Cert {
        #[command(subcommand)]
        command: Cert,
    },
    /// Show all nodes and participants of a cluster, and any problems. The exit code is 0 if there are no
    /// problems, 3 if there are, 4 if there is no leader, and 1 if no node answers.
    Status {
        /// Nodes of the cluster, as host:port. One of them has to answer.
        #[arg(default_value = ANY_NODE)]
        nodes: Vec<String>,
        /// Print a JSON object.
        #[arg(long)]
        json: bool,
        /// Show the status of this node only, given as host:port. The exit code is 0 if it answers.
        #[arg(long, conflicts_with_all = ["nodes", "json"])]
        node: Option<String>,
    },
    /// Show the cluster in a browser, live. Prints the address of the page, which is on this machine, and
    /// serves it until Ctrl-C.
    Page {
        /// Nodes of the cluster, as host:port. One of them has to answer.
        #[arg(default_value = ANY_NODE)]
        nodes: Vec<String>,
        /// The port on this machine. By default, any free port.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        port: u16,
    },
    /// List the transactions that have not ended, the oldest first. The exit code is 3 if the list may be
    /// incomplete: the limit was reached, the listing timed out, or there is no leader.
    Transactions(TransactionsArguments),
    /// Show a transaction's decision or what it waits for, and the remedy.
    Why {
        /// The transaction.
        #[arg(required_unless_present = "key")]
        id: Option<TransactionId>,
        /// Instead of an id: the latest transaction under this idempotency key, for each client that has used
        /// it.
        #[arg(long, conflicts_with = "id")]
        key: Option<IdempotencyKey>,
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// Print a JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Abort a transaction that waits for votes. If the leader already has all Yes votes, it commits instead.
    Abort {
        /// The transaction.
        id: TransactionId,
        /// The reason, which `unanimo audit` shows.
        #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
        reason: String,
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
    },
    /// Mark a decision as applied at a participant, after you have applied it to the participant's data by
    /// hand.
    ///
    /// Also ends the delivery of an abort to a participant that is gone.
    Settle {
        /// The transaction.
        id: TransactionId,
        /// The participant whose data you have changed, or that is gone.
        #[arg(long, value_name = "NAME")]
        participant: String,
        /// The reason, which `unanimo audit` shows.
        #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
        reason: String,
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
    },
    /// List the latest operator commands, including refused ones, oldest first.
    Audit {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// Print a JSON object for each command.
        #[arg(long)]
        json: bool,
    },
    /// Hand leadership to another voter.
    TransferLeader {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// The id of the next leader.
        #[arg(long)]
        to: u64,
    },
    /// Add a voter that has been started with `join = true`, or correct the address of a member.
    AddNode {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// The node's id. A new node needs an id that was never used.
        #[arg(long)]
        id: u64,
        /// Where the other nodes reach it, as host:port.
        #[arg(long)]
        address: String,
    },
    /// Remove a voter permanently.
    RemoveNode {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// The node's id, which must never be used again.
        #[arg(long)]
        id: u64,
    },
    #[command(flatten)]
    Recovery(RecoveryCommand),
    /// Show the progress of an upgrade, or finish it.
    Upgrade {
        #[command(subcommand)]
        command: Upgrade,
    },
    /// Change how long decisions and idempotency keys are remembered.
    SetRetention {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// The retention window, in seconds. Has to exceed the time for which callers retry a request.
        #[arg(long)]
        window_seconds: u64,
    },
    /// Let participants register with this cluster after their former cluster has lost all its data.
    ///
    /// Stop the lost cluster first. It may have committed any transaction that began before this command, so
    /// a missing vote does not abort such a transaction: it waits for its members, or for `unanimo resolve`.
    /// Each run of the command moves that cutoff to the present. It is safe to repeat the command, and you
    /// must repeat it if the lost cluster has run since.
    AcceptParticipants {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// The identity of the lost cluster, as shown in its participants' errors.
        #[arg(long)]
        identity: String,
    },
    /// Let a waiting generation of a participant replace the registered one, although that still runs.
    ///
    /// The registered processes then stop as an old copy. The admission lapses if the leader changes before
    /// the participant's next attempt.
    AdmitGeneration {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// The participant's name.
        #[arg(long)]
        name: String,
        /// The waiting generation, as the participant's log names it, such as g2.5f3a9c01.
        #[arg(long)]
        generation: String,
    },
    /// Forget a participant that was removed permanently.
    RemoveParticipant {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
        /// The participant's name.
        #[arg(long)]
        name: String,
        /// Confirm that the participant's data is lost and that you have settled its decisions by hand. No
        /// decision then waits for it, and its name can never be used again.
        #[arg(long, requires = "reason")]
        settled: bool,
        /// The reason, which `unanimo audit` shows.
        #[arg(long, value_name = "TEXT", requires = "settled", value_parser = NonEmptyStringValueParser::new())]
        reason: Option<String>,
    },
    /// Write a snapshot of the decision table now.
    Snapshot {
        /// The node, as host:port.
        #[arg(long)]
        node: String,
    },
    #[command(flatten)]
    Delegated(DelegatedCommand),
}

#[derive(Subcommand)]
pub(crate) enum Cert {
    #[command(flatten)]
    Make(CertCommand),
    /// Revoke a leaked certificate on all nodes, and close its connections.
    Revoke {
        /// The certificate's folder, or its serial number in hexadecimal.
        certificate: String,
        /// Undo the revocation: all nodes accept the certificate again.
        #[arg(long)]
        undo: bool,
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
    },
}

#[derive(Subcommand)]
pub(crate) enum Upgrade {
    /// Show the versions of nodes and participants, and what prevents raising the cluster's level.
    Status {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
    },
    /// Finish the upgrade: enables features that earlier versions lack. No node can be downgraded afterwards.
    Finish {
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
    },
}

#[derive(Args)]
pub(crate) struct TransactionsArguments {
    /// Any node, as host:port.
    #[arg(long, default_value = ANY_NODE)]
    pub(crate) node: String,
    /// Only those that have waited for two seconds or longer.
    #[arg(long, conflicts_with = "older_than")]
    pub(crate) stuck: bool,
    /// Only those that this participant has not finished.
    #[arg(long, value_name = "NAME", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub(crate) participant: Option<String>,
    /// Only those that have waited this long.
    #[arg(long, value_name = "TIME", value_parser = duration(Duration::ZERO..=MAX_AGE))]
    pub(crate) older_than: Option<Duration>,
    /// List all decided transactions that are not forgotten, including ended ones. With --participant, only
    /// those that have this participant as a member.
    #[arg(long, conflicts_with_all = ["stuck", "older_than"])]
    pub(crate) decided: bool,
    /// Only those that were decided within this time, such as 36h.
    // clap waives `requires` if the required option conflicts with one that is present.
    #[arg(long, requires = "decided", conflicts_with_all = ["stuck", "older_than"])]
    #[arg(value_name = "TIME", value_parser = duration(Duration::ZERO..=MAX_AGE))]
    pub(crate) since: Option<Duration>,
    /// Maximum number of transactions.
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub(crate) limit: usize,
    /// Print a JSON object for each transaction.
    #[arg(long)]
    pub(crate) json: bool,
}
