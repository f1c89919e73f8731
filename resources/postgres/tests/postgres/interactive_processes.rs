//! Interactive transactions of a service with two processes: a branch stays in the process that was called
//! first.

use std::convert::Infallible;
use std::time::Duration;

use http::{Request, Response};
use tokio::time::timeout;
use tonic::Status;
use tower::{Layer as _, Service as _, ServiceExt as _, service_fn};
use unanimo_client::{Decision, InteractiveTransaction};
use unanimo_participant::{Bytes, Enlistment, JoinLayer};

use crate::cluster::Shop;
use crate::processes::Process;
use crate::support::{Script, TIMEOUT, World, plan, take_seat};

/// Calls a process to take a seat within an interactive transaction. Fails if the process refuses the call.
async fn call(process: &Process, transaction: &InteractiveTransaction, seat: i32) -> Result<(), Status> {
    call_with(process, transaction, take_seat(seat)).await
}

/// Joins an operation to a transaction at a process. Fails if the process refuses the call.
async fn call_with(
    process: &Process,
    transaction: &InteractiveTransaction,
    operation: Bytes,
) -> Result<(), Status> {
    let method = service_fn(async move |request: Request<Bytes>| {
        let (parts, operation) = request.into_parts();
        let mut request = tonic::Request::new(());
        *request.extensions_mut() = parts.extensions;
        let enlistment = Enlistment::of(&request).unwrap().clone();
        Ok::<_, Infallible>(match enlistment.join(operation).await {
            Ok(()) => Response::new(()),
            Err(error) => Status::from(error).into_http(),
        })
    });
    let method = JoinLayer::new(&process.participant).layer(method);
    let mut method = transaction.layer().layer(method);
    // Called in the runtime of the process, so that killing the process closes the connections.
    let called = process.run(async move {
        method
            .ready()
            .await
            .unwrap()
            .call(Request::new(operation))
            .await
            .unwrap()
    });
    let reply = called.await;
    Status::from_header_map(reply.headers()).map_or(Ok(()), Err)
}

/// Sets each heartbeat's timestamp an hour ahead, so that a late heartbeat does not make a process count as
/// dead.
async fn keep_alive(world: &World) {
    let trigger = "create or replace function keep_alive() returns trigger language plpgsql as \
                   $$ begin new.seen = now() + interval '1 hour'; return new; end $$; \
                   drop trigger if exists keep_alive on unanimo_processes; \
                   create trigger keep_alive before insert or update on unanimo_processes \
                   for each row execute function keep_alive(); \
                   update unanimo_processes set seen = now()";
    world.run(trigger).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_branch_commits_whichever_process_receives_the_vote_request() {
    let (world, shop) = (World::new("joined").await, Shop::start().await);
    let one = Process::start(&world.url, shop.without_folder("joined", 1)).await;
    let other = Process::start(&world.url, shop.without_folder("joined", 2)).await;
    keep_alive(&world).await;
    // Coordinators choose a process by the transaction's id, so some vote requests reach the other process.
    for seat in 0..8 {
        let transaction = shop.client().begin(TIMEOUT).await.unwrap();
        call(&one, &transaction, seat).await.unwrap();
        call(&one, &transaction, 100 + seat).await.unwrap();
        assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    }
    world.wait_until("select count(*) = 16 from seats").await;

    let transaction = shop.client().begin(TIMEOUT / 2).await.unwrap();
    call(&one, &transaction, 50).await.unwrap();
    let refused = call(&other, &transaction, 51).await.unwrap_err();
    assert!(
        refused
            .message()
            .contains("send all calls of one transaction to one process"),
        "{refused}"
    );
    // The drop aborts the transaction, and the process that holds the seat releases it.
    drop(transaction);
    let free =
        "select count(*) = 0 from pg_locks where relation = 'seats'::regclass and pid <> pg_backend_pid()";
    world.wait_until(free).await;
    one.kill();
    other.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_decision_goes_to_the_process_that_was_joined() {
    let (world, shop) = (World::new("affinity").await, Shop::start().await);
    let other = Process::start(&world.url, shop.without_folder("affinity", 1)).await;
    let mut options = shop.without_folder("affinity", 2);
    // Without inquiries this process learns only the decisions that are delivered to it.
    options.inquiry_after = Duration::from_secs(3600);
    let joined = Process::start(&world.url, options).await;
    keep_alive(&world).await;
    // A batch fails until the cluster knows both addresses, or if a stall makes the other process adopt a
    // promise.
    let batches = async {
        for end in (16..).step_by(16) {
            let in_doubt = joined.participant.statistics().in_doubt;
            for seat in end - 16..end {
                let transaction = shop.client().begin(TIMEOUT).await.unwrap();
                call(&joined, &transaction, seat).await.unwrap();
                assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
            }
            world
                .wait_until(&format!("select count(*) = {end} from seats"))
                .await;
            if joined.participant.statistics().in_doubt == in_doubt {
                return;
            }
        }
    };
    timeout(TIMEOUT, batches)
        .await
        .expect("the other process got a decision in every batch");
    joined.kill();
    other.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn work_of_a_dead_process_is_aborted_as_retryable() {
    let (world, shop) = (World::new("joined_dead").await, Shop::start().await);
    let one = Process::start(&world.url, shop.without_folder("joined_dead", 1)).await;
    let other = Process::start(&world.url, shop.without_folder("joined_dead", 2)).await;
    let transaction = shop.client().begin(TIMEOUT).await.unwrap();
    call(&one, &transaction, 1).await.unwrap();
    one.kill();
    match transaction.commit(TIMEOUT).await.unwrap() {
        Decision::Abort(reason) => assert!(reason.may_succeed_later(), "{reason}"),
        Decision::Commit => panic!("committed although the branch's process was killed"),
    }
    let again = shop.client().begin(TIMEOUT).await.unwrap();
    call(&other, &again, 1).await.unwrap();
    assert_eq!(again.commit(TIMEOUT).await.unwrap(), Decision::Commit);
    world.wait_until("select count(*) = 1 from seats").await;
    other.kill();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_branch_is_bound_to_its_process() {
    let (world, shop) = (World::new("looking").await, Shop::start().await);
    let mut look = Script::of_methods([&["select * from seats"], &[], &[]]);
    look.only_reads = true;
    let look = look.bytes();
    let start = async |name: &str, port| {
        let options = shop.without_folder(name, port);
        match name {
            "looking" => Process::start(&world.url, options).await,
            _ => Process::start_reserving(&world.url, options).await,
        }
    };
    for (name, port) in [("looking", 1), ("looking_reserving", 3)] {
        let (one, other) = (start(name, port).await, start(name, port + 1).await);
        keep_alive(&world).await;
        // Coordinators choose a process by the transaction's id, so some vote requests reach the other
        // process.
        for _ in 0..8 {
            let transaction = shop.client().begin(TIMEOUT).await.unwrap();
            call_with(&one, &transaction, look.clone()).await.unwrap();
            assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
        }
        let take = format!("insert into seats values ({port}, 'a')");
        let take = plan([&[&take], &[], &[]]);
        // A transaction that has only read is also bound to its process.
        let transaction = shop.client().begin(TIMEOUT).await.unwrap();
        call_with(&one, &transaction, look.clone()).await.unwrap();
        let refused = call_with(&other, &transaction, take.clone()).await.unwrap_err();
        assert!(
            refused.message().contains("another process of this service"),
            "{refused}"
        );
        drop(transaction);
        let transaction = shop.client().begin(TIMEOUT).await.unwrap();
        for operation in [look.clone(), take] {
            call_with(&one, &transaction, operation).await.unwrap();
        }
        assert_eq!(transaction.commit(TIMEOUT).await.unwrap(), Decision::Commit);
        let taken = format!("select exists (select from seats where seat = {port})");
        world.wait_until(&taken).await;
        one.kill();
        other.kill();
    }
}
