//! A read right after the answer to a commit finds the rows of all members.

use std::time::{Duration, Instant};

use futures::future::join_all;
use unanimo_client::{Answer, Decision, Operation};
use unanimo_core::coordinator::MAX_APPLIED_WAIT;
use unanimo_participant::{Bytes, ParticipantOptions};

use super::contention::call;
use crate::admin::PREPARES_WITHOUT_FOLDER;
use crate::dialect::{Session, connect_batching};
use crate::suite::batches::{BatchedSteps, steps};
use crate::suite::cluster::Shop;
use crate::suite::support::{
    TIMEOUT, World, connect_preparing, connect_reserving, operation, patient_options, plan,
};

/// Several initiators, so that commits are batched.
const INITIATORS: usize = 8;
/// A `sync_after` that outlasts the wait of an answer, so that only notices are in time.
const SLOW_SYNC: Duration = Duration::from_secs(3);
/// The answers of one initiator that may name a member after a quick vote, besides a tenth of its reads. A
/// stall causes one a second.
const LATE_ANSWERS: usize = 30;
/// A vote that takes longer shows a saturated machine, on which members are late although their notices work.
const QUICK_VOTE: Duration = Duration::from_millis(300);
/// How long an initiator tries to get one commit that all members have applied in time.
const PATIENCE: Duration = Duration::from_secs(300);

/// Commits transactions with distinct numbers, and requires that a read finds the rows of all members as
/// soon as one is answered. `UNANIMO_READS` sets the number of reads.
///
/// An answer that names a member, as after a stall, promises nothing and is not followed by a read. It must
/// have waited its full time. A transaction that a stall aborts is replaced by the next one.
async fn read_after_each_commit(world: &World, members: usize, commit: impl AsyncFn(usize) -> Answer) {
    world
        .run("create table written (number bigint, member int, primary key (number, member))")
        .await;
    let reads = std::env::var("UNANIMO_READS").map_or(200, |count| count.parse::<usize>().unwrap());
    let initiator = async |first: usize| {
        // Stays open, because a login would give a late commit time to catch up.
        let mut reader = Session::open(world).await;
        let (mut numbers, mut late) = ((first..).step_by(INITIATORS), 0);
        for _ in (first..reads).step_by(INITIATORS) {
            let deadline = Instant::now() + PATIENCE;
            for number in numbers.by_ref() {
                let begun = Instant::now();
                let answer = commit(number).await;
                assert!(begun < deadline, "no commit is applied in time: {answer:?}");
                if let Decision::Abort(reason) = &answer.decision {
                    assert!(reason.may_succeed_later(), "{reason}");
                    continue;
                }
                if answer.unapplied.is_empty() {
                    let found = reader
                        .number(&format!("select count(*) from written where number = {number}"))
                        .await;
                    assert_eq!(
                        usize::try_from(found),
                        Ok(members),
                        "a read has missed commit {number}"
                    );
                    break;
                }
                let waited = begun.elapsed();
                assert!(waited >= MAX_APPLIED_WAIT, "{answer:?}");
                late += usize::from(waited < MAX_APPLIED_WAIT + QUICK_VOTE);
                assert!(
                    late <= LATE_ANSWERS + reads / INITIATORS / 10,
                    "too many answers name a member"
                );
            }
        }
        late
    };
    let late: usize = join_all((0..INITIATORS).map(initiator)).await.into_iter().sum();
    println!("{reads} reads have found their rows; {late} further answers named a member after a quick vote");
}

/// A member of each transaction. It inserts one row, which becomes visible with the commit.
#[derive(Clone, Copy)]
enum Member {
    Prepared,
    Reserved,
    Batched,
}

impl Member {
    fn operation(self, number: usize) -> Bytes {
        let insert = format!("insert into written values ({number}, {})", self as u8);
        match self {
            Self::Prepared => operation(&[&insert]),
            Self::Reserved => plan([&[], &[&insert], &[]]),
            Self::Batched => steps([&[], &[&insert], &[]]),
        }
    }
}

/// Serves each member with a process for each of the options that `processes` gives for its name and its
/// first port, and reads after one-shot transactions.
async fn read_from(
    name: &str,
    members: &[Member],
    processes: fn(&Shop, &str, u16) -> Vec<ParticipantOptions>,
) {
    let (world, shop) = (World::new(name).await, Shop::start().await);
    let name_of = |member: Member| format!("{name}-{}", member as u8);
    for (&member, port) in members.iter().zip((1..).step_by(2)) {
        for options in processes(&shop, &name_of(member), port) {
            let database = patient_options(&world.url, &options);
            match member {
                Member::Prepared => shop.serve(options, connect_preparing(database).await).await,
                Member::Reserved => shop.serve(options, connect_reserving(database).await).await,
                Member::Batched => {
                    let manager = connect_batching(database, BatchedSteps::default()).await;
                    shop.serve(options, manager).await
                }
            };
        }
    }
    let client = shop.client();
    let commit = async |number| {
        let branch = |&member: &Member| {
            (
                name_of(member).parse().unwrap(),
                Operation::new(member.operation(number)),
            )
        };
        let branches = members.iter().map(branch).collect();
        client
            .submit_for_answer(client.new_transaction(), branches, TIMEOUT)
            .await
            .unwrap()
    };
    read_after_each_commit(&world, members.len(), commit).await;
}

const MEMBERS: [Member; 3] = [Member::Prepared, Member::Reserved, Member::Batched];

#[tokio::test(flavor = "multi_thread")]
async fn with_data_folders() {
    read_from("reads_with_folders", &MEMBERS, |shop, name, port| {
        vec![shop.options(name, port)]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_several_processes_without_folders() {
    let members = if PREPARES_WITHOUT_FOLDER {
        &MEMBERS
    } else {
        &MEMBERS[1..]
    };
    read_from("reads_without_folders", members, |shop, name, first| {
        let process = |port| {
            let mut options = shop.without_folder(name, port);
            options.sync_after = SLOW_SYNC;
            options
        };
        vec![process(first), process(first + 1)]
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_interactive_transactions() {
    let (world, shop) = (World::new("reads_interactive").await, Shop::start().await);
    let options = shop.options("reads_interactive", 1);
    let manager = connect_preparing(patient_options(&world.url, &options)).await;
    let (participant, client) = (shop.serve(options, manager).await, shop.client());
    let commit = async |number: usize| {
        for _ in 0..30 {
            let transaction = client.begin(TIMEOUT).await.unwrap();
            match call(&transaction, &participant, Member::Prepared.operation(number)).await {
                Ok(()) => return transaction.commit_for_answer(TIMEOUT).await.unwrap(),
                // A login times out during a stall.
                Err(error) => assert!(error.message().contains("busy:"), "{error}"),
            }
        }
        panic!("the member stays busy")
    };
    read_after_each_commit(&world, 1, commit).await;
}
