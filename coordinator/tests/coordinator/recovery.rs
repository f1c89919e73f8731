//! Backups, and disaster recovery: a new cluster takes over the state of a lost one.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};

use tempfile::TempDir;
use tonic::Request;
use tonic::transport::Channel;
use unanimo_coordinator::{ClusterOperator, Config};
use unanimo_core::{Members, TransactionId};
use unanimo_harness::eventually;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;
use unanimo_proto::v1::get_outcome_reply::Known;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::v1::outcome::Outcome;
use unanimo_proto::v1::prepare_reply::Promise;
use unanimo_proto::{Inquiry, v1};

use crate::binary::unanimo;
use crate::cluster::{
    Joiner, ReceivedMessage, TestCluster, TestParticipant, free_port, new_transaction, no, registration,
    request_hash, submit_request, until_known,
};

/// Runs a command that must succeed, and returns its stdout.
fn run_ok(arguments: &[&str]) -> String {
    let output = unanimo(arguments);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{arguments:?}: {error}");
    String::from_utf8(output.stdout).unwrap()
}

/// Runs a command that must fail, and returns its stderr.
fn run_err(arguments: &[&str]) -> String {
    let output = unanimo(arguments);
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Runs a command that must fail under a file size limit, and returns its stderr.
fn run_on_full_disk(arguments: &[&str]) -> String {
    let script = "trap '' XFSZ; ulimit -f 1024; exec \"$0\" \"$@\"";
    let mut shell = Command::new("sh");
    shell.args(["-c", script, env!("CARGO_BIN_EXE_unanimo")]);
    let output = shell.args(arguments).output().unwrap();
    assert!(!output.status.success(), "{arguments:?}");
    String::from_utf8(output.stderr).unwrap()
}

/// Writes a node's configuration file into `folder`, with `data` as its data folder.
fn configure(folder: &TempDir, node: u64, data: &Path) -> PathBuf {
    let (file, port) = (folder.path().join(format!("node{node}.toml")), free_port());
    let text = format!(
        "cluster = \"test\"\nnode = {node}\nlisten = \"127.0.0.1:{port}\"\ndata = \"{}\"\n\
         [[peers]]\nnode = {node}\naddress = \"127.0.0.1:{port}\"\n[raft]\nlog_segment_mib = 8\n",
        data.display()
    );
    std::fs::write(&file, text).unwrap();
    file
}

/// Adds nodes 5 and 6 to the peers in a configuration file.
fn add_peers(config: &str) {
    let mut text = std::fs::read_to_string(config).unwrap();
    for node in [5, 6] {
        let peer = format!(
            "[[peers]]\nnode = {node}\naddress = \"127.0.0.1:{}\"\n[raft]",
            free_port()
        );
        text = text.replace("[raft]", &peer);
    }
    std::fs::write(config, text).unwrap();
}

/// Writes a backup of a new cluster into the folder, and returns its path.
async fn back_up_new_cluster(folder: &TempDir) -> String {
    let mut cluster = TestCluster::start(1).await;
    eventually("the identity of the cluster", async || {
        let status = cluster.poll_status(0).await?;
        (!status.identity.is_empty()).then_some(())
    })
    .await;
    let file = folder.path().join("demo.backup").display().to_string();
    eventually("a backup", async || {
        let output = unanimo(&["backup", &file, "--node", &cluster.address(0)]);
        output.status.success().then_some(())
    })
    .await;
    cluster.stop_node(0).await;
    file
}

/// Starts the first node of a new cluster.
async fn start(config: &Path) -> (Joiner, CoordinatorClient<Channel>) {
    let node = Joiner::start(Config::load(config).unwrap());
    eventually("the node leads", async || node.status().await.ready.then_some(())).await;
    let client = CoordinatorClient::connect(format!("http://{}", node.address)).await;
    (node, client.unwrap())
}

async fn is_committed(client: &mut CoordinatorClient<Channel>, transaction: TransactionId) -> bool {
    let request = v1::GetOutcomeRequest {
        cluster: "test".to_owned(),
        transaction: transaction.to_string(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    let reply = until_known(async || client.get_outcome(request.clone()).await).await;
    match reply.unwrap().into_inner().known {
        Some(Known::Outcome(outcome)) => matches!(outcome.outcome, Some(Outcome::Committed(_))),
        Some(Known::Undecided(_)) | None => false,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_keeps_all_commits_acknowledged_before_the_backup() {
    let cluster = TestCluster::start(3).await;
    let bank = TestParticipant::start(&cluster, "bank").await;
    let acknowledged: Arc<Mutex<Vec<TransactionId>>> = Arc::default();
    let (noted, payer) = (Arc::clone(&acknowledged), bank.clone());
    let leader = cluster.leader().await;
    let mut client = cluster.coordinator(leader).await;
    let load = tokio::spawn(async move {
        loop {
            let transaction = new_transaction();
            let submitted = client.submit(submit_request(transaction, &[(&payer, "pay")]));
            // Errors are ignored, because the leader may change at any time.
            if submitted.await.is_ok() {
                noted.lock().unwrap().push(transaction);
            }
        }
    });
    eventually("commits", async || {
        (acknowledged.lock().unwrap().len() > 100).then_some(())
    })
    .await;
    let before = acknowledged.lock().unwrap().clone();
    let folder = TempDir::new().unwrap();
    let file = folder.path().join("demo.backup").display().to_string();
    // The command finds the leader through any node. The leader may change meanwhile.
    let any = cluster.address((leader + 1) % 3);
    eventually("a backup", async || {
        unanimo(&["backup", &file, "--node", &any])
            .status
            .success()
            .then_some(())
    })
    .await;
    load.abort();
    let link = folder.path().join("link.backup");
    std::os::unix::fs::symlink(folder.path().join("nowhere"), &link).unwrap();
    for existing in [&file, &link.display().to_string()] {
        assert!(run_err(&["backup", existing, "--node", &any]).contains("exists, and is unchanged"));
    }
    let missing = folder.path().join("missing.backup").display().to_string();
    assert!(run_err(&["backup", "verify", &missing]).contains("cannot read"));
    let identity = cluster.status(leader).await.identity;
    let verified = run_ok(&["backup", "verify", &file]);
    assert!(verified.contains(&identity), "{verified}");

    let used = configure(&folder, 1, &folder.path().join("new"))
        .display()
        .to_string();
    assert!(run_err(&["restore", &file, "--config", &used]).contains("ids are never used again: use 4"));
    let config = configure(&folder, 4, &folder.path().join("new"));
    let new = config.display().to_string();
    let restore: [&str; 4] = ["restore", &file, "--config", &new];
    let full = run_on_full_disk(&restore);
    assert!(full.contains("File too large"), "{full}");
    let left = std::fs::read_dir(folder.path().join("new")).unwrap().count();
    assert_eq!(left, 0, "the failed restore left files in the data folder");
    let report = run_ok(&restore);
    // The `Formed` marker keeps the node from forming a new cluster if the rest of the folder is missing.
    assert!(folder.path().join("new/formed").exists());
    assert!(
        report.contains(&any) && report.contains("that still run"),
        "{report}"
    );
    assert!(run_err(&restore).contains("is not empty"));
    let (node, mut client) = start(&config).await;
    for transaction in before {
        assert!(is_committed(&mut client, transaction).await, "{transaction}");
    }

    // The backup lacks later keys, so a client that has pinned the lost cluster must not repeat one.
    let keyed = v1::SubmitRequest {
        idempotency_key: "after the backup".to_owned(),
        identity: identity.clone(),
        ..submit_request(new_transaction(), &[(&bank, "debit")])
    };
    let refused = until_known(async || client.submit(keyed.clone()).await).await;
    let refused = refused.unwrap_err();
    assert_eq!(
        unanimo_proto::reason_of(&refused),
        Some(unanimo_proto::ErrorReason::WrongCluster),
        "{refused}"
    );

    // A participant of the lost cluster gets the new cluster's identity in the reply.
    let registered = until_known(async || {
        let mut register = Request::new(v1::RegisterRequest {
            generation: 2,
            position: 100,
            ..registration("bank", bank.address())
        });
        let member_of = identity.parse().unwrap();
        register.metadata_mut().insert("unanimo-member-of", member_of);
        client.register(register).await
    });
    let reply = registered.await.unwrap().into_inner();
    assert!(
        !reply.identity.is_empty() && reply.identity != identity,
        "{reply:?}"
    );
    node.stop().await;

    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, bytes).unwrap();
    assert!(run_err(&["backup", "verify", &file]).contains("is not a usable backup"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_refuses_a_configuration_with_other_peers() {
    let folder = TempDir::new().unwrap();
    let file = back_up_new_cluster(&folder).await;
    let data = folder.path().join("new");
    let config = configure(&folder, 4, &data).display().to_string();
    add_peers(&config);
    let refused = run_err(&["restore", &file, "--config", &config]);
    assert!(refused.contains("on one node only"), "{refused}");
    assert!(!data.exists());
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_refuses_a_configuration_with_other_peers() {
    let mut cluster = TestCluster::start(1).await;
    eventually("the identity of the cluster", async || {
        let status = cluster.poll_status(0).await?;
        (!status.identity.is_empty()).then_some(())
    })
    .await;
    cluster.stop_node(0).await;
    let folder = TempDir::new().unwrap();
    let from = configure(&folder, 1, &cluster.data(0)).display().to_string();
    let data = folder.path().join("new");
    let config = configure(&folder, 4, &data).display().to_string();
    add_peers(&config);
    let recover: [&str; 6] = ["recover", "--accept-loss", "--from", &from, "--config", &config];
    // The stopped node may briefly keep its folder locked.
    eventually("a refusal because of the peers", async || {
        run_err(&recover).contains("on one node only").then_some(())
    })
    .await;
    for name in ["formed", "log", "snapshots"] {
        assert!(!data.join(name).exists(), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_about_piped_and_compressed_backups_name_the_remedy() {
    let cluster = TestCluster::start(1).await;
    let folder = TempDir::new().unwrap();
    let compressed = [[0x1f, 0x8b].as_slice(), &[0; 100]].concat();
    std::fs::write(folder.path().join("demo.backup.gz"), compressed).unwrap();
    let check = |arguments: &[&str], remedy: &str| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        command.current_dir(folder.path()).stdin(Stdio::piped());
        let output = command.args(arguments).output().unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert!(
            !output.status.success() && error.contains(remedy),
            "{arguments:?}: {error}"
        );
    };
    check(&["backup", "verify", "/dev/stdin"], "to a file first");
    check(&["backup", "verify", "demo.backup.gz"], "unpack it");
    check(
        &["backup", "-", "--node", &cluster.address(0)],
        "name a file or a folder",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_after_an_interrupted_restore_says_to_repeat_it() {
    let folder = TempDir::new().unwrap();
    let file = back_up_new_cluster(&folder).await;
    let data = folder.path().join("new");
    let config = configure(&folder, 4, &data).display().to_string();
    run_ok(&["restore", &file, "--config", &config]);
    // Simulates an interrupted restore, which has written the snapshot but not yet the log.
    std::fs::remove_dir_all(data.join("log")).unwrap();
    let refused = run_err(&["serve", "--config", &config]);
    assert!(refused.contains("`recover` was interrupted here"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_cluster_does_not_abort_possibly_committed_transactions() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    let a = TestParticipant::start(&cluster, "a").await;
    let b = TestParticipant::start(&cluster, "b").await;
    let c = TestParticipant::start(&cluster, "c").await;
    let branches = [(&a, "x"), (&b, "y"), (&c, "z")];
    let known = new_transaction();
    let decided = cluster.submit_at(0, known, &branches).await.unwrap();
    assert!(decided.is_commit(), "{decided}");
    // The leader becomes the survivor, because it has all decisions.
    let survivor = cluster.leader().await;
    cluster.stop_node(survivor).await;

    let folder = TempDir::new().unwrap();
    let from = configure(&folder, survivor as u64 + 1, &cluster.data(survivor));
    let config = configure(&folder, 4, &folder.path().join("new"));
    let (from, new) = (from.display().to_string(), config.display().to_string());
    let recover: [&str; 5] = ["recover", "--from", &from, "--config", &new];
    let accepted = [recover.as_slice(), &["--accept-loss"]].concat();
    // The stopped node may briefly keep its folder locked.
    eventually("a refusal because other nodes answer", async || {
        run_err(&accepted)
            .contains("the cluster is not lost")
            .then_some(())
    })
    .await;
    for index in (0..3).filter(|index| *index != survivor) {
        cluster.stop_node(index).await;
    }
    let statement = run_err(&recover);
    assert!(
        statement.contains("repeat the command with --accept-loss"),
        "{statement}"
    );
    run_ok(&accepted);
    // The lost majority may have decided these transactions before the new node started, and participants may
    // know the decisions.
    let [unsure, refusing, committed, aborted, retried] = [(); 5].map(|()| new_transaction());
    let (node, mut client) = start(&config).await;
    assert!(is_committed(&mut client, known).await);

    // Simulates a member that has voted ReadOnly and forgotten the transaction.
    b.change(|b| b.vote_again = Some(no("never saw it")));
    let inquire = async |inquirer: &TestParticipant, transaction| {
        let inquiry = Inquiry {
            transaction,
            request_hash: request_hash(&branches),
            members: Members::from([a.name().clone(), b.name().clone(), c.name().clone()]),
        };
        let request = v1::InquireRequest {
            cluster: "test".to_owned(),
            participant: inquirer.name().to_string(),
            inquiries: vec![inquiry.into()],
        };
        let mut client = client.clone();
        let reply = until_known(async || client.inquire(request.clone()).await).await;
        reply.unwrap().into_inner().answers.remove(0).answer.unwrap()
    };
    let retry = v1::CommitTransactionRequest {
        cluster: "test".to_owned(),
        transaction: retried.to_string(),
        participants: vec!["a".to_owned(), "b".to_owned()],
        voting_timeout_ms: 0,
        ..Default::default()
    };
    eventually("the cause of the unknown outcome", async || {
        let unknown = client.clone().commit(retry.clone()).await.unwrap_err();
        unknown.message().contains("replaced a lost one").then_some(())
    })
    .await;
    // Both `a` and `c` are in doubt, so no member has committed.
    a.change(|a| a.promise = Promise::InDoubt);
    c.change(|c| c.promise = Promise::InDoubt);
    eventually("an abort", async || match inquire(&a, refusing).await {
        Answer::Undecided(_) => None,
        answer => {
            assert!(matches!(answer, Answer::Aborted(_)), "{answer:?}");
            Some(())
        }
    })
    .await;
    // `c` does not report its promise's state, so it may have committed, and the cluster must not abort.
    c.change(|c| c.promise = Promise::Unspecified);
    let asked = ReceivedMessage::prepare(unsure, None);
    eventually("several attempts to decide", async || {
        let answer = inquire(&a, unsure).await;
        assert!(matches!(answer, Answer::Undecided(_)), "{answer:?}");
        let attempts = b.received().into_iter().filter(|message| *message == asked);
        (attempts.count() >= 3).then_some(())
    })
    .await;

    let operator = ClusterOperator::of(vec![node.address.clone()]);
    let command = format!("`unanimo resolve commit {unsure} --reason TEXT`");
    eventually("the command for an operator", async || {
        let explanation = operator.why(unsure).await.ok()?;
        explanation.text().contains(&command).then_some(())
    })
    .await;
    eventually("the same command instead of an abort", async || {
        let refused = operator.abort(unsure, "it is stuck".to_owned()).await;
        let refused = refused.unwrap_err().to_string();
        refused.contains("`unanimo resolve`").then_some(())
    })
    .await;
    let transaction = unsure.to_string();
    let resolve: [&str; 5] = ["resolve", "commit", &transaction, "--reason", "c committed"];
    let resolve = [resolve.as_slice(), &["--node", &node.address]].concat();
    eventually("the decision of an operator", async || {
        let report = String::from_utf8(unanimo(&resolve).stdout).unwrap();
        report.contains("is committed").then_some(())
    })
    .await;
    let abort = |transactions: &[&str]| {
        let options = ["--reason", "a mistake", "--node", node.address.as_str()];
        run_err(&[["resolve", "abort"].as_slice(), transactions, &options].concat())
    };
    let stands = format!("an earlier decision stands: {unsure} is committed");
    let message = abort(&[&transaction]);
    assert!(
        message.contains(&stands) && !message.contains("other transactions"),
        "{message}"
    );
    // The second transaction is aborted already.
    let message = abort(&[&transaction, &refusing.to_string()]);
    assert!(
        message.contains(&stands) && message.contains("other transactions"),
        "{message}"
    );
    // No member is in doubt about the second transaction, so the command stops there.
    let message = abort(&[&transaction, &new_transaction().to_string()]);
    assert!(
        message.contains(&format!("{unsure} is committed; the command stopped at")),
        "{message}"
    );
    assert!(matches!(inquire(&a, unsure).await, Answer::Committed(_)));
    a.until_received(&ReceivedMessage::commit(unsure)).await;
    // `c` has not inquired, but may hold a promise. `b` has voted No.
    c.until_received(&ReceivedMessage::commit(unsure)).await;
    assert!(!b.received().contains(&ReceivedMessage::commit(unsure)));

    // One process of `c` has committed, and another one still inquires.
    c.change(|c| c.promise = Promise::Committed);
    eventually("`a` gets the answer Committed", async || {
        inquire(&c, committed).await;
        match inquire(&a, committed).await {
            Answer::Undecided(_) => None,
            answer => {
                assert!(matches!(answer, Answer::Committed(_)), "{answer:?}");
                Some(())
            }
        }
    })
    .await;

    // `b` and `c` vote No, as after an abort, and only `a` is in doubt.
    c.change(|c| c.vote_again = Some(no("the transaction is aborted")));
    eventually("`a` gets the answer Aborted", async || {
        let answer = inquire(&a, aborted).await;
        matches!(answer, Answer::Aborted(_)).then_some(())
    })
    .await;
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_is_not_lost_while_a_node_answers_with_an_error() {
    let mut cluster = TestCluster::start(1).await;
    cluster.stop_node(0).await;
    let folder = TempDir::new().unwrap();
    let from = configure(&folder, 1, &cluster.data(0)).display().to_string();
    let new = configure(&folder, 4, &folder.path().join("new"));
    let new = new.display().to_string();
    // This server has no admin service, so it answers with an error.
    let _running = TestParticipant::start_at("bank", &cluster.address(0)).await;
    let recover: [&str; 6] = ["recover", "--accept-loss", "--from", &from, "--config", &new];
    // The stopped node may briefly keep its folder locked.
    eventually("the error of the node", async || {
        let refused = run_err(&recover);
        let is_named = refused.contains(&format!("node 1 at {} with the error", cluster.address(0)));
        (is_named && refused.contains("the cluster is not lost")).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn recover_reads_the_survivor_in_the_environment_of_the_new_node() {
    let mut cluster = TestCluster::start(1).await;
    cluster.stop_node(0).await;
    let folder = TempDir::new().unwrap();
    let from = configure(&folder, 1, &cluster.data(0));
    let new = folder.path().join("new");
    let config = configure(&folder, 4, &folder.path().join("elsewhere"));
    let recover = |from: &Path| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_unanimo"));
        command.args(["recover", "--accept-loss", "--from"]).arg(from);
        command.arg("--config").arg(&config);
        command.env("UNANIMO_NODE", "4").env("UNANIMO_DATA", &new);
        let output = command.output().unwrap();
        (output.status.success(), String::from_utf8(output.stderr).unwrap())
    };
    // Like the configuration file that all nodes of a deployment share.
    let shared = std::fs::read_to_string(&from).unwrap();
    let shared = shared.lines().filter(|line| !line.starts_with("data = "));
    let file = folder.path().join("shared.toml");
    std::fs::write(&file, shared.collect::<Vec<_>>().join("\n")).unwrap();
    let (_, refused) = recover(&file);
    assert!(refused.contains("both nodes have the data folder"), "{refused}");
    // The stopped node may briefly keep its folder locked.
    let stderr = eventually("a new cluster", async || {
        let (is_done, stderr) = recover(&from);
        is_done.then_some(stderr)
    })
    .await;
    assert!(stderr.contains("UNANIMO_DATA replaces"), "{stderr}");
    // The command writes to the folder in `UNANIMO_DATA`, which is the one that the node will use in this
    // environment.
    assert!(new.join("formed").exists() && !folder.path().join("elsewhere").exists());
}
