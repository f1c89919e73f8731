//! Interactive transactions under idempotency keys.

use std::sync::atomic::{AtomicU32, Ordering};

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, Request, Response};
use axum::{Router, routing::post};
use http_body_util::BodyExt as _;
use tower::{BoxError, ServiceExt as _};
use unanimo_client::{Client, InteractiveTransaction, KeyStatus, Outcome, SubmitError, Vote};
use unanimo_harness::{wait_until, within_patience};

use crate::proxy::{Fault, behind_proxy};
use crate::service::Step::{BreakOff, Call, Ignore, Reply};
use crate::service::Via::{Grpc, Hyper, Reqwest};
use crate::service::{ALL_CLIENTS, Service, hyper_client, join, reqwest_client, serve};
use crate::world::{TIMEOUT, World};

/// Runs `function` with the number of its run, from 1. Returns the outcome and the number of runs.
async fn interact(
    client: &Client,
    key: &str,
    function: impl AsyncFn(&InteractiveTransaction, u32) -> Result<Vote, BoxError>,
) -> (Outcome, u32) {
    let runs = AtomicU32::new(0);
    let counted = async |transaction: &InteractiveTransaction| {
        function(transaction, runs.fetch_add(1, Ordering::Relaxed) + 1).await
    };
    let outcome = within_patience(key, client.transaction(key).timeout(TIMEOUT).interact(counted)).await;
    (outcome.unwrap(), runs.into_inner())
}

/// Checks that another process gets this outcome without running its function.
async fn assert_final(world: &World, key: &str, outcome: &Outcome) {
    let (again, runs) = interact(&world.other_client(), key, async |_, _| Ok(Vote::Yes)).await;
    assert_eq!(
        (summary(&again), again.transaction(), runs),
        (summary(outcome), outcome.transaction(), 0)
    );
}

fn summary(outcome: &Outcome) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    match outcome {
        Outcome::Committed(done) => {
            format!("committed {}", text(done.own_result.as_ref().unwrap().as_bytes()))
        }
        Outcome::Refused(refused) => format!("refused {}", text(refused.refusal.value().unwrap().as_bytes())),
        Outcome::Failed(failure) => format!("failed {}", failure.cause),
    }
}

#[tokio::test]
async fn a_handler_of_axum_answers_each_retry_with_the_same_bytes() {
    async fn book(State((client, seats)): State<(Client, Service)>, key: String) -> String {
        let outcome = client
            .transaction(&key)
            .timeout(TIMEOUT)
            .interact(async |transaction| {
                let request = seats.call(Reqwest, [join(&key)]).request();
                transaction.send(request).await?.error_for_status()?;
                Ok(Vote::yes(transaction.transaction().to_string()))
            });
        summary(&outcome.await.unwrap())
    }
    let world = World::new();
    let state = (world.client.clone(), world.participant("seats").await);
    let url = serve(Router::new().route("/", post(book)).with_state(state)).await;
    let request = async || {
        reqwest_client()
            .post(&url)
            .body("k")
            .send()
            .await
            .unwrap()
            .text()
            .await
            .unwrap()
    };
    let answers = futures::future::join_all([request(), request(), request(), request()]).await;
    assert!(answers[0].starts_with("committed"), "{answers:?}");
    assert_eq!(answers, vec![request().await; 4]);
    assert_eq!(world.take_committed().await, ["seats k"]);
}

#[tokio::test]
async fn a_refusal_is_final() {
    let world = World::new();
    let (a, b) = tokio::join!(world.participant("a"), world.participant("b"));
    let overdraw = || [join("1"), Call(b.call(Grpc, [join("overdraw")]))];
    let of_member = r#"refused ["insufficient funds","5; 7"]"#;
    let own = || Ok(Vote::refuse("own"));
    type Answer = fn() -> Result<Vote, BoxError>;
    let cases: [(&str, Vec<_>, Answer, &str); 6] = [
        ("without members", vec![], own, r#"refused "own""#),
        ("with a member", vec![join("1")], own, r#"refused "own""#),
        (
            "after a 409",
            vec![join("1"), Reply(409)],
            own,
            r#"refused "own""#,
        ),
        ("translated", overdraw().into(), own, r#"refused "own""#),
        ("as an error", overdraw().into(), || Err("409".into()), of_member),
        ("ignored", overdraw().into(), || Ok(Vote::Yes), of_member),
    ];
    for (key, plan, answer, expected) in cases {
        let (outcome, runs) = interact(&world.client, key, async |transaction, _| {
            let _ = a.call(Hyper, plan.clone()).make(transaction.layer()).await;
            answer()
        })
        .await;
        assert_eq!((summary(&outcome).as_str(), runs), (expected, 1), "{key}");
        assert_final(&world, key, &outcome).await;
        assert_eq!(world.take_committed().await, [""; 0]);
    }
}

#[tokio::test]
async fn a_refusal_after_an_accident_is_not_final() {
    let world = World::new();
    let (a, b, absent) = (
        world.participant("a").await,
        world.participant("b").await,
        world.absent_service(),
    );
    let mut accidents = vec![
        a.call(Hyper, [Reply(503)]),
        a.call(Hyper, [join("1"), Reply(503)]),
        a.call(Hyper, [Ignore(b.call(Hyper, [Reply(503)])), Reply(409)]),
    ];
    accidents.extend(ALL_CLIENTS.map(|via| absent.call(via, [])));
    for (index, accident) in accidents.iter().enumerate() {
        let (outcome, _) = interact(&world.client, &format!("k{index}"), async |transaction, run| {
            let working = a.call(Hyper, [join("1")]);
            let called = if run == 1 { accident } else { &working }
                .make(transaction.layer())
                .await;
            Ok(called.map_or(Vote::refuse("sold out"), |()| Vote::yes(run)))
        })
        .await;
        assert_eq!(summary(&outcome), "committed 2", "{index}");
        assert_eq!(world.take_committed().await, ["a 1"]);
    }
}

#[tokio::test]
async fn a_reply_that_breaks_off_after_its_head_is_an_accident() {
    let world = World::new();
    let a = world.participant("a").await;
    for via in [Hyper, Reqwest] {
        let (outcome, runs) = interact(&world.client, &format!("{via:?}"), async |transaction, run| {
            let plan = [join("1")].into_iter().chain((run == 1).then_some(BreakOff));
            Ok(
                match a.call(via, Vec::from_iter(plan)).make(transaction.layer()).await {
                    Ok(()) => Vote::yes(run),
                    Err(_) => Vote::refuse("no answer"),
                },
            )
        })
        .await;
        assert_eq!(
            (summary(&outcome), runs),
            ("committed 2".to_owned(), 2),
            "{via:?}"
        );
        assert_eq!(world.take_committed().await, ["a 1"]);
    }
}

#[tokio::test]
async fn an_ignored_error_in_the_trailers_commits_nothing() {
    let world = World::new();
    let a = world.participant("a").await;
    let fail_late = |reply: Response<_>| {
        let trailers = HeaderMap::from_iter([(tonic::Status::GRPC_STATUS, 13.into())]);
        reply.map(|body| Body::new(body).with_trailers(std::future::ready(Some(Ok(trailers)))))
    };
    let (outcome, _) = interact(&world.client, "k", async |transaction, _| {
        let request = Request::post(&a.http).header("content-type", "application/json");
        let request = request.body(Body::from(serde_json::to_string(&[join("1")])?))?;
        let channel = transaction.channel(hyper_client().map_response(fail_late));
        channel.oneshot(request).await?.into_body().collect().await?;
        Ok(Vote::yes(1))
    })
    .await;
    assert_eq!(summary(&outcome), "failed failed");
    assert_eq!(world.take_committed().await, [""; 0]);
}

#[tokio::test]
async fn neither_a_call_that_was_not_understood_nor_a_read_only_vote_is_an_answer() {
    let world = World::new();
    let a = world.participant("a").await;
    for status in [401, 405, 415] {
        let (outcome, _) = interact(&world.client, "k", async |transaction, _| {
            let reply = transaction
                .send(a.call(Reqwest, [Reply(status)]).request())
                .await?;
            assert_eq!(reply.url().as_str(), a.http);
            Ok(Vote::refuse(reply.status().as_u16()))
        })
        .await;
        assert_eq!(summary(&outcome), "failed failed", "{status}");
    }
    let (outcome, _) = interact(&world.client, "k", async |transaction, _| {
        a.call(Hyper, [join("1")]).make(transaction.layer()).await?;
        Ok(Vote::ReadOnly)
    })
    .await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome}");
    assert_eq!(world.take_committed().await, [""; 0]);
}

#[tokio::test]
async fn a_refusal_that_does_not_await_a_call_is_not_final() {
    let world = World::new();
    let (outcome, _) = interact(&world.client, "k", async |transaction, _| {
        let silent = tower::service_fn(|_: Request<()>| {
            std::future::pending::<Result<Response<Body>, tonic::Status>>()
        });
        tokio::spawn(tower::Service::call(
            &mut transaction.channel(silent),
            Request::new(()),
        ));
        Ok(Vote::refuse("too slow"))
    })
    .await;
    assert_eq!(summary(&outcome), "failed failed");
}

#[tokio::test]
async fn a_defect_fails_the_call_and_leaves_the_key_to_a_later_one() {
    let world = World::new();
    let a = world.participant("a").await;
    type Answer = fn() -> Result<Vote, BoxError>;
    let defects: [(Vec<_>, Answer); 5] = [
        (vec![join("1")], || Err("a bug".into())),
        (vec![join("1"), Reply(404)], || Err("404".into())),
        (vec![join("1"), Reply(500)], || Ok(Vote::refuse("sold out"))),
        (vec![Reply(500)], || Ok(Vote::refuse("sold out"))),
        (vec![], || Ok(Vote::Yes)),
    ];
    for (plan, answer) in defects {
        let (outcome, runs) = interact(&world.client, "k", async |transaction, _| {
            let _ = a.call(Hyper, plan.clone()).make(transaction.layer()).await;
            answer()
        })
        .await;
        assert_eq!(
            (summary(&outcome).as_str(), runs),
            ("failed failed", 1),
            "{outcome}"
        );
        assert_eq!(
            world.client.look_up("k", TIMEOUT).await.unwrap(),
            KeyStatus::Unused
        );
    }
    let (outcome, _) = interact(&world.client, "k", async |transaction, run| {
        a.call(Hyper, [join("1")]).make(transaction.layer()).await?;
        Ok(if run == 1 {
            Vote::busy("not yet")
        } else {
            Vote::yes(run)
        })
    })
    .await;
    assert_eq!(summary(&outcome), "committed 2");
    assert_eq!(world.take_committed().await, ["a 1"]);
}

/// After a lost reply the client does not know who holds the locks that its next attempt needs.
#[tokio::test]
async fn a_retry_does_not_wait_for_the_work_of_a_lost_or_repeated_call() {
    let world = World::new();
    let (a, b) = tokio::join!(world.participant("a"), world.participant("b"));
    for (key, fault) in [("lost", Fault::LostReply), ("repeated", Fault::Retry)] {
        let outer = behind_proxy(&a, [fault]).await;
        let (outcome, runs) = interact(&world.client, key, async |transaction, run| {
            let plan = [join("lock"), Call(b.call(Hyper, [join("lock")]))];
            outer.call(Reqwest, plan).make(transaction.layer()).await?;
            Ok(Vote::yes(run))
        })
        .await;
        assert!(
            runs > 1 && summary(&outcome) == format!("committed {runs}"),
            "{outcome}"
        );
        assert_final(&world, key, &outcome).await;
        assert_eq!(world.take_committed().await, ["a lock", "b lock"]);
    }
}

#[tokio::test]
async fn the_work_of_a_lost_call_does_not_cause_a_final_refusal() {
    let world = World::new();
    let seats = behind_proxy(&world.participant("seats").await, [Fault::LostReply]).await;
    let (outcome, _) = interact(&world.client, "k", async |transaction, run| {
        if run == 3 {
            world.take_committed().await;
        }
        seats
            .call(Hyper, [join("last seat")])
            .make(transaction.layer())
            .await?;
        Ok(Vote::yes(run))
    })
    .await;
    assert_eq!(summary(&outcome), "committed 3");
}

#[tokio::test]
async fn an_attempt_follows_an_aborted_commit() {
    let world = World::new();
    let (x, intermediary) = tokio::join!(world.participant("x"), world.intermediary());
    let other_run = vec![Call(x.call(Hyper, [])), Call(x.call(Hyper, [join("other")]))];
    let outer = behind_proxy(&intermediary, [Fault::RetryAfter(other_run)]).await;
    let (outcome, _) = interact(&world.client, "k", async |transaction, run| {
        outer
            .call(Hyper, [Call(x.call(Hyper, [join("1")]))])
            .make(transaction.layer())
            .await?;
        assert_eq!(transaction.doom(), None);
        Ok(Vote::yes(run))
    })
    .await;
    assert_eq!(summary(&outcome), "committed 2");
    assert_eq!(world.take_committed().await, ["x 1"]);
}

#[tokio::test]
async fn a_process_that_is_overtaken_gets_the_outcome_of_the_other() {
    let world = World::new();
    let (a, other) = (world.participant("a").await, world.other_client());
    type Answer = fn() -> Result<Vote, BoxError>;
    let answers: [(&str, Answer); 3] = [
        ("yes", || Ok(Vote::yes("slow"))),
        ("no", || Ok(Vote::refuse("duplicate"))),
        ("error", || Err("duplicate".into())),
    ];
    for (key, answer) in answers {
        let (outcome, _) = interact(&world.client, key, async |transaction, _| {
            a.call(Hyper, [join("slow")]).make(transaction.layer()).await?;
            let _ = interact(&other, key, async |transaction, _| {
                a.call(Hyper, [join("fast")]).make(transaction.layer()).await?;
                Ok(Vote::yes("fast"))
            })
            .await;
            answer()
        })
        .await;
        assert_eq!(summary(&outcome), r#"committed "fast""#, "{key}");
        assert_eq!(world.take_committed().await, ["a fast"]);
    }
}

#[tokio::test]
async fn the_commit_of_an_initiator_that_died_answers_the_retry() {
    let world = World::new();
    let a = world.participant("a").await;
    world.ledger.holds_votes.send_replace(true);
    let dying = world.other_client();
    let first = interact(&dying, "k", async |transaction, _| {
        a.call(Hyper, [join("first")]).make(transaction.layer()).await?;
        Ok(Vote::yes("first"))
    });
    let is_voting = async || world.ledger.votes_requested.load(Ordering::Relaxed) > 0;
    tokio::select! {
        (outcome, _) = first => panic!("{outcome} without a vote"),
        () = wait_until("the commit has arrived", is_voting) => {}
    }
    // A failure would claim that nothing commits.
    let failing = world
        .client
        .transaction("k")
        .timeout(TIMEOUT)
        .interact(async |_| Err("a bug".into()));
    assert!(matches!(failing.await, Err(SubmitError::KeyUnknown { .. })));

    let (outcome, runs) = interact(&world.client, "k", async |transaction, _| {
        a.call(Hyper, [join("second")]).make(transaction.layer()).await?;
        world.ledger.holds_votes.send_replace(false);
        Ok(Vote::yes("second"))
    })
    .await;
    assert_eq!((summary(&outcome).as_str(), runs), (r#"committed "first""#, 1));
    assert_final(&world, "k", &outcome).await;
    assert_eq!(world.take_committed().await, ["a first"]);
}
