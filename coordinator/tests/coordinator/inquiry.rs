//! Inquiries of participants in doubt (R5): batched in one call, and answered individually.

use unanimo_core::{Decision, Timestamp, TransactionId};
use unanimo_harness::eventually;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::{ErrorReason, encode_names, v1};

use crate::cluster::{ReceivedMessage, TestCluster, TestParticipant, new_transaction, no, request_hash};

const DAY_MS: u64 = 86_400_000;

pub(crate) async fn inquire(
    cluster: &TestCluster,
    index: usize,
    inquirer: &str,
    inquiries: &[v1::Inquiry],
) -> Vec<(String, Answer)> {
    let request = v1::InquireRequest {
        cluster: "test".to_owned(),
        participant: inquirer.to_owned(),
        inquiries: inquiries.to_vec(),
    };
    let mut client = cluster.coordinator(index).await;
    let reply = client.inquire(request).await.unwrap().into_inner();
    let answers = reply.answers.into_iter();
    answers
        .map(|result| (result.transaction, result.answer.unwrap()))
        .collect()
}

/// The answer to a single inquiry.
pub(crate) async fn inquire_one(
    cluster: &TestCluster,
    index: usize,
    inquirer: &TestParticipant,
    inquiry: v1::Inquiry,
) -> Answer {
    let answers = inquire(cluster, index, inquirer.name().as_str(), &[inquiry]).await;
    assert_eq!(answers.len(), 1);
    answers.into_iter().next().unwrap().1
}

/// An inquiry about a transaction of a and b.
pub(crate) fn inquiry(transaction: TransactionId, branches: &[(&TestParticipant, &str)]) -> v1::Inquiry {
    v1::Inquiry {
        transaction: transaction.to_string(),
        request_hash: request_hash(branches).as_bytes().to_vec().into(),
        members: Some(encode_names(["a", "b"])),
    }
}

async fn is_undecided(cluster: &TestCluster, transaction: &str) -> bool {
    let request = v1::GetOutcomeRequest {
        cluster: "test".to_owned(),
        transaction: transaction.to_owned(),
        idempotency_key: String::new(),
        identity: String::new(),
    };
    let known = eventually("a leader's answer", async || {
        let mut client = cluster.coordinator(cluster.leader().await).await;
        Some(client.get_outcome(request.clone()).await.ok()?.into_inner().known)
    })
    .await;
    matches!(known, Some(v1::get_outcome_reply::Known::Undecided(_)))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_inquiry_does_not_block_the_rest_of_its_batch() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let branches = [(&a, "x"), (&b, "y")];
    let good = || inquiry(new_transaction(), &branches);
    let with_members = |members: Vec<String>| v1::Inquiry {
        members: Some(encode_names(members.iter().map(String::as_str))),
        ..good()
    };
    for index in 0..3 {
        let bad = [
            (
                with_members(vec!["a".to_owned(), "ghost".to_owned()]),
                ErrorReason::UnknownParticipant,
                "ghost",
            ),
            (
                with_members(vec!["b".to_owned()]),
                ErrorReason::Malformed,
                "not among the members",
            ),
            (
                with_members((0..65).map(|n| format!("p{n}")).chain(["a".to_owned()]).collect()),
                ErrorReason::Malformed,
                "66 participants",
            ),
            (with_members(Vec::new()), ErrorReason::Malformed, "members"),
            (
                v1::Inquiry {
                    request_hash: vec![7; 31].into(),
                    ..good()
                },
                ErrorReason::Malformed,
                "31 bytes",
            ),
            (
                v1::Inquiry {
                    transaction: "t1".to_owned(),
                    ..good()
                },
                ErrorReason::Malformed,
                "\"t1\" is not a UUID",
            ),
        ];
        // Valid inquiries at the beginning, in the middle and at the end.
        let mut inquiries: Vec<v1::Inquiry> = bad.iter().map(|(inquiry, ..)| inquiry.clone()).collect();
        let in_doubt = [good(), good(), good()];
        for (at, inquiry) in [0, 4, inquiries.len() + 2].into_iter().zip(&in_doubt) {
            inquiries.insert(at, inquiry.clone());
        }
        let asked: Vec<String> = inquiries.iter().map(|asked| asked.transaction.clone()).collect();
        // Polls, because a node without a leader reports only recorded decisions and refuses only malformed
        // inquiries.
        let result = eventually("a decision or a refusal for each inquiry", async || {
            let result = inquire(&cluster, index, "a", &inquiries).await;
            let answers = || result.iter().map(|(_, answer)| answer);
            let decided = answers().filter(|answer| matches!(answer, Answer::Committed(_)));
            let refused = answers().filter(|answer| matches!(answer, Answer::Refused(_)));
            let counts = (decided.count(), refused.count());
            (counts == (in_doubt.len(), bad.len())).then_some(result)
        })
        .await;
        assert!(
            result.iter().map(|(transaction, _)| transaction).eq(&asked),
            "{result:?}"
        );
        for (inquiry, reason, expected_text) in &bad {
            let (_, answer) = result.iter().find(|(tx, _)| *tx == inquiry.transaction).unwrap();
            let Answer::Refused(refused) = answer else {
                panic!("{expected_text}: {answer:?}")
            };
            assert_eq!(refused.reason, reason.as_str(), "{refused:?}");
            assert!(
                refused.message.contains(expected_text),
                "{expected_text}: {refused:?}"
            );
            if inquiry.transaction == "t1" {
                continue;
            }
            assert!(
                is_undecided(&cluster, &inquiry.transaction).await,
                "nothing is recorded: {expected_text}"
            );
            let asked = ReceivedMessage::Prepare {
                transaction: inquiry.transaction.clone(),
                operation: None,
            };
            assert!(
                !a.received().contains(&asked),
                "no participant gets a Prepare: {expected_text}"
            );
        }
    }
}

/// R7: retention counts from the time in the id, so a leader that adopts an id from the future would keep its
/// record for too long.
#[tokio::test(flavor = "multi_thread")]
async fn a_far_future_id_is_not_adopted() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.vote_again = Some(no("never saw it")));
    let branches = [(&a, "x"), (&b, "y")];
    let ahead = Timestamp::from_unix_ms(new_transaction().timestamp().unix_ms() + DAY_MS);
    let ahead = inquiry(TransactionId::new(ahead, 1), &branches);
    for index in 0..3 {
        let refused = eventually("a refusal", async || {
            match inquire_one(&cluster, index, &a, ahead.clone()).await {
                // The leader has not read the clocks yet.
                Answer::Undecided(_) => None,
                answer => Some(answer),
            }
        })
        .await;
        let Answer::Refused(refused) = refused else {
            panic!("{refused:?}")
        };
        assert_eq!(refused.reason, ErrorReason::Premature.as_str(), "{refused:?}");
    }
    assert!(
        is_undecided(&cluster, &ahead.transaction).await,
        "nothing is recorded"
    );
    assert!(
        a.received().is_empty(),
        "no participant is called: {:?}",
        a.received()
    );
}

/// R6: a participant stays bound by its Yes, so it must get a decision even if the node's limits have been
/// lowered since.
#[tokio::test(flavor = "multi_thread")]
async fn a_lowered_member_limit_does_not_block_inquiries() {
    let cluster = TestCluster::start_with(1, "[limits]\nmembers = 1\n").await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let inquiry = inquiry(new_transaction(), &[(&a, "x"), (&b, "y")]);
    eventually("a decision", async || {
        match inquire_one(&cluster, 0, &a, inquiry.clone()).await {
            Answer::Undecided(_) => None,
            answer => {
                assert!(matches!(answer, Answer::Committed(_)), "{answer:?}");
                Some(())
            }
        }
    })
    .await;
}

async fn until_decided(cluster: &TestCluster, inquirer: &TestParticipant, inquiry: v1::Inquiry) -> Answer {
    eventually("a decision", async || {
        // Any node may answer.
        for index in 0..3 {
            match inquire_one(cluster, index, inquirer, inquiry.clone()).await {
                Answer::Undecided(_) => {}
                decided @ (Answer::Committed(_) | Answer::Aborted(_)) => return Some(decided),
                Answer::Refused(refused) => panic!("{refused:?}"),
            }
        }
        None
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inquiry_about_a_fully_prepared_transaction_commits_it() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    let t = new_transaction();
    let branches = [(&a, "x"), (&b, "y")];
    let inquiry = inquiry(t, &branches);
    assert!(matches!(
        until_decided(&cluster, &a, inquiry).await,
        Answer::Committed(_)
    ));
    b.until_received(&ReceivedMessage::prepare(t, None)).await;
    b.until_received(&ReceivedMessage::commit(t)).await;
    // A retry of the initiator has the same outcome.
    assert_eq!(
        cluster.submit_at(0, t, &branches).await.unwrap(),
        Decision::Commit
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_prepare_is_not_a_vote() {
    let cluster = TestCluster::start(1).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    // A prepared member may refuse a duplicate Prepare, because its limits were lowered or another service
    // has taken over its address.
    for reason in [
        ErrorReason::Malformed,
        ErrorReason::WrongCluster,
        ErrorReason::WrongTarget,
        ErrorReason::RequestMismatch,
    ] {
        let branches = [(&a, "x"), (&b, "y")];
        let (adopted, submitted) = (new_transaction(), new_transaction());
        b.change(|b| b.refuses = Some(reason));
        inquire_one(&cluster, 0, &a, inquiry(adopted, &branches)).await;
        let submitting = cluster.submit_at(0, submitted, &branches);
        let refusing = async {
            b.until_received(&ReceivedMessage::prepare(adopted, None)).await;
            b.until_received(&ReceivedMessage::prepare(submitted, Some("y")))
                .await;
            b.change(|b| b.refuses = None);
        };
        let (result, ()) = tokio::join!(submitting, refusing);
        assert_eq!(result.unwrap(), Decision::Commit, "{reason:?}");
        let result = cluster.submit_at(0, adopted, &branches).await.unwrap();
        assert_eq!(result, Decision::Commit, "{reason:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_inquiry_about_a_partly_prepared_transaction_is_answered_by_a_recorded_abort() {
    let cluster = TestCluster::start(3).await;
    let (a, b) = (
        TestParticipant::start(&cluster, "a").await,
        TestParticipant::start(&cluster, "b").await,
    );
    b.change(|b| b.vote_again = Some(no("never saw it")));
    let t = new_transaction();
    let branches = [(&a, "x"), (&b, "y")];
    let inquiry = inquiry(t, &branches);
    assert!(matches!(
        until_decided(&cluster, &a, inquiry.clone()).await,
        Answer::Aborted(_)
    ));
    for index in 0..3 {
        // The abort is recorded, so that no later Submit can commit the transaction.
        let result = cluster.submit_at(index, t, &branches).await.unwrap();
        assert!(matches!(result, Decision::Abort(_)), "{result}");
    }
    // Another request under this id can never commit either, so its branches are aborted.
    let other = v1::Inquiry {
        request_hash: vec![9; 32].into(),
        ..inquiry
    };
    assert!(matches!(
        until_decided(&cluster, &a, other).await,
        Answer::Aborted(_)
    ));
}
