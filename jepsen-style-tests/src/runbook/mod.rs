//! Follows the operators' manual, `docs/operations`, on real processes while transfers run.
//!
//! On a cluster of an earlier version, the drill adds a node, replaces a follower that has lost its disk, and
//! removes the leader. The cluster is upgraded, downgraded and upgraded again. Then all disks are lost, and
//! the cluster is restored from a backup. Finally two of three nodes are lost under load. Each step is a
//! command of the manual, whose output is checked. In the end every transfer has a definite outcome, and the
//! audit covers all of them.

mod deployment;
mod drill;
mod inspection;
mod nodes;
mod operator;
mod recovery;
mod release;
mod traffic;
mod upgrade;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bank_transfer::CLUSTER;
use bank_transfer::checks::audit;
use bank_transfer::checks::collect::{collect, early_promises, load_accounts, read_bank_files};
use bank_transfer::checks::in_doubt::InDoubtTimes;
use bank_transfer::cluster::APPLICATION;
use bank_transfer::cluster::faults::InjectedFaults;
use bank_transfer::command::{Folder, conclude};
use bank_transfer::report::{Findings, Report};
use bank_transfer::run::with_logs;
use bank_transfer::workload::load::Load;
use bank_transfer::workload::progress::Progress;
use clap::Args;
use reference_bank::BankName;
use reference_bank::transfer::SubmittedTransfer;
use unanimo_client::{Decision, TransactionId};
use unanimo_program::until_terminated;
use unanimo_transport::{Clock as _, SystemClock};

use deployment::Deployment;
use drill::Drill;
use operator::Operator;
use release::Release;
use traffic::Traffic;

/// The seed of the first transfers.
const SEED: u64 = 1;

/// Why the drill ended early: a process failed, or a command did not behave as the manual describes.
type Problem = bank_transfer::BoxError;

/// The arguments of the subcommand `runbook`.
#[derive(Debug, Args)]
pub struct Arguments {
    /// The folder with `unanimo` and `bank-transfer` of the version that forms the cluster.
    #[arg(long, value_name = "FOLDER")]
    from: PathBuf,
    /// The folder with the programs of the version to upgrade to. It may be the same. The operator runs this
    /// version's `unanimo`.
    #[arg(long, value_name = "FOLDER")]
    to: PathBuf,
    /// Keep the data and logs of all processes in this folder, which must be new or empty.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Runs the drill, and prints its report.
pub async fn run(arguments: Arguments) -> Result<ExitCode, Box<dyn std::error::Error>> {
    let interrupted = until_terminated()?;
    let folder = Folder::new(arguments.data.as_deref())?;
    let (data, progress) = (folder.path().to_owned(), Progress::new(None));
    let drill = follow_runbook(&arguments, &data, &progress);
    conclude(drill, interrupted, &progress, folder, false, io::stdout()).await
}

/// Executes all steps, and audits the transfers. All processes have exited when this returns or is dropped.
async fn follow_runbook(arguments: &Arguments, data: &Path, progress: &Progress) -> Result<Report, Problem> {
    let (earlier, this) = (Release::open(&arguments.from)?, Release::open(&arguments.to)?);
    let mut deployment = Deployment::new(data, &earlier)?;
    let result = execute(&mut deployment, (earlier, this), progress).await;
    with_logs(result, &deployment, progress)
}

async fn execute(
    deployment: &mut Deployment,
    (earlier, this): (Release, Release),
    progress: &Progress,
) -> Result<Report, Problem> {
    let mut drill = form(deployment, (&earlier, &this), progress).await?;
    drill.check_status().await?;
    let address = drill.deployment.reserve_address()?;
    drill.add_node(address, &earlier).await?;
    drill.replace_lost_node(&earlier).await?;
    drill.remove_leader().await?;
    drill.upgrade(&earlier, &this).await?;
    drill.check_queries().await?;
    drill.back_up().await?;
    let load = drill.restore(&this, progress).await?;
    drill.recover(&this).await?;
    finish_and_audit(drill, load).await
}

/// Generates certificates, starts three nodes and two banks, and puts them under load.
async fn form<'a>(
    deployment: &'a mut Deployment,
    (earlier, this): (&Release, &Release),
    progress: &Progress,
) -> Result<Drill<'a>, Problem> {
    progress.print_event("three nodes form a cluster");
    let certificates = deployment.certificate_folder.clone();
    let [north, south] = BankName::ALL.map(BankName::participant);
    let made: [&[&str]; 4] = [
        &["init", "--cluster", CLUSTER],
        &["participant", north.as_str()],
        &["participant", south.as_str()],
        &["client", APPLICATION],
    ];
    for arguments in made {
        let command = [&["cert"], arguments, &["--folder", &certificates]].concat();
        let answer = operator::run(&earlier.unanimo(), &command).await;
        let checked = answer.and_then(|answer| answer.check(0, &["a certificate for"]));
        checked.map_err(Problem::from)?;
    }
    for node in deployment.nodes() {
        deployment.configure(node, false)?;
        deployment.serve(node, earlier)?;
    }
    for bank in BankName::ALL {
        deployment.start_bank(bank, 1, earlier.bank())?;
    }
    let observer = deployment.observer()?;
    deployment
        .until(async || observer.check_registered().await)
        .await?;
    load_accounts(&observer, deployment.databases()).await?;
    let operator = Operator::new(this.unanimo(), deployment.certificates().of_operator());
    let traffic = Traffic::start(deployment.client()?, progress, SEED);
    Ok(Drill {
        deployment,
        operator,
        traffic,
        injected: InjectedFaults::default(),
    })
}

/// Ends the load, and audits it together with the transfers that ended before the first cluster was lost.
async fn finish_and_audit(mut drill: Drill<'_>, before: Load) -> Result<Report, Problem> {
    let under_loss = drill.traffic.stop().await;
    drill.until_quiescent().await?;
    let end = SystemClock.now();
    let observer = drill.deployment.observer()?;
    let client = drill.deployment.client()?;
    let first_under_loss = before.submitted.len();
    let load = before.followed_by(under_loss);
    let mut evidence = collect(
        &observer,
        &client,
        drill.deployment.databases(),
        load.submitted.clone(),
        Vec::new(),
        &drill.injected,
    )
    .await?;
    add_lost_outcomes(
        &mut evidence.records.recorded,
        &load.submitted[first_under_loss..],
    );
    let files = read_bank_files(drill.deployment).await?;
    evidence.promised = early_promises(&files);
    Ok(Report::new(Findings {
        input: "generated while the runbook was followed".to_owned(),
        seed: Some(SEED),
        transfers: load.submitted.len(),
        load,
        in_doubt: InDoubtTimes::new(files.values(), &drill.injected.leader_deaths, end),
        injected: drill.injected,
        audit: audit(&evidence),
        databases: 0,
    }))
}

/// Adds to `recorded` the outcomes that initiators received from a lost cluster. The successor cluster may
/// lack a decision if no member was in doubt, and may record a different reason for an abort, but must not
/// record the opposite decision.
fn add_lost_outcomes(recorded: &mut BTreeMap<TransactionId, Decision>, submitted: &[SubmittedTransfer]) {
    for transfer in submitted {
        let Some(reported) = transfer.received.decision() else {
            continue;
        };
        let known = recorded
            .entry(transfer.transaction)
            .or_insert_with(|| reported.clone());
        if known.is_commit() == reported.is_commit() {
            known.clone_from(reported);
        }
    }
}

#[cfg(test)]
mod tests {
    use bank_transfer::workload::generate::generate;
    use reference_bank::transfer::SubmitOutcome;
    use unanimo_core::{AbortReason, Timestamp};

    use super::*;

    #[test]
    fn a_lost_clusters_outcome_counts_unless_its_successor_contradicts_it() {
        let aborted = Decision::Abort(AbortReason::Requested);
        let presumed = Decision::Abort(AbortReason::Presumed);
        // The initiator's outcome, the recorded decision, and the expected input of the audit.
        let cases = [
            (Decision::Commit, None, Decision::Commit),
            (aborted.clone(), Some(presumed), aborted.clone()),
            (aborted, Some(Decision::Commit), Decision::Commit),
        ];
        for (reported, recorded, expected) in cases {
            let transaction = TransactionId::new(Timestamp::from_unix_ms(1), 0);
            let submitted: Vec<SubmittedTransfer> = generate(1, SEED)
                .into_iter()
                .map(|transfer| SubmittedTransfer {
                    transfer,
                    transaction,
                    received: SubmitOutcome::Decided(reported.clone()),
                })
                .collect();
            let recorded = recorded.into_iter().map(|decision| (transaction, decision));
            let mut recorded: BTreeMap<_, _> = recorded.collect();
            add_lost_outcomes(&mut recorded, &submitted);
            assert_eq!(recorded, BTreeMap::from([(transaction, expected)]));
        }
    }
}
