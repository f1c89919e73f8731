//! `unanimo dev`: runs a [`DevNode`] and its page, and prints how to use them.

use std::env;
use std::error::Error;
use std::future::pending;
use std::path::PathBuf;

use unanimo_coordinator::{ANY_NODE, DevNode, LocalPage, until_terminated};
use unanimo_core::Address;
use unanimo_transport::TcpConnector;

use crate::print;

/// Only problems, so that the instructions stay on the screen. The two modules warn that other nodes know
/// an earlier address after a change of `--listen`; there are no others, and the node corrects it by itself.
pub(crate) const LOG_FILTER: &str = "warn,openraft=error,unanimo_coordinator::raft::replica=error,unanimo_coordinator::cluster::own_address=error";

/// Runs the cluster until it is terminated.
pub(crate) async fn run(listen: &Address, data: Option<PathBuf>) -> Result<(), Box<dyn Error>> {
    let data = data.or_else(default_folder);
    let data = data.ok_or("this user has no home folder: name a data folder with --data")?;
    let terminated = until_terminated()?;
    let node = DevNode::start(Some(listen), &data).await?;
    let page = LocalPage::bind(TcpConnector::shared(), vec![node.address().to_string()], 0).await?;
    print(&instructions(&node, &page.url()))?;
    // The page has no state, so it may end at any point.
    tokio::select! {
        ended = node.run_until(terminated) => Ok(ended?),
        () = page.serve(pending()) => unreachable!("the page has ended without a shutdown"),
    }
}

/// A folder that does not depend on the working directory. A service's database belongs to its cluster, and
/// would refuse the new one that a start in another directory would make.
fn default_folder() -> Option<PathBuf> {
    let named = env::var_os("XDG_DATA_HOME").map(PathBuf::from);
    let in_home = env::home_dir().map(|home| home.join(".local/share"));
    let base = named.into_iter().chain(in_home).find(|base| base.is_absolute());
    Some(base?.join("unanimo/dev"))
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
