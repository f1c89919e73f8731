//! The programs that a run with agents needs.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::ClusterError;

/// The programs of a run with agents, and its client for their HTTP ports.
#[derive(Clone, Debug)]
pub struct Sdk {
    pub(super) agent: PathBuf,
    pub(super) service: PathBuf,
    pub(super) http: reqwest::Client,
}

impl Sdk {
    /// Finds the agent beside the rig's executable, and builds the service there. Go may have to download
    /// modules, so this must not run in a network namespace of the run.
    pub fn prepare(rig: &Path) -> Result<Self, ClusterError> {
        let unusable = |what: &str, source| ClusterError::Unusable {
            what: what.to_owned(),
            source,
        };
        let agent = rig.with_file_name("unanimo-agent");
        let what = format!("{}, which `cargo build -p unanimo-agent` makes", agent.display());
        agent.metadata().map_err(|source| unusable(&what, source))?;
        let service = rig.with_file_name("jepsen-service");
        build_service(&service).map_err(|source| unusable("Go to build the service", source))?;
        // Another crate of the workspace turns on reqwest's TLS without a provider.
        #[allow(deprecated, reason = "the workspace enables only this provider")]
        let _ = rustls::crypto::ring::default_provider().install_default();
        // Without a pool, a request to a dead process is refused, and so is known to have had no effect.
        let http = reqwest::Client::builder().no_proxy().pool_max_idle_per_host(0);
        let http = http
            .build()
            .map_err(|error| unusable("HTTP", io::Error::other(error)))?;
        Ok(Self { agent, service, http })
    }
}

fn build_service(program: &Path) -> io::Result<()> {
    let built = Command::new("go")
        .args(["build", "-buildvcs=false", "-o"])
        .arg(std::path::absolute(program)?)
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/service"))
        .output()?;
    match built.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(String::from_utf8_lossy(&built.stderr))),
    }
}
