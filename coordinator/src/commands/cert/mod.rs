//! `unanimo cert`: the authority of a cluster, and certificates for its nodes, participants, clients and
//! operators.
//!
//! Each certificate has a folder of its own, with the file names that Kubernetes uses: `ca.crt`, `tls.crt`
//! and `tls.key`. Only this command uses the authority's key; no running process needs it.

mod authority;
mod error;
mod files;
mod own_folder;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, value_parser};
use unanimo_core::access::{AllowedMembers, Role};
use unanimo_core::{Address, ClientId, ClusterId, OperatorId, ParticipantId};
use unanimo_program::expanded_path;

use crate::config::Config;
use authority::{AUTHORITY, Authority, HostPattern, hosts_of_node};
use files::exists;
use own_folder::{OwnFolder, is_unlimited};

pub use error::CertError;
pub(super) use own_folder::replaced_certificates;

/// The default name of an operator.
const OPERATOR: &str = "operator";

/// The commands of `unanimo cert`.
#[derive(Clone, Debug, Subcommand)]
pub enum CertCommand {
    /// Make an authority for a cluster, and certificates for its nodes and one operator. A rerun makes only
    /// missing certificates.
    Init {
        /// The cluster's name.
        #[arg(long, required_unless_present = "config")]
        cluster: Option<ClusterId>,
        /// Number of nodes. Their ids count from 1.
        #[arg(long, default_value_t = 3, value_parser = value_parser!(u64).range(1..=100))]
        nodes: u64,
        /// Take the cluster's name and the ids and hosts of its nodes from the configuration file of a node.
        #[arg(long, conflicts_with_all = ["cluster", "nodes"])]
        config: Option<PathBuf>,
        /// The hosts at which callers reach the nodes.
        #[command(flatten)]
        hosts: Hosts,
        /// The folder for the certificates, and their validity.
        #[command(flatten)]
        place: Place,
    },
    /// Make a certificate for a node.
    Node {
        /// The node's id.
        #[arg(value_parser = value_parser!(u64).range(1..))]
        id: u64,
        /// The hosts at which callers reach the node.
        #[command(flatten)]
        hosts: Hosts,
        /// The folder, the validity, and whether the certificate replaces an older one.
        #[command(flatten)]
        change: Change,
    },
    /// Make a certificate for a participant.
    Participant {
        /// The participant's name.
        name: ParticipantId,
        /// The folder, the validity, and whether the certificate replaces an older one.
        #[command(flatten)]
        change: Change,
    },
    /// Make a certificate for an application that starts transactions.
    Client {
        /// The client's name. Idempotency keys are scoped to this name.
        name: ClientId,
        /// The participants that the client may use in its transactions, separated by commas. By default all
        /// participants; with --replace, those of the replaced certificate.
        #[arg(long, value_delimiter = ',')]
        may_use: Vec<ParticipantId>,
        /// The folder, the validity, and whether the certificate replaces an older one.
        #[command(flatten)]
        change: Change,
    },
    /// Make a certificate for an operator.
    Operator {
        /// The operator's name.
        #[arg(default_value = OPERATOR)]
        name: OperatorId,
        /// The folder, the validity, and whether the certificate replaces an older one.
        #[command(flatten)]
        change: Change,
    },
}

/// The hosts that the certificate of a node names.
#[derive(Clone, Debug, Args)]
pub struct Hosts {
    /// The names or IP addresses at which browsers and clients in other languages reach a node, separated by
    /// commas. `{node}` stands for its id. Loopback is always included; a renewal without this option keeps
    /// the hosts.
    #[arg(long = "host", value_name = "HOST", value_delimiter = ',', value_parser = HostPattern::parse)]
    patterns: Vec<HostPattern>,
}

impl Hosts {
    fn of_node(&self, node: u64) -> Vec<String> {
        self.patterns.iter().map(|host| host.of_node(node)).collect()
    }
}

/// The folder of new certificates, and their validity.
#[derive(Clone, Debug, Args)]
pub struct Place {
    /// The folder with the authority and all certificates.
    #[arg(long, default_value = "certificates", value_parser = expanded_path())]
    folder: PathBuf,
    /// For how many days the certificates are valid.
    #[arg(long, default_value_t = 365, value_parser = value_parser!(u16).range(1..=3650))]
    days: u16,
}

/// The options of [`Place`], and whether an existing certificate is replaced.
#[derive(Clone, Debug, Args)]
pub struct Change {
    #[command(flatten)]
    place: Place,
    /// Renew a certificate that exists, with a new key.
    #[arg(long)]
    replace: bool,
}

impl CertCommand {
    /// Carries out the command, and returns its report.
    ///
    /// # Errors
    ///
    /// The message names the remedy. Existing files are unchanged, except for those to be replaced.
    pub fn run(self) -> Result<String, CertError> {
        let mut given_hosts = Vec::new();
        let (role, change) = match self {
            Self::Init {
                cluster,
                nodes,
                config,
                hosts,
                place,
            } => {
                let (cluster, nodes): (_, BTreeMap<_, _>) = match (cluster, config) {
                    (Some(cluster), _) => (
                        cluster,
                        (1..=nodes).map(|node| (node, hosts.of_node(node))).collect(),
                    ),
                    (None, Some(file)) => {
                        let (cluster, peers) = Config::load_members(&file)?;
                        let nodes = peers.iter().map(|(node, address)| {
                            let listed = address.parse().map(|address: Address| address.host().to_owned());
                            (node.0, listed.into_iter().chain(hosts.of_node(node.0)).collect())
                        });
                        (cluster, nodes.collect())
                    }
                    (None, None) => unreachable!("the argument parser requires --cluster or --config"),
                };
                return init(cluster, nodes, &place);
            }
            Self::Node { id, hosts, change } => {
                given_hosts = hosts.of_node(id);
                (Role::Node(id), change)
            }
            Self::Participant { name, change } => (Role::Participant(name), change),
            Self::Client {
                name,
                may_use,
                change,
            } => {
                let may_use = match may_use.is_empty() {
                    true => AllowedMembers::All,
                    false => AllowedMembers::Only(may_use.into_iter().collect()),
                };
                (Role::Client { name, may_use }, change)
            }
            Self::Operator { name, change } => (Role::Operator(name), change),
        };
        let authority = Authority::open(&change.place.folder)?;
        let own = OwnFolder::of(&change.place.folder, &role);
        let report = issue(&authority, role, given_hosts, &change)?;
        let next = match change.replace {
            // The trailing `/.` copies the contents: without it, `cp -r` would create a subfolder in the
            // folder in use.
            true => format!(
                "copy the files over those in use, for example by `cp -r {}/. FOLDER`.",
                own.path().display()
            ),
            false => {
                "copy the folder to the machine of its process. Only its owner can read the key.".to_owned()
            }
        };
        Ok(format!("{report}Next: {next}\n"))
    }
}

/// `nodes` has the hosts of each node.
fn init(
    cluster: ClusterId,
    mut nodes: BTreeMap<u64, Vec<String>>,
    place: &Place,
) -> Result<String, CertError> {
    let mut roles: Vec<Role> = nodes.keys().copied().map(Role::Node).collect();
    roles.push(Role::Operator(OperatorId::new(OPERATOR)?));
    let folder = place.folder.join(AUTHORITY);
    let authority = if exists(&folder)? {
        let authority = Authority::open(&place.folder)?;
        roles = without_certificate(roles, &place.folder)?;
        if *authority.cluster() != cluster || roles.is_empty() {
            return Err(CertError::AuthorityExists { folder });
        }
        authority
    } else {
        for role in &roles {
            let own = OwnFolder::of(&place.folder, role);
            if exists(own.path())? {
                return Err(CertError::AuthorityMissing {
                    folder: own.path().to_owned(),
                    authority: folder,
                });
            }
        }
        Authority::create(&place.folder, cluster)?
    };
    let change = Change {
        place: place.clone(),
        // An interrupted command may have left a folder without a certificate.
        replace: true,
    };
    let folder = folder.display();
    let mut report = format!("{folder}: the authority of the cluster {}\n", authority.cluster());
    for role in roles {
        let hosts = match &role {
            Role::Node(node) => nodes.remove(node).unwrap_or_default(),
            Role::Participant(_) | Role::Client { .. } | Role::Operator(_) => Vec::new(),
        };
        report.push_str(&issue(&authority, role, hosts, &change)?);
    }
    report.push_str(&format!(
        "Next: copy each folder to the machine of its process, but not {folder}: its key can make any certificate. Make more \
         with `unanimo cert participant NAME` and `unanimo cert client NAME`.\n"
    ));
    Ok(report)
}

/// The roles that have no certificate yet. Fails if a role's folder belongs to another role.
fn without_certificate(roles: Vec<Role>, folder: &Path) -> Result<Vec<Role>, CertError> {
    let mut missing = Vec::new();
    for role in roles {
        let own = OwnFolder::of(folder, &role);
        let role = own.check(role, true)?;
        if !own.has_certificate()? {
            missing.push(role);
        }
    }
    Ok(missing)
}

/// Makes one certificate, and returns a line about it. Only nodes have `hosts`.
fn issue(
    authority: &Authority,
    role: Role,
    mut hosts: Vec<String>,
    change: &Change,
) -> Result<String, CertError> {
    let own = OwnFolder::of(&change.place.folder, &role);
    let role = own.check(role, change.replace)?;
    // If the replaced certificate has leaked, the operator needs its serial number to revoke it.
    let replaced = own.certificate().map_or_else(String::new, |replaced| {
        format!("; it replaces the one with serial number {}", replaced.serial())
    });
    let mut at = String::new();
    if matches!(role, Role::Node(_)) {
        if let Some(replaced) = own.certificate().filter(|_| hosts.is_empty()) {
            hosts = replaced.hosts().to_vec();
        }
        hosts = hosts_of_node(authority.cluster(), hosts);
        at = format!(" at {}", hosts.join(", "));
    }
    let issued = authority.issue(role, &hosts, change.place.days)?;
    own.write(&issued)?;
    let rights = match is_unlimited(issued.principal.role()) {
        true => ", which may use all participants",
        false => "",
    };
    Ok(format!(
        "{}: a certificate for {}{at}{rights}, valid until {}{replaced}\n",
        own.path().display(),
        issued.principal,
        issued.last_day
    ))
}
