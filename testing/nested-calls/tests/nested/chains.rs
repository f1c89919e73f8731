//! Handlers that call other services.

use unanimo_client::{Cause, Decision, Doom};

use crate::proxy::{Fault, behind_proxy};
use crate::service::Step::{Abandon, Call, Ignore, Reply};
use crate::service::Via::{Grpc, Hyper, Reqwest};
use crate::service::{ALL_CLIENTS, join};
use crate::world::{TIMEOUT, World};

#[track_caller]
fn assert_defect(doom: &Doom, text: &str) {
    assert!(
        doom.cause() == Cause::Failed && doom.to_string().contains(text),
        "{doom:?}"
    );
}

#[tokio::test]
async fn a_chain_of_three_commits_or_aborts_as_a_whole() {
    let world = World::new();
    let (a, b, c) = tokio::join!(
        world.participant("a"),
        world.participant("b"),
        world.participant("c")
    );
    for via in ALL_CLIENTS {
        let chain = |last| {
            let inner = b.call(via, [Call(c.call(via, [join(last)])), join("2")]);
            a.call(via, [join("1"), Call(inner), join("4")])
        };
        let transaction = world.begin().await;
        chain("3").make(transaction.layer()).await.unwrap();
        assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
        assert_eq!(
            world.take_committed().await,
            ["a 1", "a 4", "b 2", "c 3"],
            "{via:?}"
        );

        let transaction = world.begin().await;
        chain("overdraw").make(transaction.layer()).await.unwrap_err();
        let Doom::Refused { participant, reason } = world.doom_of(transaction).await else {
            panic!("{via:?} loses the refusal");
        };
        let value: Vec<String> = reason.value().unwrap().parse().unwrap();
        assert_eq!((participant.as_str(), value[1].as_str()), ("c", "5; 7"));
    }
}

#[tokio::test]
async fn a_diamond_commits_through_services_that_join_nothing() {
    let world = World::new();
    let (idle, leaf, intermediary) = tokio::join!(
        world.participant("idle"),
        world.participant("leaf"),
        world.intermediary()
    );
    let left = idle.call(Grpc, [Call(leaf.call(Hyper, [join("left")]))]);
    let right = intermediary.call(Reqwest, [Call(leaf.call(Grpc, [join("right")]))]);
    let transaction = world.begin().await;
    intermediary
        .call(Hyper, [])
        .make(transaction.layer())
        .await
        .unwrap();
    intermediary
        .call(Grpc, [Call(left), Call(right)])
        .make(transaction.layer())
        .await
        .unwrap();
    assert_eq!(transaction.participants(), ["leaf".parse().unwrap()].into());
    assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    assert_eq!(world.take_committed().await, ["leaf left", "leaf right"]);
}

#[tokio::test]
async fn calls_nest_sixteen_deep() {
    let world = World::new();
    let (leaf, intermediary) = tokio::join!(world.participant("leaf"), world.intermediary());
    let chain = |depth| {
        let innermost = leaf.call(Hyper, [join("deep")]);
        (1..depth).fold(innermost, |inner, level| {
            intermediary.call(ALL_CLIENTS[level % 3], [Ignore(inner)])
        })
    };
    let transaction = world.begin().await;
    chain(16).make(transaction.layer()).await.unwrap();
    assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    assert_eq!(world.take_committed().await, ["leaf deep"]);

    let transaction = world.begin().await;
    chain(17).make(transaction.layer()).await.unwrap();
    assert_defect(&world.doom_of(transaction).await, "at most 16 deep");
}

#[tokio::test]
async fn a_cycle_is_refused_even_if_its_error_is_ignored() {
    let world = World::new();
    let (a, b, intermediary) = tokio::join!(
        world.participant("a"),
        world.participant("b"),
        world.intermediary()
    );
    for via in ALL_CLIENTS {
        let back = intermediary.call(via, [Ignore(a.call(via, [join("3")]))]);
        let cycle = a.call(via, [join("1"), Call(b.call(via, [join("2"), Call(back)]))]);
        let transaction = world.begin().await;
        cycle.make(transaction.layer()).await.unwrap();
        assert_defect(&world.doom_of(transaction).await, "cycle: a -> b -> a");
    }
}

#[tokio::test]
async fn an_ignored_error_dooms_the_transaction_unless_its_call_joined_nothing() {
    let world = World::new();
    let (a, b, absent) = (
        world.participant("a").await,
        world.participant("b").await,
        world.absent_service(),
    );
    for via in ALL_CLIENTS {
        let transaction = world.begin().await;
        let failing = b.call(via, [join("half"), Reply(500)]);
        a.call(via, [Ignore(failing), join("1")])
            .make(transaction.layer())
            .await
            .unwrap();
        assert_defect(
            &world.doom_of(transaction).await,
            "after participant b had joined",
        );

        let transaction = world.begin().await;
        let harmless = [
            Ignore(b.call(via, [Reply(500)])),
            Ignore(absent.call(via, [])),
            join("1"),
        ];
        a.call(via, harmless).make(transaction.layer()).await.unwrap();
        assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
        assert_eq!(world.take_committed().await, ["a 1"], "{via:?}");
    }
}

#[tokio::test]
async fn a_nested_call_without_a_reply_dooms_the_transaction() {
    let world = World::new();
    let (a, b) = tokio::join!(world.participant("a"), world.participant("b"));
    let transaction = world.begin().await;
    a.call(Hyper, [join("1"), Abandon])
        .make(transaction.layer())
        .await
        .unwrap();
    assert_defect(&world.doom_of(transaction).await, "1 of its calls in flight");

    let b = behind_proxy(&b, [Fault::LostReply]).await;
    let transaction = world.begin().await;
    a.call(Hyper, [join("1"), Ignore(b.call(Hyper, []))])
        .make(transaction.layer())
        .await
        .unwrap();
    assert_eq!(world.doom_of(transaction).await.cause(), Cause::Busy);
}

#[tokio::test]
async fn a_repeated_outer_call_commits_the_work_of_one_run_or_nothing() {
    let world = World::new();
    let (x, y, intermediary) = tokio::join!(
        world.participant("x"),
        world.participant("y"),
        world.intermediary()
    );
    let plan = [
        Ignore(x.call(Grpc, [join("1")])),
        Ignore(y.call(Reqwest, [join("2")])),
    ];
    // In the mixed case no call fails, because the other run reaches y as call 1.1, and this one as 1.2.
    let other_run = vec![Call(y.call(Hyper, [join("other")]))];
    let outer = behind_proxy(
        &intermediary,
        [Fault::LateCopy, Fault::RetryAfter(other_run), Fault::Retry],
    )
    .await;
    let run = async || {
        let transaction = world.begin().await;
        outer
            .call(Reqwest, plan.clone())
            .make(transaction.layer())
            .await
            .unwrap();
        transaction
    };
    assert_eq!(run().await.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    assert_eq!(world.take_committed().await, ["x 1", "y 2"]);

    let mixed = run().await.commit(TIMEOUT).await.unwrap();
    assert!(
        matches!(&mixed, Decision::Abort(reason) if reason.cause() == Cause::WorkLost),
        "{mixed}"
    );
    assert_eq!(world.take_committed().await, [""; 0]);

    assert_eq!(run().await.doom().unwrap().cause(), Cause::WorkLost);
}

#[tokio::test]
async fn a_call_without_its_number_is_refused_at_any_depth() {
    let world = World::new();
    let (a, b) = tokio::join!(world.participant("a"), world.participant("b"));
    let stripped = behind_proxy(&b, [Fault::NoNumber, Fault::NoNumber]).await;
    let direct = || stripped.call(Hyper, [join("1")]);
    for call in [direct(), a.call(Hyper, [Call(direct())])] {
        let transaction = world.begin().await;
        let error = call.make(transaction.layer()).await.unwrap_err();
        assert!(
            error.to_string().contains("unanimo-call must be given"),
            "{error}"
        );
        assert_defect(&world.doom_of(transaction).await, "400");
    }
}

#[tokio::test]
async fn too_many_reports_abort_the_transaction_instead_of_overflowing_a_header() {
    let world = World::new();
    let (leaf, intermediary) = tokio::join!(world.participant("leaf"), world.intermediary());
    let calls = |count| intermediary.call(Grpc, vec![Call(leaf.call(Hyper, [join("1")])); count]);
    let transaction = world.begin().await;
    calls(60).make(transaction.layer()).await.unwrap();
    assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    assert_eq!(world.take_committed().await.len(), 60);

    let transaction = world.begin().await;
    calls(250).make(transaction.layer()).await.unwrap();
    assert_defect(&world.doom_of(transaction).await, "the limit is 8192");
}

#[tokio::test]
async fn a_redirect_cannot_hide_joined_work() {
    let world = World::new();
    let a = world.participant("a").await;
    for (plan, text) in [
        (vec![join("1"), Reply(303)], "must not reply with a redirect"),
        (vec![Reply(307)], "redirected from / to /elsewhere"),
    ] {
        let transaction = world.begin().await;
        transaction.send(a.call(Reqwest, plan).request()).await.unwrap();
        assert_defect(&world.doom_of(transaction).await, text);
    }
}
