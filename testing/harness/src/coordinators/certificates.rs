//! The certificates of a cluster, made with the commands of `unanimo cert`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Parser;
use thiserror::Error;
use toml::Table;
use unanimo_coordinator::{CertCommand, CertError};

/// `unanimo cert`.
#[derive(Parser)]
struct Cert {
    #[command(subcommand)]
    command: CertCommand,
}

/// Making a certificate failed.
#[derive(Debug, Error)]
pub enum CertificatesError {
    /// A name is not a valid argument of `unanimo cert`.
    #[error("cannot make certificates: {0}")]
    Arguments(#[from] clap::Error),
    /// The command failed.
    #[error("cannot make certificates: {0}")]
    Command(#[from] CertError),
}

/// The folders with the certificates of a cluster, one for each process.
#[derive(Clone, Debug)]
pub struct Certificates {
    folder: PathBuf,
}

impl Certificates {
    /// Creates a CA in this folder, and certificates for the nodes from 1 to `nodes` and for an operator.
    pub fn make(folder: PathBuf, cluster: &str, nodes: u64) -> Result<Self, CertificatesError> {
        let nodes = nodes.to_string();
        cert(&["init", "--cluster", cluster, "--nodes", &nodes], &folder)?;
        Ok(Self { folder })
    }

    /// Certificates that `unanimo cert` has made in this folder.
    pub fn in_folder(folder: PathBuf) -> Self {
        Self { folder }
    }

    /// Makes the certificate of an additional node.
    pub fn add_node(&self, node: u64) -> Result<(), CertificatesError> {
        cert(&["node", &node.to_string()], &self.folder)
    }

    /// Makes the certificate of a participant.
    pub fn add_participant(&self, name: &str) -> Result<(), CertificatesError> {
        cert(&["participant", name], &self.folder)
    }

    /// Makes the certificate of a client.
    pub fn add_client(&self, name: &str) -> Result<(), CertificatesError> {
        cert(&["client", name], &self.folder)
    }

    /// The folder of a node.
    pub fn of_node(&self, node: u64) -> PathBuf {
        self.folder.join(format!("node-{node}"))
    }

    /// The folder of the participant or client with this name.
    pub fn of(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    /// The folder of the operator.
    pub fn of_operator(&self) -> PathBuf {
        self.folder.join("operator")
    }

    /// The path of the CA certificate.
    pub fn authority(&self) -> PathBuf {
        self.folder.join("authority/ca.crt")
    }

    /// The settings that make a node use its certificate, for [`NodeConfig`](crate::NodeConfig).
    pub fn settings(&self, node: u64) -> Table {
        let folder = self.of_node(node).display().to_string();
        Table::from_iter([("certificates".to_owned(), folder.into())])
    }
}

fn cert(arguments: &[&str], folder: &Path) -> Result<(), CertificatesError> {
    let arguments = ["cert"].iter().chain(arguments).map(OsString::from);
    let folder_option = [OsString::from("--folder"), folder.into()];
    Cert::try_parse_from(arguments.chain(folder_option))?
        .command
        .run()?;
    Ok(())
}
