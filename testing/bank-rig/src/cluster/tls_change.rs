//! Changes the TLS setup of all connections while transfers run: the steps of docs/operations/deploy.md and
//! docs/operations/security.md.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ValueEnum;
use reference_bank::BankName;
use unanimo_client::{Client, Credentials};
use unanimo_harness::Certificates;
use unanimo_transport::{Connector, PlainText, TcpConnector, TlsConnector};

use crate::BoxError;
use crate::cluster::faults::InjectedFaults;
use crate::cluster::observer::Observer;
use crate::cluster::{APPLICATION, BankCluster, NODES, Role, Tls, make_certificates};
use crate::workload::Application;
use crate::workload::progress::Progress;

/// Timeout of one step at one process.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Transfers that have to finish between two steps, so that each step runs under load.
const TRANSFERS: usize = 100;
/// Logged by a process after it has read changed certificates.
const RELOADED: &str = "certificates reloaded";
/// The files of a certificate folder.
const AUTHORITIES: &str = "ca.crt";
const CERTIFICATE: &str = "tls.crt";
const KEY: &str = "tls.key";

/// A change of the TLS setup of all connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum TlsChange {
    /// From plain text to TLS, with a rolling restart.
    FromPlainText,
    /// To certificates of a new authority, without a restart.
    Authority,
}

/// The processes and credentials of a change.
pub(crate) struct ChangeUnderLoad<'a> {
    pub(crate) cluster: &'a mut BankCluster,
    pub(crate) observer: &'a Observer,
    pub(crate) application: &'a Application,
    /// The credentials of the application and the observer.
    pub(crate) credentials: &'a [Credentials],
    pub(crate) progress: &'a Progress,
    pub(crate) injected: InjectedFaults,
}

impl ChangeUnderLoad<'_> {
    /// Executes the change, and then ends the load.
    pub(crate) async fn execute(mut self, change: TlsChange) -> Result<InjectedFaults, BoxError> {
        self.settle().await?;
        match change {
            TlsChange::FromPlainText => self.leave_plain_text().await?,
            TlsChange::Authority => self.replace_authority().await?,
        }
        self.progress.request_stop();
        Ok(self.injected)
    }

    async fn leave_plain_text(&mut self) -> Result<(), BoxError> {
        let all = self.cluster.roles().into_iter();
        let (banks, nodes): (Vec<Role>, Vec<Role>) = all.partition(|role| role.serves().is_some());
        for &node in &nodes {
            self.restart(node, Tls::Offered).await?;
        }
        for bank in banks {
            self.restart(bank, Tls::Required).await?;
        }
        self.progress.print_step("restarting the application with TLS");
        let credentials = Credentials::open(self.cluster.certificates().of(APPLICATION))?;
        let cluster = self.application.client().await.cluster().clone();
        let coordinators = self.cluster.coordinators();
        let client = Client::connect_with(credentials, cluster, coordinators)?;
        self.application.restart_with(client).await;
        self.settle().await?;
        for &node in &nodes {
            self.restart(node, Tls::Required).await?;
        }
        self.until_refused(&TcpConnector::default(), &nodes).await
    }

    async fn restart(&mut self, role: Role, tls: Tls) -> Result<(), BoxError> {
        self.progress
            .print_step(&format!("restarting {role} with TLS {tls}"));
        self.injected.save_violation_count(self.observer, role).await;
        self.cluster.redeploy(role, tls).await?;
        self.settle().await
    }

    async fn replace_authority(&mut self) -> Result<(), BoxError> {
        let new = make_certificates(self.cluster.certificates().of("new"))?;
        let folders: Vec<_> = folders(self.cluster.certificates()).zip(folders(&new)).collect();
        self.progress
            .print_step("every process trusts the new authority, too");
        for (used, _) in &folders {
            append(&new.authority(), &used.join(AUTHORITIES))?;
        }
        self.until_reloaded(1).await?;
        let former = self.cluster.certificates().of("former");
        copy(
            &[AUTHORITIES, CERTIFICATE, KEY],
            &self.cluster.certificates().of_operator(),
            &former,
        )?;
        self.progress
            .print_step("every process has a certificate from the new authority");
        for (used, new) in &folders {
            copy(&[KEY, CERTIFICATE], new, used)?;
        }
        self.until_reloaded(2).await?;
        self.progress.print_step("no process trusts the former authority");
        for (used, new) in &folders {
            copy(&[AUTHORITIES], new, used)?;
        }
        self.until_reloaded(3).await?;
        let former = TlsConnector::new(Credentials::open(former)?, PlainText::Refused);
        let all = self.cluster.roles();
        self.until_refused(&former, &all).await
    }

    /// Waits until every process has read its changed files this many times.
    async fn until_reloaded(&mut self, times: usize) -> Result<(), BoxError> {
        let Self {
            cluster, credentials, ..
        } = self;
        let roles = cluster.roles().into_iter();
        let logs: Vec<(Role, PathBuf)> = roles.map(|role| (role, cluster.log(role))).collect();
        let reloaded = async || {
            for (role, log) in &logs {
                let log = fs::read(log).map_err(|error| format!("cannot read the log of {role}: {error}"))?;
                if String::from_utf8_lossy(&log).matches(RELOADED).count() < times {
                    return Err(format!("{role} has not logged {RELOADED:?} {times} times"));
                }
            }
            match credentials.iter().all(|own| own.reloads() >= times as u64) {
                true => Ok(()),
                false => Err("the application or the observer has not reloaded its certificates".to_owned()),
            }
        };
        cluster.wait_until_ready(TIMEOUT, reloaded).await?;
        self.settle().await
    }

    /// Waits until all processes serve requests, and then until `TRANSFERS` more transfers have finished.
    async fn settle(&mut self) -> Result<(), BoxError> {
        let Self {
            cluster,
            observer,
            progress,
            ..
        } = self;
        let serving = async || match observer.coordinators.all_caught_up().await {
            true => observer.check_banks_answer().await,
            false => Err("the coordinators have not caught up".to_owned()),
        };
        cluster.wait_until_ready(TIMEOUT, serving).await?;
        let target = progress.now().finished + TRANSFERS;
        let finished = async || {
            let reached = progress.now();
            // A transfer with an unknown outcome ends the load early. That is not an error here, because the
            // report shows it.
            match reached.finished >= target || reached.over {
                true => Ok(()),
                false => Err(format!(
                    "{} transfers finished, expected at least {target}",
                    reached.finished
                )),
            }
        };
        Ok(cluster.wait_until_ready(TIMEOUT, finished).await?)
    }

    /// Waits until these processes refuse a previously accepted caller.
    async fn until_refused(&mut self, connector: &dyn Connector, roles: &[Role]) -> Result<(), BoxError> {
        let caller = self.cluster.observer_with(connector)?;
        let refused = async || {
            for &role in roles {
                if !caller.is_refused_by(role).await {
                    return Err(format!(
                        "{role} does not refuse callers without a valid certificate"
                    ));
                }
            }
            Ok(())
        };
        Ok(self.cluster.wait_until_ready(TIMEOUT, refused).await?)
    }
}

/// The certificate folders of all processes, the application and the observer.
fn folders(certificates: &Certificates) -> impl Iterator<Item = PathBuf> {
    let nodes = (1..=NODES).map(move |node| certificates.of_node(node));
    let banks = BankName::ALL.map(|bank| certificates.of(bank.participant().as_str()));
    let callers = [certificates.of(APPLICATION), certificates.of_operator()];
    nodes.chain(banks).chain(callers)
}

fn append(from: &Path, to: &Path) -> Result<(), String> {
    let appended = || {
        let mut file = fs::OpenOptions::new().append(true).open(to)?;
        file.write_all(&fs::read(from)?)
    };
    appended().map_err(|error| format!("cannot append to {}: {error}", to.display()))
}

fn copy(files: &[&str], from: &Path, to: &Path) -> Result<(), String> {
    let unwritable = |error| format!("cannot copy certificates to {}: {error}", to.display());
    fs::create_dir_all(to).map_err(unwritable)?;
    for file in files {
        fs::copy(from.join(file), to.join(file)).map_err(unwritable)?;
    }
    Ok(())
}
