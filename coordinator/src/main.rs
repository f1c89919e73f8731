//! The `unanimo` command: runs a coordinator node, checks its configuration, sends an operator's command to a
//! running one, or makes certificates. A separate program, `unanimo-messages`, executes the `messages`
//! commands.

mod command_line;
mod dev_command;

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use unanimo_coordinator::{
    BootstrapError, ClusterOperator, Config, DelegatedCommand, LocalPage, Operator, RunError, SpanExport,
    TransactionQuery, follow_revocations, run_from,
};
use unanimo_core::{Address, error_chain, printable};
use unanimo_program::{
    COMMIT, LOG_FILTER, LogFormat, LogLines, LogOutput, VERSION, log_to, parse_arguments, runtime,
    server_signals, until_terminated,
};
use unanimo_transport::{Connector, TcpConnector, descriptor_limit, raise_descriptor_limit};

use command_line::{Arguments, Cert, Command, TransactionsArguments, Upgrade};

/// Transactions make many small, short-lived allocations, which take half the time with this allocator.
#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The exit code of a node that runs from a copy of a member's data folder. `deploy/systemd` does not start
/// it again: while the member is down, the copy could take its place.
const COPY_EXIT_CODE: u8 = 78;

/// How long an exiting process waits for blocking tasks, which an unreachable network disk may block
/// indefinitely.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The certificate with which a command calls a node.
struct Identity {
    /// None for plain text.
    certificates: Option<PathBuf>,
    roles: Option<PathBuf>,
    allow_plain_text: bool,
}

impl Identity {
    /// Refuses `--certificates` for a command that calls no coordinator. `config` and `messages` also refuse
    /// `--roles`.
    fn check_accepted_by(&self, command: &Command) -> Result<(), &'static str> {
        let has_certificates = self.certificates.is_some();
        match command {
            Command::Dev { .. } if has_certificates || self.roles.is_some() || self.allow_plain_text => Err(
                "dev does not accept --certificates, --roles or --allow-plain-text: it runs in plain text on loopback. Use `unanimo serve` for anything else",
            ),
            Command::Serve { .. } if has_certificates => Err(
                "serve does not accept --certificates: set a node's certificate in its configuration file (key certificates)",
            ),
            Command::Serve { .. } | Command::Config { .. } if self.allow_plain_text => Err(
                "this command does not accept --allow-plain-text: set allow_plain_text = true in the node's configuration file",
            ),
            Command::Delegated(DelegatedCommand::Agent(_)) if has_certificates || self.roles.is_some() => {
                Err(
                    "agent does not accept --certificates or --roles: name the folder of its certificate in UNANIMO_CERTIFICATES",
                )
            }
            Command::Config { .. } | Command::Delegated(_) if has_certificates || self.roles.is_some() => {
                Err(
                    "this command does not accept --certificates or --roles, because it calls no coordinator: see its --help",
                )
            }
            Command::Cert {
                command: Cert::Make(_),
            } if has_certificates => Err(
                "this command does not accept --certificates, because it calls no coordinator: name the folder of the authority with --folder",
            ),
            _ => Ok(()),
        }
    }

    /// Logs that `--roles` has no effect. The commands that call this do not refuse it, because released
    /// versions accept it.
    fn warn_of_unused_roles(&self) {
        if let Some(file) = &self.roles {
            tracing::warn!(file = %file.display(), "--roles is ignored: a node reads its roles from its own configuration file");
        }
    }

    async fn operator(&self, node: &str) -> Result<Operator, Box<dyn std::error::Error>> {
        Ok(Operator::over(&*self.connector(&[node.to_owned()]).await?, node)?)
    }

    /// A client for the cluster that this node belongs to.
    async fn cluster(&self, node: String) -> Result<ClusterOperator, Box<dyn std::error::Error>> {
        self.cluster_of(vec![node]).await
    }

    /// A client for the cluster that these nodes belong to.
    async fn cluster_of(&self, nodes: Vec<String>) -> Result<ClusterOperator, Box<dyn std::error::Error>> {
        Ok(ClusterOperator::new(self.connector(&nodes).await?, nodes))
    }

    /// The leader of the cluster that this node belongs to.
    async fn leader(&self, node: String) -> Result<Operator, Box<dyn std::error::Error>> {
        Ok(self.cluster(node).await?.leader().await?)
    }

    /// A connector for calls to the cluster of these nodes.
    async fn connector(&self, nodes: &[String]) -> Result<Arc<dyn Connector>, Box<dyn std::error::Error>> {
        // Later errors quote the nodes as they are given.
        for node in nodes {
            node.parse::<Address>()?;
        }
        let Some(folder) = &self.certificates else {
            return match self.roles {
                None => Ok(Arc::new(TcpConnector::allow_plain_text(self.allow_plain_text))),
                Some(_) => Err("--roles requires --certificates: name the certificate's folder".into()),
            };
        };
        let roles = self.roles.as_deref().map(Config::load_roles).transpose()?;
        let connector = Operator::connector(folder, roles)?;
        follow_revocations(&connector, nodes).await;
        Ok(connector)
    }
}

fn main() -> ExitCode {
    let log = LogOutput::open();
    if let Err(error) = unanimo_coordinator::mutants::plant_selected() {
        log.end_with(format_args!("unanimo: {error}"));
        return ExitCode::FAILURE;
    }
    let Arguments {
        certificates,
        roles,
        allow_plain_text,
        command,
    } = parse_arguments();
    let identity = Identity {
        certificates,
        roles,
        allow_plain_text,
    };
    let result = runtime()
        .map_err(|error| format!("cannot start the worker threads: {error}").into())
        .and_then(|runtime| {
            let result = runtime.block_on(execute(command, identity, log.lines()));
            runtime.shutdown_timeout(EXIT_TIMEOUT);
            result
        });
    match result {
        Ok(code) => code,
        Err(error) => {
            log.end_with(format_args!("unanimo: {}", printable(&error_chain(&*error))));
            match error.downcast_ref::<RunError>() {
                Some(RunError::Bootstrap(BootstrapError::Copy { .. })) => ExitCode::from(COPY_EXIT_CODE),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

async fn execute(
    command: Command,
    identity: Identity,
    log: LogLines,
) -> Result<ExitCode, Box<dyn std::error::Error>> {
    match command {
        // The configuration file has the format of its log.
        Command::Serve { .. } => {}
        Command::Dev { .. } => log_to(log.clone(), LogFormat::Text, dev_command::LOG_FILTER),
        _ => log_to(log.clone(), LogFormat::Text, LOG_FILTER),
    }
    identity.check_accepted_by(&command)?;
    match command {
        Command::Serve { config } => serve(config, &identity, log).await?,
        Command::Dev {
            listen,
            data,
            database,
        } => dev_command::run(&listen, data, &database).await?,
        Command::Config { command } => print(&command.run()?)?,
        Command::Cert {
            command: Cert::Make(command),
        } => {
            identity.warn_of_unused_roles();
            print(&command.run()?)?;
        }
        Command::Cert {
            command:
                Cert::Revoke {
                    certificate,
                    undo,
                    node,
                },
        } => {
            let cluster = identity.cluster(node).await?;
            print(&cluster.revoke_certificate(&certificate, undo).await?)?;
        }
        Command::Status { node: Some(node), .. } => print(&identity.operator(&node).await?.status().await?)?,
        Command::Status { nodes, json, .. } => {
            let status = identity.cluster_of(nodes).await?.status().await?;
            print(&if json { status.json() } else { status.text() })?;
            return Ok(status.condition().exit_code().into());
        }
        Command::Page { nodes, port } => {
            let page = LocalPage::bind(identity.connector(&nodes).await?, nodes, port).await?;
            let ended = until_terminated()?;
            print(&format!("{} shows the cluster until Ctrl-C\n", page.url()))?;
            page.serve(ended).await;
        }
        Command::Transactions(arguments) => return list_transactions(&identity, arguments).await,
        Command::Why { id, key, node, json } => {
            let cluster = identity.cluster(node).await?;
            let explanations = match (id, key) {
                (Some(id), _) => vec![cluster.why(id).await?],
                (None, Some(key)) => cluster.why_key(&key).await?,
                (None, None) => unreachable!("the command line requires an id or a key"),
            };
            for explanation in explanations {
                print(&if json {
                    explanation.json()
                } else {
                    explanation.text()
                })?;
            }
        }
        Command::Abort { id, reason, node } => {
            print(&identity.cluster(node).await?.abort(id, reason).await?)?;
        }
        Command::Settle {
            id,
            participant,
            reason,
            node,
        } => print(
            &identity
                .cluster(node)
                .await?
                .settle(id, participant, reason)
                .await?,
        )?,
        Command::Audit { node, json } => print(&identity.operator(&node).await?.audit_trail(json).await?)?,
        Command::TransferLeader { node, to } => identity.leader(node).await?.transfer_leader(to).await?,
        Command::AddNode { node, id, address } => identity.leader(node).await?.add_node(id, address).await?,
        Command::RemoveNode { node, id } => identity.leader(node).await?.remove_node(id).await?,
        Command::Recovery(command) => {
            let connector = identity.connector(command.node().cloned().as_slice()).await?;
            print(&command.run(connector).await?)?;
        }
        Command::Upgrade {
            command: Upgrade::Status { node },
        } => print(&identity.cluster(node).await?.upgrade_status().await?)?,
        Command::Upgrade {
            command: Upgrade::Finish { node },
        } => print(&format!(
            "level {}\n",
            identity.leader(node).await?.finish_upgrade().await?
        ))?,
        Command::SetRetention { node, window_seconds } => {
            identity.leader(node).await?.set_retention(window_seconds).await?;
        }
        Command::AcceptParticipants { node, identity: lost } => {
            identity.leader(node).await?.accept_participants(lost).await?;
        }
        Command::AdmitGeneration {
            node,
            name,
            generation,
        } => {
            identity
                .leader(node)
                .await?
                .admit_generation(name, generation)
                .await?;
        }
        Command::RemoveParticipant {
            node,
            name,
            settled,
            reason,
        } => {
            let leader = identity.leader(node).await?;
            match reason.filter(|_| settled) {
                Some(reason) => leader.remove_lost_participant(name, reason).await?,
                None => leader.remove_participant(name).await?,
            }
        }
        Command::Snapshot { node } => identity.operator(&node).await?.snapshot().await?,
        Command::Delegated(command) => return Err(command.run(identity.allow_plain_text).into()),
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs a node until it is terminated.
async fn serve(file: PathBuf, identity: &Identity, log: LogLines) -> Result<(), Box<dyn std::error::Error>> {
    let (terminated, reload) = server_signals()?;
    let config = Config::load(&file)?;
    log_to(log, config.log_format, LOG_FILTER);
    // Called again to log its warning, because the first call ran before the log subscriber was installed.
    unanimo_coordinator::mutants::plant_selected()?;
    tracing::info!(version = VERSION, commit = COMMIT, config = %file.display(), "unanimo starts");
    identity.warn_of_unused_roles();
    let _spans = SpanExport::start();
    if let Err(error) = raise_descriptor_limit() {
        tracing::warn!(%error, limit = descriptor_limit(), "cannot raise the limit of file descriptors");
    }
    run_from(file, reload, config, terminated).await?;
    Ok(())
}

async fn list_transactions(
    identity: &Identity,
    arguments: TransactionsArguments,
) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let TransactionsArguments {
        node,
        stuck,
        participant,
        older_than,
        decided,
        since,
        limit,
        json,
    } = arguments;
    let cluster = identity.cluster(node).await?;
    let list = if decided {
        cluster.decided_transactions(participant, since, limit).await?
    } else {
        let query = TransactionQuery {
            participant,
            older_than: match stuck {
                true => TransactionQuery::STUCK,
                false => older_than.unwrap_or_default(),
            },
            limit,
        };
        cluster.transactions(&query).await?
    };
    print(&if json { list.json() } else { list.text() })?;
    Ok(list.exit_code().into())
}

/// Prints a result with escapes for control characters, so that text from services cannot control the
/// terminal. Ignores a broken pipe, because a reader such as `head` may exit early.
fn print(text: &str) -> io::Result<()> {
    let mut output = io::stdout().lock();
    match output
        .write_all(printable(text).as_bytes())
        .and_then(|()| output.flush())
    {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        printed => printed,
    }
}
