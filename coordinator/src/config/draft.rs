//! A configuration under validation. Each check uses the values that are valid so far, so that one problem
//! does not hide another.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use unanimo_core::{Address, ClusterId, check_expanded, check_setting};
use unanimo_program::LogFormat;
use unanimo_transport::PlainTextRefused;
use unanimo_transport::certificate::RoleTable;

use super::environment::{key_of, override_file, variable_for};
use super::file::File;
use super::findings::Findings;
use super::sections::roles::role_table;
use super::sections::tls;
use super::settings::{self, Setting};
use super::sources::{ReplacedSetting, Source};
use super::{Config, ConfigError, LimitsConfig, RaftConfig, RetentionConfig, TlsConfig};
use crate::raft::NodeId;

/// Keys whose values differ per node, and often come from its environment. A file that several nodes share
/// may lack them.
const KEYS_OF_ONE_NODE: [&str; 6] = [
    "node",
    "listen",
    "data",
    "certificates",
    "tls",
    "allow_plain_text",
];

/// A configuration under validation. Missing and invalid values are None, and are reported in `findings`.
pub(crate) struct Draft {
    pub(crate) findings: Findings,
    pub(crate) settings: Vec<Setting>,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) node: Option<NodeId>,
    pub(crate) listen: Option<Address>,
    pub(crate) metrics_address: Option<SocketAddr>,
    pub(crate) tls: Option<TlsConfig>,
    allow_plain_text: bool,
    log_format: LogFormat,
    pub(crate) data: Option<PathBuf>,
    peers: Option<BTreeMap<NodeId, String>>,
    join: bool,
    raft: RaftConfig,
    limits: LimitsConfig,
    retention: RetentionConfig,
    pub(crate) roles: Option<RoleTable>,
}

impl Draft {
    /// Reads a configuration file and the environment.
    pub(crate) fn load(file: &Path) -> Result<Self, ConfigError> {
        Ok(Self::of(&read_text(file)?))
    }

    /// Reads a node's configuration file in an environment that is meant for another node. Environment
    /// variables therefore apply only to keys that the file lacks.
    pub(crate) fn load_preferring_file(file: &Path) -> Result<Self, ConfigError> {
        let mut draft = Self::preferring_file(&read_text(file)?, &process_environment);
        // That node is not started, so it makes no connections.
        draft.findings.ignore("allow_plain_text");
        Ok(draft)
    }

    pub(super) fn preferring_file(text: &str, environment: &dyn Fn(&str) -> Option<OsString>) -> Self {
        let (_, findings) = File::read(text);
        let is_in_file = |key: &str| matches!(findings.sources().of(key), Source::File { .. });
        Self::new(text, &|variable| match key_of(variable).is_some_and(is_in_file) {
            true => None,
            false => environment(variable),
        })
    }

    /// Reads the text of a configuration file, and the environment.
    pub(super) fn of(text: &str) -> Self {
        Self::new(text, &process_environment)
    }

    pub(super) fn new(text: &str, environment: &dyn Fn(&str) -> Option<OsString>) -> Self {
        let (file, mut findings) = read(text, environment);
        let settings = settings::list(&file, findings.sources());
        file.raft.check(&mut findings);
        file.limits.check(&mut findings);
        file.retention.check(&mut findings);
        let peers = check_peers(&file, &mut findings);
        let cluster = require("cluster", file.cluster, &mut findings);
        let cluster = cluster.and_then(|name| findings.check("cluster", ClusterId::new(&name)));
        let node = require("node", file.node, &mut findings).map(NodeId);
        let listen = require("listen", file.listen, &mut findings);
        let listen = listen.and_then(|text| findings.check("listen", Address::with_bare_ipv6(&text)));
        let data = require("data", file.data, &mut findings);
        if data.as_ref().is_some_and(|data| data.as_os_str().is_empty()) {
            findings.add("data", "name the folder for the data of this node");
        }
        let data = data.filter(|data| findings.check("data", check_expanded(data)).is_some());
        let is_expanded = |folder: &PathBuf| {
            let is_path = findings.check("certificates", check_setting(&folder.to_string_lossy()));
            is_path.is_some() && findings.check("certificates", check_expanded(folder)).is_some()
        };
        let tls = match file.certificates.as_ref().is_none_or(is_expanded) {
            true => findings.check("tls", TlsConfig::new(file.certificates, file.tls)),
            false => None,
        };
        // A certificate folder that was dropped as malformed would look like a wish for plain text.
        let is_plain = tls.as_ref().is_some_and(TlsConfig::accepts_plain_text)
            && !findings.has_problem_with("certificates");
        if is_plain && !file.allow_plain_text && !findings.is_partial() {
            check_loopback(listen.as_ref(), peers.as_ref(), &mut findings);
        }
        let roles = role_table(cluster.as_ref(), file.roles, &mut findings);
        Self {
            findings,
            settings,
            cluster,
            node,
            listen,
            metrics_address: file.metrics_address,
            tls,
            allow_plain_text: file.allow_plain_text,
            log_format: file.log_format,
            data,
            peers,
            join: file.join,
            raft: file.raft,
            limits: file.limits,
            retention: file.retention,
            roles,
        }
    }

    /// The values in the file that environment variables override.
    pub(crate) fn replaced(&self) -> Vec<ReplacedSetting> {
        self.findings.sources().replaced().to_vec()
    }

    /// The configuration, if it is valid. `file` appears in the error.
    pub(crate) fn finish(mut self, file: &Path) -> Result<Config, ConfigError> {
        let findings = std::mem::take(&mut self.findings);
        value_or_problems(self.complete(), findings, file)
    }

    /// The cluster's name and its nodes, from a file that nodes may share.
    pub(super) fn into_members(
        mut self,
        file: &Path,
    ) -> Result<(ClusterId, BTreeMap<NodeId, String>), ConfigError> {
        for key in KEYS_OF_ONE_NODE {
            self.findings.ignore(key);
        }
        value_or_problems(self.cluster.zip(self.peers), self.findings, file)
    }

    /// The roles of certificates, from a file that nodes may share.
    pub(super) fn into_roles(mut self, file: &Path) -> Result<RoleTable, ConfigError> {
        for key in KEYS_OF_ONE_NODE.into_iter().chain(["peers"]) {
            self.findings.ignore(key);
        }
        value_or_problems(self.roles, self.findings, file)
    }

    fn complete(self) -> Option<Config> {
        Some(Config {
            cluster: self.cluster?,
            node: self.node?,
            listen: self.listen?.to_string(),
            metrics_address: self.metrics_address,
            tls: self.tls?,
            allow_plain_text: self.allow_plain_text,
            log_format: self.log_format,
            data: self.data?,
            peers: self.peers?,
            join: self.join,
            raft: self.raft,
            limits: self.limits,
            retention: self.retention,
            roles: self.roles?,
        })
    }
}

/// Returns the value, or fails with all problems found.
fn value_or_problems<T>(value: Option<T>, findings: Findings, file: &Path) -> Result<T, ConfigError> {
    let problems = findings.into_texts();
    match value {
        Some(value) if problems.is_empty() => Ok(value),
        Some(_) | None => Err(ConfigError::Invalid {
            origin: format!("file {}", file.display()),
            problems,
        }),
    }
}

/// The settings of a node without a configuration file: the defaults, overridden by environment variables.
pub(crate) fn settings_without_file() -> Result<Vec<Setting>, ConfigError> {
    let (file, findings) = read("", &process_environment);
    let settings = settings::list(&file, findings.sources());
    let problems = findings.into_texts();
    if problems.is_empty() {
        return Ok(settings);
    }
    let origin = "in the environment".to_owned();
    Err(ConfigError::Invalid { origin, problems })
}

pub(super) fn read_text(file: &Path) -> Result<String, ConfigError> {
    std::fs::read_to_string(file).map_err(|source| ConfigError::Unreadable {
        file: file.to_owned(),
        source,
    })
}

fn process_environment(variable: &str) -> Option<OsString> {
    std::env::var_os(variable)
}

fn read(text: &str, environment: &dyn Fn(&str) -> Option<OsString>) -> (File, Findings) {
    let (mut file, mut findings) = File::read(text);
    override_file(&mut file, &mut findings, environment);
    if file.certificates.is_some() {
        file.tls = file.tls.or(Some(tls::TlsMode::Required));
    }
    (file, findings)
}

/// Reports a value that neither the file nor the environment has.
fn require<T>(key: &str, value: Option<T>, findings: &mut Findings) -> Option<T> {
    if value.is_none() && !findings.has_problem_with(key) && !findings.is_partial() {
        let or_variable = match variable_for(key) {
            Some(name) => format!(", or the environment variable {name}"),
            None => String::new(),
        };
        findings.add(key, format!("it is missing; set it{or_variable}"));
    }
    value
}

/// Reports the first address of a node in plain text that other machines may have or reach.
fn check_loopback(
    listen: Option<&Address>,
    peers: Option<&BTreeMap<NodeId, String>>,
    findings: &mut Findings,
) {
    let peers = peers.into_iter().flat_map(BTreeMap::values);
    let mut addresses = listen
        .cloned()
        .into_iter()
        .chain(peers.filter_map(|peer| peer.parse().ok()));
    if let Some(address) = addresses.find(|address| !address.is_loopback()) {
        findings.add(
            "allow_plain_text",
            format!("this node would use {address} without TLS, but {PlainTextRefused}"),
        );
    }
}

fn check_peers(file: &File, findings: &mut Findings) -> Option<BTreeMap<NodeId, String>> {
    let listed = require("peers", file.peers.as_ref(), findings)?;
    let mut peers = BTreeMap::new();
    for (peer, number) in listed.iter().zip(1..) {
        let key = |name: &str| format!("peers[{number}].{name}");
        let node = require(&key("node"), peer.node, findings);
        if node == Some(0) {
            findings.add(&key("node"), "0 is not allowed; ids start at 1");
        }
        let address = require(&key("address"), peer.address.as_deref(), findings);
        let address = address.and_then(|text| findings.check(&key("address"), Address::with_bare_ipv6(text)));
        let (Some(node), Some(address)) = (node, address) else {
            continue;
        };
        let address = address.to_string();
        if peers.values().any(|known| *known == address) {
            findings.add(&key("address"), format!("{address} is given to two nodes"));
        }
        if peers.insert(NodeId(node), address).is_some() {
            findings.add(&key("node"), format!("node {node} is listed twice"));
        }
    }
    if findings.has_problem_with("peers") || findings.is_partial() {
        // The other checks need the complete list.
        return None;
    }
    if let Some(own) = file.node
        && !peers.contains_key(&NodeId(own))
    {
        let known: Vec<String> = peers.keys().map(|node| node.0.to_string()).collect();
        let known = known.join(", ");
        findings.add(
            "peers",
            format!("this node ({own}) is not among the peers ({known})"),
        );
    }
    if !file.join && !matches!(peers.len(), 1 | 3 | 5 | 7) {
        let listed = peers.len();
        findings.add(
            "peers",
            format!("a cluster needs 1, 3, 5 or 7 initial nodes, but {listed} are listed"),
        );
    }
    Some(peers)
}
