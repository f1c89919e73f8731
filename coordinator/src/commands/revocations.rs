//! Makes the commands of an operator refuse revoked nodes.

use std::collections::BTreeSet;
use std::sync::Arc;

use tokio::time::sleep;
use unanimo_transport::Connector;
use unanimo_transport::revocations::{REFRESH_INTERVAL, learn};

/// Learns the revoked certificates before a command makes its first call, and keeps the list up to date until
/// the runtime ends.
///
/// An operator usually names one node, which may be the revoked one. So this also asks the nodes that the
/// given ones list.
pub async fn follow_revocations(connector: &Arc<dyn Connector>, given: &[String]) {
    if connector.credentials().is_none() {
        return;
    }
    let mut nodes = learn(&**connector, given).await;
    nodes.extend(given.iter().cloned());
    let connector = Arc::clone(connector);
    if nodes.len() > given.len() {
        ask_all(&*connector, &mut nodes).await;
    }
    tokio::spawn(async move {
        loop {
            sleep(REFRESH_INTERVAL).await;
            ask_all(&*connector, &mut nodes).await;
        }
    });
}

async fn ask_all(connector: &dyn Connector, nodes: &mut BTreeSet<String>) {
    let asked: Vec<String> = nodes.iter().cloned().collect();
    nodes.extend(learn(connector, &asked).await);
}
