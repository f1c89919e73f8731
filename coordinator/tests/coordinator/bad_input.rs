//! Refused requests and configurations: the error texts, and that nothing else is affected.

use std::path::Path;
use std::time::Duration;

use unanimo_coordinator::Config;
use unanimo_core::Decision;
use unanimo_harness::eventually;
use unanimo_proto::{ErrorReason, Outcome, reason_of, retry_after, v1};

use crate::cluster::{
    ReceivedMessage, TestCluster, TestParticipant, new_transaction, refused, refused_without_retry,
    submit_request, submit_until_decided, until_known,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_malformed_request_is_refused_without_effect() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    let good = || submit_request(new_transaction(), &[(&a, "x")]);
    let branch = |name: &str| v1::Branch {
        participant: name.to_owned(),
        operation: vec![].into(),
    };
    type Change<'a> = Box<dyn Fn(&mut v1::SubmitRequest) + 'a>;
    let cases: Vec<(Change<'_>, ErrorReason, &str)> = vec![
        (
            Box::new(|r| r.cluster = "other".to_owned()),
            ErrorReason::WrongCluster,
            "\"other\"",
        ),
        (
            Box::new(|r| r.transaction = String::new()),
            ErrorReason::Malformed,
            "transaction is missing",
        ),
        (
            Box::new(|r| r.transaction = "t1".to_owned()),
            ErrorReason::Malformed,
            "\"t1\" is not a UUID",
        ),
        (
            Box::new(|r| r.branches.clear()),
            ErrorReason::Malformed,
            "no branches",
        ),
        (
            Box::new(|r| r.branches.push(branch("a"))),
            ErrorReason::Malformed,
            "a is named twice",
        ),
        (
            Box::new(|r| r.branches.push(branch("B A"))),
            ErrorReason::Malformed,
            "\"B A\" is not allowed",
        ),
        (
            Box::new(|r| r.branches.push(branch("ghost"))),
            ErrorReason::UnknownParticipant,
            "ghost",
        ),
        (
            Box::new(|r| r.branches = (0..65).map(|n| branch(&format!("p{n}"))).collect()),
            ErrorReason::Malformed,
            "more than 64 branches",
        ),
        (
            Box::new(|r| r.branches[0].operation = vec![0; 49_153].into()),
            ErrorReason::Malformed,
            "49153 bytes, the limit is 49152",
        ),
    ];
    for index in 0..3 {
        let mut client = cluster.coordinator(index).await;
        for (change, reason, expected_text) in &cases {
            let mut request = good();
            change(&mut request);
            let refused = until_known(async || client.submit(request.clone()).await).await;
            let error = refused.unwrap_err();
            assert_eq!(reason_of(&error), Some(*reason), "{error}");
            assert!(
                error.message().contains(expected_text),
                "{expected_text}: {error}"
            );
        }
        // Above the maximum message size, which gRPC itself checks.
        let mut request = good();
        request.branches[0].operation = vec![0; 5 * 1024 * 1024].into();
        let refused = until_known(async || client.submit(request.clone()).await).await;
        let error = refused.unwrap_err();
        assert_eq!(error.code(), tonic::Code::OutOfRange, "{error}");
        assert!(a.received().is_empty());
    }
    assert_eq!(
        cluster
            .submit_at(0, new_transaction(), &[(&a, "x")])
            .await
            .unwrap(),
        Decision::Commit
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn too_many_transactions_are_refused_with_a_hint_and_start_nothing() {
    // A single node, because a leader change would free the in-flight slot.
    let cluster = TestCluster::start_with(1, "[limits]\nin_flight = 1\n").await;
    let a = TestParticipant::start(&cluster, "a").await;
    let b = TestParticipant::start(&cluster, "b").await;
    a.change(|a| a.vote = None);
    let (held, refused) = (new_transaction(), new_transaction());
    let first = submit_until_decided(&cluster.coordinator(0).await, submit_request(held, &[(&a, "")]));
    a.until_received(&ReceivedMessage::prepare(held, Some(""))).await;
    // The request includes `a`, because once the vote of `a` is overdue, a transaction without `a` would be
    // admitted despite the limit.
    let branches = [(&a, ""), (&b, "")];
    let error = cluster.submit_at(0, refused, &branches).await.unwrap_err();
    assert_eq!(
        (reason_of(&error), error.code()),
        (Some(ErrorReason::Overloaded), tonic::Code::ResourceExhausted)
    );
    assert!(retry_after(&error).is_some_and(|delay| delay > Duration::ZERO));
    assert!(b.received().is_empty());
    a.change(|a| a.vote = Some(unanimo_core::Vote::Yes));
    let first = Outcome::try_from(first.await.unwrap().outcome).unwrap().0;
    assert_eq!(first, Decision::Commit, "the transaction in flight is unaffected");
    assert_eq!(
        cluster.submit_at(0, refused, &branches).await.unwrap(),
        Decision::Commit
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn operations_in_flight_are_bounded_in_bytes_too() {
    let cluster = TestCluster::start_with(1, "[limits]\nin_flight_mib = 4\n").await;
    // Several participants, because the leader admits only some transactions to each.
    let members =
        futures::future::join_all(["a", "b", "c"].map(|name| TestParticipant::start(&cluster, name))).await;
    members
        .iter()
        .for_each(|member| member.change(|now| now.vote = None));
    let a = members[0].clone();
    // Operations of the maximum size, of which 85 fit into 4 MiB.
    let large = "x".repeat(48 * 1024);
    let client = cluster.coordinator(0).await;
    let mut held = Vec::new();
    for member in members.iter().cycle().take(85) {
        let request = submit_request(new_transaction(), &[(member, &large)]);
        held.push(submit_until_decided(&client, request));
    }
    eventually("all transactions are in flight", async || {
        cluster
            .poll_status(0)
            .await
            .filter(|status| status.in_flight == 85)
    })
    .await;
    let error = cluster.submit_at(0, new_transaction(), &[(&a, &large)]).await;
    assert_eq!(reason_of(&error.unwrap_err()), Some(ErrorReason::Overloaded));
    // A small operation still fits.
    let small = submit_request(new_transaction(), &[(&a, "x")]);
    held.push(submit_until_decided(&client, small));
    eventually("the small transaction is in flight", async || {
        cluster
            .poll_status(0)
            .await
            .filter(|status| status.in_flight == 86)
    })
    .await;
    members
        .iter()
        .for_each(|member| member.change(|now| now.vote = Some(unanimo_core::Vote::Yes)));
    for answer in held {
        answer.await.unwrap();
    }
    let reply = cluster.submit_at(0, new_transaction(), &[(&a, &large)]).await;
    assert_eq!(
        reply.unwrap(),
        Decision::Commit,
        "the in-flight bytes are released"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn duplicate_submits_are_bounded_in_bytes() {
    let cluster = TestCluster::start_with(1, "[limits]\nin_flight_mib = 4\n").await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    a.change(|a| a.vote = None);
    let large = "x".repeat(48 * 1024);
    let request = submit_request(new_transaction(), &[(&a, &large)]);
    let client = cluster.coordinator(0).await;
    let mut held = tokio::task::JoinSet::new();
    // Duplicate calls have their own budget of twice the 4 MiB limit, which holds 170 of them. The first call
    // does not count.
    for _ in 0..200 {
        let (mut client, request) = (client.clone(), request.clone());
        held.spawn(async move { client.submit(request).await });
    }
    let refused = held.join_next().await.unwrap().unwrap().unwrap_err();
    assert_eq!(
        reason_of(&refused),
        Some(ErrorReason::OutcomeUnknown),
        "{refused}"
    );
    let other = cluster.submit_at(0, new_transaction(), &[(&b, "x")]).await;
    assert_eq!(other.unwrap(), Decision::Commit, "other transactions are served");
    a.change(|a| a.vote = Some(unanimo_core::Vote::Yes));
    let mut answered = 0;
    while let Some(answer) = held.join_next().await {
        answered += usize::from(answer.unwrap().is_ok());
    }
    assert!(answered > 170, "{answered}");
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_calls_are_bounded_in_bytes_whatever_their_operations() {
    let cluster = TestCluster::start_with(1, "[limits]\nin_flight_mib = 4\n").await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    a.change(|a| a.vote = None);
    let large = |member, transaction: unanimo_core::TransactionId| v1::SubmitRequest {
        idempotency_key: transaction.into(),
        attempt: Some(v1::Attempt {
            result: Some(vec![0; 3 << 20].into()),
            ..Default::default()
        }),
        ..submit_request(transaction, &[(member, "x")])
    };
    // Five of these fit into four times the limit.
    let (mut client, mut held) = (cluster.coordinator(0).await, Vec::new());
    for transaction in [(); 5].map(|()| new_transaction()) {
        held.push(submit_until_decided(&client, large(&a, transaction)));
        let prepare = ReceivedMessage::prepare(transaction, Some("x"));
        a.until_received(&prepare).await;
    }
    let sixth = large(&b, new_transaction());
    let refused = until_known(async || client.submit(sixth.clone()).await).await;
    assert_eq!(reason_of(&refused.unwrap_err()), Some(ErrorReason::Overloaded));
    // This would fit by its size on the wire.
    let receipts = commit_with_calls("b", 20_000);
    let refused = until_known(async || client.commit(receipts.clone()).await).await;
    assert_eq!(reason_of(&refused.unwrap_err()), Some(ErrorReason::Overloaded));
    let small = cluster.submit_at(0, new_transaction(), &[(&b, "x")]).await;
    assert_eq!(small.unwrap(), Decision::Commit);
    a.change(|a| a.vote = Some(unanimo_core::Vote::Yes));
    for answer in held {
        answer.await.unwrap();
    }
    until_known(async || client.submit(sixth.clone()).await)
        .await
        .unwrap();
}

/// A commit whose only member has a receipt of so many calls.
fn commit_with_calls(member: &str, calls: u32) -> v1::CommitTransactionRequest {
    let call = |number| v1::receipt::Call {
        number: vec![number],
        operations: 1,
    };
    let receipt = v1::Receipt {
        generation: 1,
        calls: (1..=calls).map(call).collect(),
    };
    v1::CommitTransactionRequest {
        cluster: "test".to_owned(),
        transaction: new_transaction().into(),
        participants: vec![member.to_owned()],
        receipts: [(member.to_owned(), receipt)].into(),
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receipt_of_too_many_calls_is_refused() {
    let cluster = TestCluster::start(1).await;
    let _a = TestParticipant::start(&cluster, "a").await;
    let commit = commit_with_calls("a", 65_537);
    let mut client = cluster.coordinator(0).await;
    let refused = until_known(async || client.commit(commit.clone()).await).await;
    let refused = refused.unwrap_err();
    assert_eq!(reason_of(&refused), Some(ErrorReason::Malformed));
    assert!(refused.message().contains("limit is 65536"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_of_too_many_calls_ends_its_stream() {
    let cluster = TestCluster::start(1).await;
    let first_answer = async |count| {
        let calls = vec![v1::InitiatorCall::default(); count];
        let batch = futures::stream::iter([v1::InitiatorCalls { calls }]);
        let answers = cluster.coordinator(0).await.exchange(batch).await?;
        answers.into_inner().message().await
    };
    until_known(async || first_answer(4096).await).await.unwrap();
    eventually("the refusal of the batch", async || {
        let error = first_answer(4097).await.unwrap_err();
        error.message().contains("more than 4096 calls").then_some(())
    })
    .await;
}

/// R12: a retry gets the original outcome, even if the limits have been lowered since.
#[tokio::test(flavor = "multi_thread")]
async fn lower_limits_do_not_refuse_transactions_committed_under_higher_ones() {
    let mut cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let (long, wide) = (new_transaction(), new_transaction());
    cluster.submit_at(0, long, &[(&a, "12345")]).await.unwrap();
    cluster.submit_at(0, wide, &[(&a, "1"), (&b, "2")]).await.unwrap();
    cluster.stop_node(0).await;
    cluster.configure("[limits]\noperation_bytes = 4\nmembers = 1\n");
    cluster.start_node(0);
    cluster.leader().await;
    let reply = cluster.submit_at(0, long, &[(&a, "12345")]).await;
    assert_eq!(reply.unwrap(), Decision::Commit);
    let reply = cluster.submit_at(0, wide, &[(&a, "1"), (&b, "2")]).await;
    assert_eq!(reply.unwrap(), Decision::Commit);
    let requests: [&[_]; 2] = [&[(&a, "12345")], &[(&a, "1"), (&b, "2")]];
    for branches in requests {
        let error = cluster.submit_at(0, new_transaction(), branches).await;
        assert_eq!(reason_of(&error.unwrap_err()), Some(ErrorReason::Malformed));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn unknown_members_are_refused_by_every_node() {
    let cluster = TestCluster::start(3).await;
    let a = TestParticipant::start(&cluster, "a").await;
    for index in 0..3 {
        let client = cluster.coordinator(index).await;
        let transaction = new_transaction().to_string();
        let abort = v1::AbortTransactionRequest {
            cluster: "test".to_owned(),
            transaction: transaction.clone(),
            participants: vec!["a".to_owned(), "ghost".to_owned()],
            attempt: Default::default(),
            idempotency_key: String::new(),
            identity: String::new(),
        };
        let refused = until_known(async || client.clone().abort(abort.clone()).await).await;
        let error = refused.unwrap_err();
        assert_eq!(
            reason_of(&error),
            Some(ErrorReason::UnknownParticipant),
            "{error}"
        );
        // The call had no effect.
        let outcome = v1::GetOutcomeRequest {
            cluster: "test".to_owned(),
            transaction,
            idempotency_key: String::new(),
            identity: String::new(),
        };
        let reply = until_known(async || client.clone().get_outcome(outcome.clone()).await).await;
        let known = reply.unwrap().into_inner().known;
        assert!(
            matches!(known, Some(v1::get_outcome_reply::Known::Undecided(_))),
            "{known:?}"
        );
    }
    assert!(a.received().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_port_in_use() {
    let cluster = TestCluster::start(1).await;
    let other_folder = tempfile::TempDir::new().unwrap();
    let config = cluster.config_with(0, 1, other_folder.path(), "test");
    let error = refused_without_retry(config).await;
    assert!(
        error.contains(&cluster.address(0)) && error.contains("listen"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_folder_of_another_node_or_cluster_is_refused() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    for index in 0..3 {
        cluster.stop_node(index).await;
    }
    let data = cluster.data(0);
    let error = refused(cluster.config_with(1, 2, &data, "test")).await;
    assert!(error.contains("n1") && error.contains("n2"), "{error}");
    let error = refused(cluster.config_with(0, 1, &data, "elsewhere")).await;
    assert!(error.contains("elsewhere") && error.contains("test"), "{error}");
    // The attempts have not changed the data.
    for index in 0..3 {
        cluster.start_node(index);
    }
    cluster.leader().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_folder_in_use_is_refused() {
    let cluster = TestCluster::start(1).await;
    let mut config = cluster.config(0);
    config.listen = format!("127.0.0.1:{}", crate::cluster::free_port());
    let error = refused_without_retry(config).await;
    assert!(error.contains("in use by another process"), "{error}");
    assert!(cluster.poll_status(0).await.is_some_and(|status| status.ready));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lost_its_disk_is_refused_under_its_id() {
    let mut cluster = TestCluster::start_with_short_elections().await;
    cluster.stop_node(2).await;
    std::fs::remove_dir_all(cluster.data(2)).unwrap();
    let error = refused(cluster.config(2)).await;
    assert!(
        error.contains("disk was lost") && error.contains("add-node"),
        "{error}"
    );
    // The node also refuses a data folder that lacks the log.
    cluster.stop_node(1).await;
    std::fs::remove_dir_all(cluster.data(1).join("log")).unwrap();
    let error = refused(cluster.config(1)).await;
    assert!(error.contains("log"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_error_names_a_data_path_that_is_a_file() {
    let folder = tempfile::TempDir::new().unwrap();
    let file = folder.path().join("data");
    std::fs::write(&file, "not a folder").unwrap();
    let cluster = TestCluster::stopped(1, "");
    let error = refused(cluster.config_with(0, 1, &file, "test")).await;
    assert!(error.contains(file.to_str().unwrap()), "{error}");
    assert!(
        Config::load(Path::new("no/such.toml"))
            .unwrap_err()
            .to_string()
            .contains("no/such.toml")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn begins_beyond_the_rate_limit_are_refused_with_a_retry_hint() {
    let cluster = TestCluster::start_with(1, "[limits]\nbegins_per_second = 10\n").await;
    let a = TestParticipant::start(&cluster, "a").await;
    let mut client = cluster.coordinator(0).await;
    let begin = || v1::BeginRequest {
        spare_ids: 0,
        cluster: "test".to_owned(),
    };
    let started = tokio::time::Instant::now();
    let (mut begun, mut refused) = (0, 0);
    // Loops until 200 calls are refused, because the number of accepted calls depends on the elapsed time.
    while refused < 200 {
        assert!(begun < 1000, "no call is refused");
        match client.begin(begin()).await {
            Ok(_) => begun += 1,
            Err(error) => {
                assert_eq!(reason_of(&error), Some(ErrorReason::Overloaded), "{error}");
                let hint = retry_after(&error).unwrap();
                assert!(hint <= Duration::from_millis(100), "{hint:?}");
                refused += 1;
            }
        }
    }
    let max_begun = 10.0 + started.elapsed().as_secs_f64() * 10.0;
    assert!(
        f64::from(begun) <= max_begun,
        "{begun} in {:?}",
        started.elapsed()
    );
    // Other transactions continue, and a retry succeeds.
    let submitted = cluster.submit_at(0, new_transaction(), &[(&a, "x")]).await;
    assert_eq!(submitted.unwrap(), Decision::Commit);
    eventually("a token", async || client.begin(begin()).await.ok()).await;
}
