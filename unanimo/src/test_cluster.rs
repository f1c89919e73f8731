//! A real cluster inside a test.

use std::ops::Deref;
use std::path::Path;

use tempfile::TempDir;
use unanimo_coordinator::DevNode;

use crate::{BoxError, Cluster};

/// The node of `unanimo dev` inside a test, on a free port and in a temporary folder. It dereferences to its
/// [`Cluster`].
///
/// Each one is a new cluster, and shares nothing with the others of the process. A database belongs to the
/// first cluster that it meets, so give each test a new database, too. The node has threads of its own, and
/// works with any tokio runtime. A drop stops it and deletes the folder, also after a panic.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), unanimo::BoxError> {
/// let cluster = unanimo::TestCluster::start().await?;
/// let client = cluster.client()?;
/// # Ok(()) }
/// ```
#[must_use = "the cluster stops when it is dropped"]
pub struct TestCluster {
    cluster: Cluster,
    /// Declared before the folder, so that it stops before its files are deleted.
    _node: DevNode,
    folder: TempDir,
}

impl TestCluster {
    /// Returns when the cluster takes transactions.
    ///
    /// # Errors
    ///
    /// The system has no room for the folder, no free port, or no thread.
    pub async fn start() -> Result<Self, BoxError> {
        let folder = TempDir::with_prefix("unanimo-test-")?;
        let node = DevNode::start(None, &folder.path().join(".cluster")).await?;
        Ok(Self {
            cluster: Cluster::new(DevNode::CLUSTER, [node.address().to_string()])?,
            _node: node,
            folder,
        })
    }

    /// A folder that is deleted with the cluster, for the data folders of participants:
    /// `options.with_folder(cluster.folder().join("ledger"))`.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }
}

impl Deref for TestCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}
