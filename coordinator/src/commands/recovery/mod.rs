//! Backup, restore and disaster recovery of a cluster.

mod backup_file;
mod error;
mod folder_owner;
mod new_cluster;
mod report;

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand, ValueEnum};
use unanimo_core::{TransactionId, error_chain};
use unanimo_program::expanded_path;
use unanimo_program::until_terminated;
use unanimo_proto::Outcome;
use unanimo_proto::v1::{ResolveTransactionRequest, resolve_transaction_request};
use unanimo_transport::Connector;

use super::{ANY_NODE, ClusterOperator, Operator};
pub use error::BackupError;

/// The commands about backups and lost clusters.
#[derive(Clone, Debug, Subcommand)]
pub enum RecoveryCommand {
    /// Write a backup of a running cluster, or check one.
    Backup(BackupArguments),
    /// Make the data folder of the first node of a new cluster from a backup.
    Restore {
        /// The backup.
        file: PathBuf,
        /// The configuration file of the first node, with an id that the lost cluster never had.
        #[arg(long)]
        config: PathBuf,
    },
    /// Make the data folder of the first node of a new cluster from a surviving node's data, after the
    /// permanent loss of a majority.
    Recover {
        /// The configuration file of the surviving node, which must be stopped. Environment variables only
        /// set keys that the file lacks.
        #[arg(long, value_name = "FILE")]
        from: PathBuf,
        /// The configuration file of the first node, with an id that the lost cluster never had.
        #[arg(long)]
        config: PathBuf,
        /// Create the cluster although decisions may be missing. Without this flag the command only reports
        /// where the node's log ends.
        #[arg(long)]
        accept_loss: bool,
    },
    /// Resolve in-doubt transactions whose decision may have been lost with the cluster.
    Resolve {
        /// The decision to record, as known from other members or from the initiators.
        decision: OperatorDecision,
        /// The transaction ids, as shown in the leader's log output.
        #[arg(required = true)]
        transactions: Vec<TransactionId>,
        /// The reason, which `unanimo audit` shows.
        #[arg(long, value_name = "TEXT", value_parser = NonEmptyStringValueParser::new())]
        reason: String,
        /// Any node, as host:port.
        #[arg(long, default_value = ANY_NODE)]
        node: String,
    },
}

/// The arguments of `unanimo backup`.
#[derive(Args, Clone, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct BackupArguments {
    /// The file to write, or a folder for a file that is named after the cluster and the time.
    #[arg(value_name = "FOLDER|FILE", required = true, value_parser = expanded_path())]
    to: Option<PathBuf>,
    /// Any node, as host:port.
    #[arg(long, default_value = ANY_NODE)]
    node: String,
    #[command(subcommand)]
    task: Option<BackupTask>,
}

/// The subcommands of `unanimo backup`.
#[derive(Clone, Debug, Subcommand)]
enum BackupTask {
    /// Read a backup, check it, and summarize its contents.
    Verify {
        /// The backup.
        file: PathBuf,
    },
}

/// The decision of an operator.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum OperatorDecision {
    /// All members apply their changes.
    Commit,
    /// All members roll back.
    Abort,
}

impl RecoveryCommand {
    /// The node that the command calls, if it calls one.
    pub fn node(&self) -> Option<&String> {
        match self {
            Self::Backup(BackupArguments { node, task: None, .. }) | Self::Resolve { node, .. } => Some(node),
            Self::Backup(_) | Self::Restore { .. } | Self::Recover { .. } => None,
        }
    }

    /// Carries out the command, and returns its report. `connector` is for calls to a running cluster.
    ///
    /// # Errors
    ///
    /// The message names the remedy.
    pub async fn run(self, connector: Arc<dyn Connector>) -> Result<String, Box<dyn Error>> {
        match self {
            Self::Backup(arguments) => arguments.run(connector).await,
            Self::Restore { file, config } => Ok(new_cluster::restore(&file, &config).await?),
            Self::Recover {
                from,
                config,
                accept_loss,
            } => Ok(new_cluster::recover(&from, &config, accept_loss).await?),
            Self::Resolve {
                decision,
                transactions,
                reason,
                node,
            } => {
                let leader = ClusterOperator::new(connector, vec![node]).leader().await?;
                resolve(&leader, decision, &transactions, &reason).await
            }
        }
    }
}

impl BackupArguments {
    async fn run(self, connector: Arc<dyn Connector>) -> Result<String, Box<dyn Error>> {
        if let Some(BackupTask::Verify { file }) = self.task {
            let (_, contents) = backup_file::open(&file)?;
            return Ok(report::describe(&file, &contents));
        }
        let (Some(to), node) = (self.to, self.node) else {
            unreachable!("the argument parser requires a destination if there is no subcommand")
        };
        backup_file::check_target(&to)?;
        let cluster = ClusterOperator::new(connector, vec![node]);
        let ended = until_terminated()?;
        let taken = async {
            let pieces = cluster.leader().await?.backup().await?;
            let (file, contents) = backup_file::save(pieces, &to).await?;
            Ok::<_, Box<dyn Error>>(report::describe(&file, &contents))
        };
        // A signal cancels the backup, whose drop guard removes the unfinished file.
        tokio::select! {
            taken = taken => taken,
            () = ended => Err(BackupError::Interrupted("a signal ended the command".to_owned()).into()),
        }
    }
}

async fn resolve(
    leader: &Operator,
    decision: OperatorDecision,
    transactions: &[TransactionId],
    reason: &str,
) -> Result<String, Box<dyn Error>> {
    let (requested, commits) = match decision {
        OperatorDecision::Commit => (resolve_transaction_request::Decision::Commit, true),
        OperatorDecision::Abort => (resolve_transaction_request::Decision::Abort, false),
    };
    let (mut report, mut refused, mut decided) = (String::new(), Vec::new(), Vec::new());
    for transaction in transactions {
        let request = ResolveTransactionRequest {
            cluster: String::new(),
            transaction: transaction.to_string(),
            decision: requested.into(),
            reason: reason.to_owned(),
        };
        let decision = match resolve_one(leader, request).await {
            Ok(Outcome(decision)) => decision,
            Err(error) if decided.is_empty() => return Err(error),
            // Lists the transactions decided so far, because an error's "nothing was changed" covers only the
            // failed transaction.
            Err(error) => {
                let (decided, error) = (decided.join(", "), error_chain(&*error));
                return Err(format!("{decided}; the command stopped at {transaction}: {error}").into());
            }
        };
        let outcome = format!("{transaction} is {}", decision.outcome());
        decided.push(outcome.clone());
        match decision.is_commit() == commits {
            true => report.push_str(&format!("transaction {outcome}\n")),
            false => refused.push(outcome),
        }
    }
    if refused.is_empty() {
        return Ok(report);
    }
    let others = match report.is_empty() {
        true => "",
        false => ". The other transactions are decided as requested",
    };
    Err(format!("an earlier decision stands: {}{others}", refused.join(", ")).into())
}

async fn resolve_one(
    leader: &Operator,
    request: ResolveTransactionRequest,
) -> Result<Outcome, Box<dyn Error>> {
    let reply = leader.resolve_transaction(request).await?;
    Ok(Outcome::try_from(reply.outcome)?)
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::future::ready;

    use bytes::Bytes;
    use http_body_util::{BodyExt as _, Full};
    use prost::Message as _;
    use tokio::net::TcpListener;
    use tonic::body::Body;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;
    use unanimo_core::{Decision, Timestamp};
    use unanimo_proto::v1::ResolveTransactionReply;

    use super::*;

    fn id(number: u64) -> TransactionId {
        TransactionId::new(Timestamp::from_unix_ms(number), 1)
    }

    /// Commits transaction 1, and replies without an outcome for any other.
    async fn stub_leader(request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
        // A gRPC frame starts with a compression flag and four bytes of length.
        let frame = request.into_body().collect().await.unwrap().to_bytes();
        let request = ResolveTransactionRequest::decode(&frame[5..]).unwrap();
        let mut reply = ResolveTransactionReply::default();
        if request.transaction == id(1).to_string() {
            reply.outcome = Some(Outcome(Decision::Commit).into());
        }
        let mut frame = vec![0, 0, 0, 0, reply.encoded_len() as u8];
        frame.extend(reply.encode_to_vec());
        let mut trailers = http::HeaderMap::new();
        trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
        let body = Full::new(Bytes::from(frame)).with_trailers(ready(Some(Ok(trailers))));
        Ok(http::Response::new(Body::new(body)))
    }

    #[tokio::test]
    async fn the_resolved_transactions_are_listed_after_a_malformed_reply() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let leader = Operator::of(&listener.local_addr().unwrap().to_string()).unwrap();
        let incoming = TcpIncoming::from(listener);
        let server = Server::builder().serve_with_incoming(tower::service_fn(stub_leader), incoming);
        let ids = [id(1), id(2)];
        let error = tokio::select! {
            resolved = resolve(&leader, OperatorDecision::Commit, &ids, "test") => resolved.unwrap_err(),
            ended = server => panic!("the stub has stopped: {ended:?}"),
        };
        let [first, second] = ids;
        let malformed = Outcome::try_from(ResolveTransactionReply::default().outcome).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("{first} is committed; the command stopped at {second}: {malformed}")
        );
    }
}
