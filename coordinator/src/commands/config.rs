//! `unanimo config`: validates a node's configuration, checks it against this machine, and shows the
//! effective settings.

use std::fs;
use std::io;
use std::iter;
use std::net::{IpAddr, SocketAddr, TcpListener, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use clap::Subcommand;
use nix::unistd::{AccessFlags, access};
use unanimo_core::Address;

use crate::config::data_folder::WRITABLE_ENTRIES;
use crate::config::{
    ConfigError, Draft, TlsConfig, credentials_of_node, describe_settings, settings_without_file,
};

/// The commands about the configuration of a node. All read the same environment variables as `unanimo
/// serve`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
    /// List all problems that would prevent a node from starting on this machine, or from reaching its peers.
    /// The node may be running.
    Check {
        /// The node's configuration file.
        file: PathBuf,
    },
    /// Show the value, the unit and the source of each setting. No setting is a secret.
    Show {
        /// The node's configuration file. If omitted, only the defaults and the environment variables are
        /// shown.
        file: Option<PathBuf>,
    },
}

impl ConfigCommand {
    /// Carries out the command, and returns its report.
    ///
    /// # Errors
    ///
    /// The configuration is not valid. The message lists all problems.
    pub fn run(self) -> Result<String, ConfigError> {
        match self {
            Self::Check { file } => {
                let mut draft = Draft::load(&file)?;
                check_machine(&mut draft);
                let replaced = draft.replaced();
                let config = draft.finish(&file)?;
                let (file, cluster, node) = (file.display(), &config.cluster, config.node.0);
                let mut report = format!("{file}: valid for node {node} of cluster {cluster}\n");
                report.push_str(&format!("data folder {}\n", config.absolute_data().display()));
                for value in replaced {
                    report.push_str(&format!("environment variable {value}\n"));
                }
                Ok(report)
            }
            Self::Show { file: None } => Ok(describe_settings(&settings_without_file()?)),
            Self::Show { file: Some(file) } => {
                let draft = Draft::load(&file)?;
                let settings = describe_settings(&draft.settings);
                draft.finish(&file).map(|_| settings)
            }
        }
    }
}

/// Finds problems that would otherwise appear only when the node starts. Changes nothing.
fn check_machine(draft: &mut Draft) {
    if let Some(problem) = draft.data.as_deref().and_then(check_writable) {
        draft.findings.add("data", problem);
    }
    if let Some(problem) = certificate_problem(draft) {
        draft.findings.add("certificates", problem);
    }
    if let Some(listen) = &draft.listen {
        let checked = check_host((listen.host(), 0));
        draft.findings.check("listen", checked);
    }
    if let Some(metrics) = draft.metrics_address {
        // Keeps the interface of a link-local address.
        let mut any_port = metrics;
        any_port.set_port(0);
        let checked = check_host(any_port);
        draft.findings.check("metrics_address", checked);
        if draft
            .listen
            .as_ref()
            .is_some_and(|listen| share_port(listen, metrics))
        {
            let problem = format!(
                "port {} is already used by `listen`; choose another",
                metrics.port()
            );
            draft.findings.add("metrics_address", problem);
        }
    }
}

/// Why a node could not write to its data folder. A missing folder is not a problem, because the node creates
/// it.
fn check_writable(folder: &Path) -> Option<String> {
    if let Some(link) = folder
        .ancestors()
        .find(|path| path.is_symlink() && matches!(path.try_exists(), Ok(false)))
    {
        return Some(format!(
            "{} is a link whose target is missing; mount or create the target",
            link.display()
        ));
    }
    let existing = folder.ancestors().find_map(|path| {
        // The last ancestor of a relative path is empty.
        let path = if path.as_os_str().is_empty() {
            Path::new(".")
        } else {
            path
        };
        Some((path, fs::metadata(path).ok()?))
    });
    let (path, found) = existing?;
    let shown = path.display();
    if !found.is_dir() {
        return Some(format!("{shown} is a file; name a folder"));
    }
    // An earlier run as root may have left entries that the node's OS user cannot write to.
    let entries = WRITABLE_ENTRIES.map(|name| folder.join(name));
    let entries = entries.iter().filter(|entry| entry.exists());
    let entries = entries.map(|entry| (entry.as_path(), AccessFlags::W_OK));
    let mut needed = iter::once((path, AccessFlags::W_OK | AccessFlags::X_OK)).chain(entries);
    let (path, error) = needed.find_map(|(path, rights)| Some((path, access(path, rights).err()?)))?;
    let (shown, error) = (path.display(), io::Error::from(error));
    Some(format!(
        "cannot write to {shown}: {error}; name another folder, or let the node's OS user write to it"
    ))
}

/// Why the node's certificate is unusable. None without TLS, or without a valid cluster, node and roles to
/// compare it with.
fn certificate_problem(draft: &Draft) -> Option<String> {
    let Some(TlsConfig::On { certificates, .. }) = &draft.tls else {
        return None;
    };
    let (cluster, node, roles) = (draft.cluster.as_ref()?, draft.node?, draft.roles.as_ref()?);
    match credentials_of_node(certificates, cluster, node, roles) {
        Ok(credentials) if credentials.expires() <= SystemTime::now() => Some(format!(
            "the certificate in {} has expired; renew it, for example with `unanimo cert node {} --replace`",
            certificates.display(),
            node.0
        )),
        Ok(credentials) => credentials.refusal().map(|problem| {
            let folder = certificates.display();
            format!("other nodes refuse the certificate in {folder}: {problem}")
        }),
        Err(error) => Some(error.to_string()),
    }
}

/// Checks that this machine has the host's address. Binds any free port, because the node may be running.
fn check_host(host: impl ToSocketAddrs) -> Result<(), String> {
    match TcpListener::bind(host) {
        Ok(_) => Ok(()),
        Err(error) => Err(format!(
            "cannot bind to this address: {error}; use an address of this machine, or 0.0.0.0 for all"
        )),
    }
}

fn share_port(listen: &Address, metrics: SocketAddr) -> bool {
    // `::` covers both address families, and `0.0.0.0` only its own.
    let covers = |all: IpAddr, one: IpAddr| all.is_unspecified() && (all.is_ipv6() || one.is_ipv4());
    let is_same_host = |ip| ip == metrics.ip() || covers(ip, metrics.ip()) || covers(metrics.ip(), ip);
    if listen.port() != metrics.port() {
        return false;
    }
    let resolved = (listen.host(), listen.port()).to_socket_addrs();
    resolved.is_ok_and(|mut addresses| addresses.any(|address| is_same_host(address.ip())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_clash_depends_on_the_address_family() {
        for (one, other, clashes) in [
            ("0.0.0.0:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "[::1]:1", false),
            ("[::]:1", "127.0.0.1:1", true),
        ] {
            for (listen, metrics) in [(one, other), (other, one)] {
                assert_eq!(
                    share_port(&listen.parse().unwrap(), metrics.parse().unwrap()),
                    clashes,
                    "{listen} {metrics}"
                );
            }
        }
    }
}
