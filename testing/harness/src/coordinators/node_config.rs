//! The configuration file of a coordinator node.

use std::fmt::Display;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::{ProcessError, Processes, coordinator_arguments};

/// The configuration of a coordinator node. Omitted settings have their defaults.
#[derive(Clone, Debug)]
pub struct NodeConfig<'a> {
    /// The name of the cluster.
    pub cluster: &'a str,
    /// The id of the node.
    pub node: u64,
    /// The address on which the node listens, as `host:port`.
    pub listen: &'a str,
    /// The node's data folder.
    pub data: &'a Path,
    /// The ids and addresses of all nodes.
    pub peers: Vec<(u64, String)>,
    /// Additional TOML keys and sections.
    pub settings: Table,
}

impl NodeConfig<'_> {
    fn write(self, file: &Path) -> io::Result<()> {
        fs::write(file, self.into_toml()?.to_string())
    }

    fn into_toml(self) -> io::Result<Table> {
        let data = self.data.to_str().ok_or_else(|| {
            let error = format!("the data folder {} is not valid UTF-8", self.data.display());
            io::Error::new(io::ErrorKind::InvalidInput, error)
        })?;
        let peer = |(node, address): (u64, String)| {
            Value::Table(Table::from_iter([
                ("node".to_owned(), integer(node)),
                ("address".to_owned(), address.into()),
            ]))
        };
        let mut config = self.settings;
        config.extend([
            ("cluster".to_owned(), self.cluster.into()),
            ("node".to_owned(), integer(self.node)),
            ("listen".to_owned(), self.listen.into()),
            ("data".to_owned(), data.into()),
            (
                "peers".to_owned(),
                Value::Array(self.peers.into_iter().map(peer).collect()),
            ),
        ]);
        Ok(config)
    }
}

impl<R: Copy + Ord + Display> Processes<R> {
    /// Writes the configuration file of a coordinator node, and returns its path.
    pub fn write_config(&self, role: R, config: NodeConfig<'_>) -> Result<PathBuf, ProcessError> {
        let path = self.folder().join(format!("{role}.toml"));
        match config.write(&path) {
            Ok(()) => Ok(path),
            Err(source) => Err(ProcessError::Write { path, source }),
        }
    }

    /// Writes the configuration file of a coordinator node with default settings, and returns the node's
    /// arguments. `addresses` lists all nodes in order of their ids, starting with node 1.
    pub fn coordinator_arguments(
        &self,
        role: R,
        cluster: &str,
        node: u16,
        addresses: &[String],
    ) -> Result<Vec<String>, ProcessError> {
        let config = NodeConfig {
            cluster,
            node: node.into(),
            listen: &addresses[usize::from(node) - 1],
            data: &self.data(role),
            peers: (1..).zip(addresses.iter().cloned()).collect(),
            settings: Default::default(),
        };
        Ok(coordinator_arguments(&self.write_config(role, config)?))
    }
}

/// Converts a node's id, which is far below TOML's maximum integer.
fn integer(id: u64) -> Value {
    Value::Integer(i64::try_from(id).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use unanimo_coordinator::{Config, NodeId};

    use super::*;

    #[test]
    fn a_coordinator_reads_its_configuration() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("node.toml");
        let data = Path::new("/ann's \\ folder");
        let config = NodeConfig {
            cluster: "test",
            node: 2,
            listen: "127.0.0.1:7002",
            data,
            peers: (1..=3)
                .map(|node| (node, format!("127.0.0.1:700{node}")))
                .collect(),
            settings: toml::toml! {
                join = true
                [retention]
                window_seconds = 77
            },
        };
        config.write(&file).unwrap();
        let config = Config::load(&file).unwrap();
        assert_eq!((config.node, config.cluster.as_str()), (NodeId(2), "test"));
        assert_eq!(
            (config.listen.as_str(), config.data.as_path()),
            ("127.0.0.1:7002", data)
        );
        assert!(config.join);
        assert_eq!(config.retention.window_seconds, 77);
        let peers: Vec<_> = config
            .peers
            .into_iter()
            .map(|(node, address)| (node.0, address))
            .collect();
        assert_eq!(peers[2], (3, "127.0.0.1:7003".to_owned()));
    }
}
