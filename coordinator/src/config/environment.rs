//! Environment variables for the settings that differ between containers of the same image.
//!
//! Kubernetes gives each container variables named after the services of its namespace. A service named
//! `unanimo` produces `UNANIMO_PORT…` and `UNANIMO_SERVICE_…`, so this module avoids those names and ignores
//! unknown variables.

use std::ffi::OsString;
use std::net::SocketAddr;

use unanimo_core::{check_setting, unless_secret};

use super::file::{File, Peer};
use super::findings::Findings;

/// A variable, and the key whose value it replaces.
struct Variable {
    name: &'static str,
    key: &'static str,
    set: fn(&mut File, &str) -> Result<(), String>,
}

const VARIABLES: [Variable; 8] = [
    Variable {
        name: "UNANIMO_NODE",
        key: "node",
        set: |file, value| {
            let node = value.parse::<u64>();
            file.node = Some(node.map_err(|_| {
                format!(
                    "{:?} is not a number; use the id of this node",
                    unless_secret(value)
                )
            })?);
            Ok(())
        },
    },
    Variable {
        name: "UNANIMO_LISTEN",
        key: "listen",
        set: |file, value| {
            file.listen = Some(value.to_owned());
            Ok(())
        },
    },
    Variable {
        name: "UNANIMO_METRICS_ADDRESS",
        key: "metrics_address",
        set: |file, value| {
            let address = value.parse::<SocketAddr>();
            let wrong = |_| {
                format!(
                    "{:?} is not an IP address with a port, such as 0.0.0.0:9101",
                    unless_secret(value)
                )
            };
            file.metrics_address = Some(address.map_err(wrong)?);
            Ok(())
        },
    },
    Variable {
        name: "UNANIMO_CERTIFICATES",
        key: "certificates",
        set: |file, value| {
            file.certificates = Some(value.into());
            Ok(())
        },
    },
    Variable {
        name: "UNANIMO_ALLOW_PLAIN_TEXT",
        key: "allow_plain_text",
        set: |file, value| {
            file.allow_plain_text = switch(value)?;
            Ok(())
        },
    },
    Variable {
        name: "UNANIMO_DATA",
        key: "data",
        set: |file, value| {
            file.data = Some(value.into());
            Ok(())
        },
    },
    Variable {
        name: "UNANIMO_JOIN",
        key: "join",
        set: |file, value| {
            file.join = switch(value)?;
            Ok(())
        },
    },
    Variable {
        name: "UNANIMO_PEERS",
        key: "peers",
        set: |file, value| {
            file.peers = Some(peers(value)?);
            Ok(())
        },
    },
];

/// The variable for a key, if there is one.
pub(super) fn variable_for(key: &str) -> Option<&'static str> {
    let known = VARIABLES.iter().find(|variable| variable.key == key);
    known.map(|variable| variable.name)
}

/// The key of a variable, if it has one.
pub(super) fn key_of(variable: &str) -> Option<&'static str> {
    let known = VARIABLES.iter().find(|known| known.name == variable);
    known.map(|known| known.key)
}

/// Replaces the values for which there is a variable. An empty variable counts as missing, because Compose
/// passes unset ones on as empty.
pub(super) fn override_file(
    file: &mut File,
    findings: &mut Findings,
    environment: &dyn Fn(&str) -> Option<OsString>,
) {
    for Variable { name, key, set } in VARIABLES {
        let Some(value) = environment(name).filter(|value| !value.is_empty()) else {
            continue;
        };
        findings.sources_mut().override_with(key, name);
        let value = value.to_str().ok_or_else(|| "it is not valid UTF-8".to_owned());
        let set = value.and_then(|value| {
            // The check of the data folder has a longer remedy, for a node that has run on the wrong one.
            if key != "data" {
                check_setting(value).map_err(|error| error.to_string())?;
            }
            set(file, value)
        });
        findings.check(key, set);
    }
}

fn switch(value: &str) -> Result<bool, String> {
    value
        .parse()
        .map_err(|_| format!("{:?} is neither true nor false", unless_secret(value)))
}

/// Reads `1=node-1:7101,2=node-2:7101`.
fn peers(value: &str) -> Result<Vec<Peer>, String> {
    let peer = |text: &str| {
        let (node, address) = text.split_once('=')?;
        Some(Peer {
            node: Some(node.trim().parse().ok()?),
            address: Some(address.trim().to_owned()),
        })
    };
    let read = |text| {
        peer(text).ok_or_else(|| {
            let text = unless_secret(text);
            format!(
                "{text:?} is not ID=HOST:PORT; use a list such as 1=node-1:7101,2=node-2:7101,3=node-3:7101"
            )
        })
    };
    value.split(',').map(read).collect()
}
