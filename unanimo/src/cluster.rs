//! Which cluster a process belongs to and how it reaches it, for its client and its participants alike.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;

use unanimo_client::{Client, ClientOptions, Credentials, PlainText, TcpConnector, TlsConnector};
use unanimo_core::{Address, ClusterId, check_setting, error_chain, unless_secret};

/// The name and the default address of `unanimo dev`.
const DEV_NAME: &str = "dev";
const DEV_ADDRESS: &str = "127.0.0.1:7101";

/// The name of a cluster, its coordinators, and the certificate of this process. It holds no connection, and
/// is cheap to clone.
///
/// Let the function that starts a service take a `&Cluster`. `main` then passes
/// [`from_env`](Self::from_env), and a test passes a `TestCluster`.
#[derive(Clone, Debug)]
pub struct Cluster {
    name: ClusterId,
    coordinators: Vec<String>,
    credentials: Option<Credentials>,
    allow_plain_text: bool,
}

/// A setting of a [`Cluster`] is wrong. No coordinator was called. The message names the setting and the
/// remedy.
pub struct ClusterError(String);

impl Cluster {
    /// The cluster of this name, with its coordinators as `host:port`. One reachable coordinator is enough.
    /// Without [certificates](Self::with_certificates), clients and participants are confined to loopback.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if the name or an address is malformed, or there is no address.
    pub fn new(
        name: &str,
        coordinators: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<Self, ClusterError> {
        Ok(Self {
            name: ClusterId::new(name).map_err(ClusterError::of)?,
            coordinators: addresses(coordinators)?,
            credentials: None,
            allow_plain_text: false,
        })
    }

    /// The cluster that `unanimo dev` runs at its default address.
    pub fn dev() -> Self {
        Self::new(DEV_NAME, [DEV_ADDRESS]).unwrap_or_else(|error| unreachable!("{error}"))
    }

    /// The cluster that the environment describes. With none of its variables, that is [`dev`](Self::dev). An
    /// empty variable counts as missing.
    ///
    /// | Variable | Value |
    /// |---|---|
    /// | `UNANIMO_CLUSTER` | the cluster's name |
    /// | `UNANIMO_COORDINATORS` | `host:port`, several with commas |
    /// | `UNANIMO_CERTIFICATES` | the [folder](Self::with_certificates) with this process's certificate |
    /// | `UNANIMO_ALLOW_PLAIN_TEXT` | `true` to [leave loopback](Self::allow_plain_text) without one |
    ///
    /// # Errors
    ///
    /// [`ClusterError`], which names the variable.
    pub fn from_env() -> Result<Self, ClusterError> {
        Self::from_variables(&|name| std::env::var_os(name))
    }

    fn from_variables(environment: &dyn Fn(&str) -> Option<OsString>) -> Result<Self, ClusterError> {
        let dev = Self::dev();
        let name = variable(environment, "UNANIMO_CLUSTER", |name| {
            ClusterId::new(name).map_err(ClusterError::of)
        })?;
        let coordinators = variable(environment, "UNANIMO_COORDINATORS", |list| {
            addresses(list.split(','))
        })?;
        let credentials = variable(environment, "UNANIMO_CERTIFICATES", |folder| {
            Credentials::open(folder).map_err(ClusterError::of)
        })?;
        let allow_plain_text = variable(environment, "UNANIMO_ALLOW_PLAIN_TEXT", |switch| {
            let wrong = |_| ClusterError(format!("{:?} is neither true nor false", unless_secret(switch)));
            switch.parse().map_err(wrong)
        })?;
        Ok(Self {
            name: name.unwrap_or(dev.name),
            coordinators: coordinators.unwrap_or(dev.coordinators),
            credentials,
            allow_plain_text: allow_plain_text.unwrap_or(false),
        })
    }

    /// Uses TLS, with the certificate in this folder: `ca.crt`, `tls.crt` and `tls.key`, as `unanimo cert`
    /// makes them. Needs the feature `tls`.
    ///
    /// A certificate names one role: a client, or one participant. A process with several roles gives a clone
    /// of the cluster the folder of each.
    ///
    /// # Errors
    ///
    /// [`ClusterError`], which names the file and the remedy.
    pub fn with_certificates(self, folder: impl Into<PathBuf>) -> Result<Self, ClusterError> {
        Ok(self.with_credentials(Credentials::open(folder).map_err(ClusterError::of)?))
    }

    /// As [`with_certificates`](Self::with_certificates), for those of
    /// [another authority](Credentials::open_with_names).
    #[must_use]
    pub fn with_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Lets a process without a certificate talk to other machines. Anyone on the network can then read and
    /// forge its calls, so something else has to protect them, such as a service mesh.
    #[must_use]
    pub fn allow_plain_text(mut self) -> Self {
        self.allow_plain_text = true;
        self
    }

    /// The name of the cluster.
    pub fn name(&self) -> &ClusterId {
        &self.name
    }

    /// The coordinators, as `host:port`.
    pub fn coordinators(&self) -> &[String] {
        &self.coordinators
    }

    /// A new client, which connects at its first use. Make one for the process, and clone it.
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if plain text would leave this machine.
    pub fn client(&self) -> Result<Client, ClusterError> {
        self.client_with(|_| {})
    }

    /// As [`client`](Self::client), with changes to its options.
    ///
    /// # Errors
    ///
    /// As [`client`](Self::client).
    pub fn client_with(&self, change: impl FnOnce(&mut ClientOptions)) -> Result<Client, ClusterError> {
        let mut options = ClientOptions::new(self.name.clone(), &self.coordinators);
        change(&mut options);
        let client = match self.credentials.clone() {
            Some(credentials) => Client::new(options, &TlsConnector::new(credentials, PlainText::Refused)),
            None => Client::new(options, &TcpConnector::allow_plain_text(self.allow_plain_text)),
        };
        client.map_err(ClusterError::of)
    }

    /// The options of the participant of this name, which coordinators reach at `address`. Its journal is in
    /// its database; for XA or a store of your own, add
    /// [`with_folder`](unanimo_participant::ParticipantOptions::with_folder).
    ///
    /// # Errors
    ///
    /// [`ClusterError`] if the name is malformed. The participant's start checks the rest.
    #[cfg(feature = "participant")]
    pub fn participant(
        &self,
        name: &str,
        address: impl Into<String>,
    ) -> Result<crate::ParticipantOptions, ClusterError> {
        let (cluster, name) = (self.name.clone(), name.parse().map_err(ClusterError::of)?);
        Ok(crate::ParticipantOptions {
            credentials: self.credentials.clone(),
            allow_plain_text: self.allow_plain_text,
            ..crate::ParticipantOptions::without_folder(cluster, name, address, &self.coordinators)
        })
    }
}

fn addresses(texts: impl IntoIterator<Item = impl AsRef<str>>) -> Result<Vec<String>, ClusterError> {
    let parse = |text: &str| text.parse::<Address>().map(|address| address.to_string());
    let addresses: Result<Vec<_>, _> = texts.into_iter().map(|text| parse(text.as_ref())).collect();
    match addresses.map_err(ClusterError::of)? {
        none if none.is_empty() => Err(ClusterError::of(unanimo_client::ClientError::NoCoordinators)),
        addresses => Ok(addresses),
    }
}

/// Reads a variable. An empty one counts as missing, because Compose passes unset ones on as empty.
fn variable<T>(
    environment: &dyn Fn(&str) -> Option<OsString>,
    name: &str,
    parse: impl FnOnce(&str) -> Result<T, ClusterError>,
) -> Result<Option<T>, ClusterError> {
    let Some(value) = environment(name).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };
    let text = value
        .to_str()
        .ok_or_else(|| ClusterError("it is not valid UTF-8".to_owned()));
    let named = |error| ClusterError(format!("the environment variable {name}: {error}"));
    let text = text.and_then(|text| check_setting(text).map(|()| text).map_err(ClusterError::of));
    text.and_then(parse).map(Some).map_err(named)
}

impl ClusterError {
    fn of(error: impl std::error::Error + 'static) -> Self {
        Self(error_chain(&error))
    }
}

impl fmt::Display for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The message, because a `main` that returns this error prints it with `Debug`.
impl fmt::Debug for ClusterError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for ClusterError {}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<Cluster, ClusterError> {
        Cluster::from_variables(&|name| {
            let found = variables.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| value.into())
        })
    }

    #[test]
    fn without_variables_it_is_the_cluster_of_unanimo_dev() {
        for variables in [&[][..], &[("UNANIMO_CLUSTER", ""), ("UNANIMO_CERTIFICATES", "")]] {
            let cluster = read(variables).unwrap();
            assert_eq!(cluster.name().as_str(), unanimo_coordinator::DevNode::CLUSTER);
            assert_eq!(cluster.coordinators(), [unanimo_coordinator::ANY_NODE]);
        }
    }

    #[test]
    fn plain_text_leaves_loopback_only_on_request() {
        let shop = [
            ("UNANIMO_CLUSTER", "shop"),
            ("UNANIMO_COORDINATORS", "localhost:7101, node-2.invalid:7101"),
            ("UNANIMO_ALLOW_PLAIN_TEXT", "true"),
        ];
        let confined = read(&shop[..2]).unwrap();
        assert_eq!(confined.name().as_str(), "shop");
        assert_eq!(confined.coordinators(), ["localhost:7101", "node-2.invalid:7101"]);
        let error = confined.client().err().unwrap().to_string();
        assert!(
            error.contains("node-2.invalid:7101") && error.contains("plain text"),
            "{error}"
        );
        assert!(!confined.participant("a", "localhost:1").unwrap().allow_plain_text);
        // A client connects at its first call, and none is made.
        for allowed in [read(&shop).unwrap(), confined.allow_plain_text()] {
            allowed.client().unwrap();
            assert!(allowed.participant("a", "localhost:1").unwrap().allow_plain_text);
        }
    }

    #[test]
    fn a_wrong_variable_is_named() {
        let empty = tempfile::tempdir().unwrap();
        for (name, value, problem) in [
            ("UNANIMO_CLUSTER", "my shop", "my shop"),
            (
                "UNANIMO_COORDINATORS",
                "localhost:7101,localhost",
                "names no port",
            ),
            ("UNANIMO_CERTIFICATES", empty.path().to_str().unwrap(), ".crt"),
            ("UNANIMO_ALLOW_PLAIN_TEXT", "yes", "neither true nor false"),
        ] {
            let error = format!("{:?}", read(&[(name, value)]).unwrap_err());
            assert!(error.contains(name) && error.contains(problem), "{error}");
        }
        Cluster::new("shop", [""; 0]).unwrap_err();
    }
}
