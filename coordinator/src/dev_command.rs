//! `unanimo dev`: runs a [`DevNode`] and its page, and prints how to use them.

use std::env;
use std::error::Error;
use std::future::pending;
use std::path::PathBuf;

use futures::future::select_all;
use tokio::process::{Child, Command};
use unanimo_coordinator::{ANY_NODE, DevNode, LocalPage};
use unanimo_core::{Address, ParticipantId, check_setting};
use unanimo_program::{SiblingProgram, until_terminated};
use unanimo_transport::TcpConnector;

use crate::print;

/// Only problems, so that the instructions stay on the screen. The two modules warn that other nodes know
/// an earlier address after a change of `--listen`; there are no others, and the node corrects it by itself.
pub(crate) const LOG_FILTER: &str = "warn,openraft=error,unanimo_coordinator::raft::replica=error,unanimo_coordinator::cluster::own_address=error";

/// Runs the cluster until it is terminated.
pub(crate) async fn run(
    listen: &Address,
    data: Option<PathBuf>,
    databases: &[String],
) -> Result<(), Box<dyn Error>> {
    let data = data.map_or_else(default_folder, Ok)?;
    let terminated = until_terminated()?;
    let node = DevNode::start(Some(listen), &data).await?;
    let page = LocalPage::bind(TcpConnector::shared(), vec![node.address().to_string()], 0).await?;
    print(&instructions(&node, &page.url()))?;
    let agents = databases
        .iter()
        .map(|database| start_agent(database, node.address()));
    let mut agents = agents.collect::<Result<Vec<_>, _>>()?;
    let failure = async {
        if agents.is_empty() {
            pending().await
        }
        select_all(agents.iter_mut().map(|agent| Box::pin(agent.wait())))
            .await
            .0
    };
    // The page has no state, so it may end at any point.
    tokio::select! {
        biased;
        ended = node.run_until(terminated) => Ok(ended?),
        status = failure => match status? {
            // Ctrl-C reaches the agents, too.
            status if status.success() => Ok(()),
            status => Err(format!("an agent has ended ({status})").into()),
        },
        () = page.serve(pending()) => unreachable!("the page has ended without a shutdown"),
    }
}

/// Starts the agent for `NAME=URL`. It ends when the result is dropped.
fn start_agent(database: &str, node: impl ToString) -> Result<Child, Box<dyn Error>> {
    let named = database
        .split_once('=')
        .filter(|(name, _)| name.parse::<ParticipantId>().is_ok());
    let (name, url) = named.ok_or("--database needs NAME=URL, with a name of a-z, 0-9, '-', '_' and '.', such as stock=postgres://localhost/stock")?;
    let mut command = Command::from(SiblingProgram::AGENT.command());
    command
        .args(["--participant", name])
        .env("UNANIMO_DATABASE", url)
        .env("UNANIMO_CLUSTER", DevNode::CLUSTER)
        .env("UNANIMO_COORDINATORS", node.to_string())
        .env_remove("UNANIMO_CERTIFICATES")
        .kill_on_drop(true);
    Ok(command
        .spawn()
        .map_err(|error| SiblingProgram::AGENT.explain(error))?)
}

/// A folder that does not depend on the working directory. A service's database belongs to its cluster, and
/// would refuse the new one that a start in another directory would make.
fn default_folder() -> Result<PathBuf, String> {
    let named = env::var_os("XDG_DATA_HOME").unwrap_or_default();
    check_setting(&named.to_string_lossy())
        .map_err(|error| format!("the environment variable XDG_DATA_HOME: {error}"))?;
    let in_home = env::home_dir().map(|home| home.join(".local/share"));
    let mut bases = [PathBuf::from(named)].into_iter().chain(in_home);
    let base = bases.find(|base| base.is_absolute());
    let base = base.ok_or("this user has no home folder: name a data folder with --data")?;
    Ok(base.join("unanimo/dev"))
}

fn instructions(node: &DevNode, page: &str) -> String {
    let (cluster, address, data) = (
        DevNode::CLUSTER,
        node.address().to_string(),
        node.data().display(),
    );
    let age = match node.is_new() {
        true => "a new cluster",
        false => "kept from the last run",
    };
    let variable = match address == ANY_NODE {
        true => String::new(),
        false => format!(" // with UNANIMO_COORDINATORS={address}"),
    };
    format!(
        r#"The cluster "{cluster}" is ready at {address}. Ctrl-C stops it.

  Page  {page}
  Data  {data} ({age})
  Rust  let client = unanimo::Cluster::from_env()?.client()?;{variable}
  curl  curl http://{address}/v1/transactions -H 'Idempotency-Key: first' -H 'Content-Type: application/json' \
            -d '{{"branches": {{"PARTICIPANT/OPERATION": {{}}}}}}'
"#
    )
}
