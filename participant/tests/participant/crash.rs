//! Power fails at every disk operation, in the middle of several transactions, and again during recovery.
//! Every answer that was sent before a failure remains valid.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use unanimo_core::table::Witness;
use unanimo_core::{TransactionId, Vote};
use unanimo_harness::wait_until;
use unanimo_participant::Participant;

use crate::support::{Call, FakeCoordinator, Peer, World, transaction};

/// The messages that the coordinators have received and sent. They remain binding after a crash of the
/// participant.
#[derive(Clone, Default)]
struct History {
    /// Yes votes, with the positions of their records.
    voted_yes: BTreeMap<TransactionId, Witness>,
    voted_no: Vec<TransactionId>,
    commit_sent: Vec<TransactionId>,
    abort_sent: Vec<TransactionId>,
    commit_acknowledged: Vec<TransactionId>,
    abort_acknowledged: Vec<TransactionId>,
}

/// The scenario's plan for a transaction.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Plan {
    Commit,
    Abort,
    /// Stays in doubt.
    Wait,
    No,
    /// The Abort arrives before the Prepare.
    AbortFirst,
}

const PLANS: [(u128, Plan); 8] = [
    (1, Plan::Commit),
    (2, Plan::Abort),
    (3, Plan::Wait),
    (4, Plan::No),
    (5, Plan::AbortFirst),
    (6, Plan::Commit),
    (7, Plan::Wait),
    (8, Plan::Commit),
];

type SharedHistory = Arc<Mutex<History>>;

/// Runs one transaction, until the participant stops answering.
async fn run(peer: Peer, history: SharedHistory, tx: TransactionId, plan: Plan) -> Option<()> {
    if plan == Plan::AbortFirst {
        send_abort(&peer, &history, tx).await?;
    }
    let operation = match plan {
        Plan::No => "vote no funds",
        _ => "vote grown",
    };
    let vote = peer.prepare(tx, operation).await.ok()?;
    match vote.vote {
        Vote::Yes | Vote::YesWith(_) => {
            assert_ne!(
                plan,
                Plan::AbortFirst,
                "{tx} voted Yes after acknowledging its Abort"
            );
            assert_ne!(plan, Plan::No, "{tx}");
            let known = history
                .lock()
                .unwrap()
                .voted_yes
                .insert(tx, vote.witness.unwrap());
            assert_eq!(known, None);
        }
        Vote::No { .. } => {
            history.lock().unwrap().voted_no.push(tx);
            return Some(());
        }
        Vote::ReadOnly => panic!("unexpected ReadOnly vote"),
    }
    match plan {
        Plan::Commit => send_commit(&peer, &history, tx).await,
        Plan::Abort => send_abort(&peer, &history, tx).await,
        Plan::Wait | Plan::No | Plan::AbortFirst => Some(()),
    }
}

async fn send_commit(peer: &Peer, history: &SharedHistory, tx: TransactionId) -> Option<()> {
    history.lock().unwrap().commit_sent.push(tx);
    peer.commit(tx).await.ok()?;
    history.lock().unwrap().commit_acknowledged.push(tx);
    Some(())
}

async fn send_abort(peer: &Peer, history: &SharedHistory, tx: TransactionId) -> Option<()> {
    history.lock().unwrap().abort_sent.push(tx);
    peer.abort(tx).await.ok()?;
    history.lock().unwrap().abort_acknowledged.push(tx);
    Some(())
}

/// One generation: starts, runs all transactions concurrently, and ends without a shutdown. Dropping the
/// runtime cancels every task.
fn first_process(world: &World) -> History {
    in_a_process(async {
        let history = SharedHistory::default();
        let Some(participant) = start(world).await else {
            return history.lock().unwrap().clone();
        };
        let peer = Peer::new(&participant);
        let running: Vec<_> = PLANS
            .iter()
            .map(|(n, plan)| tokio::spawn(run(peer.clone(), Arc::clone(&history), transaction(*n), *plan)))
            .collect();
        for transaction in running {
            transaction.await.unwrap();
        }
        let history = history.lock().unwrap();
        history.clone()
    })
}

pub(crate) fn in_a_process<T>(process: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(process)
}

/// None if the power failed before the participant had registered.
async fn start(world: &World) -> Option<Participant> {
    let participant = world.try_start(world.options()).await.ok()?;
    let registered = wait_until("registered", async || participant.statistics().registered);
    tokio::select! {
        () = registered => Some(participant),
        _ = participant.stopped() => None,
    }
}

/// Checks the state after the restart.
async fn check(world: &World, history: &History, context: &str) {
    let participant = start(world).await.expect("the participant failed to restart");
    let peer = Peer::new(&participant);
    let recorder = &world.recorder;
    // The holds are checked first, because they are restored before any message is answered.
    for (tx, witness) in &history.voted_yes {
        let commit_sent = history.commit_sent.contains(tx);
        let abort_sent = history.abort_sent.contains(tx);
        let held = recorder.holds().contains(tx);
        let committed = recorder.applied(*tx) == 1;
        assert!(
            held || (commit_sent && committed) || abort_sent,
            "{context}: {tx} voted Yes, but lost its holds"
        );
        assert!(participant.generation() > witness.generation, "{context}");
    }
    for tx in &history.commit_acknowledged {
        assert_eq!(
            recorder.applied(*tx),
            1,
            "{context}: the commit of {tx} was acknowledged, but is not applied"
        );
        assert!(
            !recorder.holds().contains(tx),
            "{context}: {tx} is held after its end"
        );
    }
    for (tx, witness) in &history.voted_yes {
        if history.abort_sent.contains(tx) {
            continue;
        }
        let again = peer.prepare_again(*tx).await.unwrap();
        assert_eq!(again.vote, Vote::Yes, "{context}: {tx} retracted its Yes vote");
        let again = again.witness.unwrap();
        assert!(
            again.position >= witness.position,
            "{context}: the repeated vote of {tx} has an earlier position"
        );
        if !history.commit_sent.contains(tx) {
            assert_eq!(
                again.position, witness.position,
                "{context}: the repeated vote of {tx} has another position"
            );
        }
    }
    settle(&peer, history, context).await;
    for (n, _) in PLANS {
        let tx = transaction(n);
        let expected = u32::from(history.voted_yes.contains_key(&tx) && !history.abort_sent.contains(&tx));
        assert_eq!(recorder.applied(tx), expected, "{context}: the effects of {tx}");
    }
    assert!(
        recorder.holds().is_empty(),
        "{context}: {:?} are still held",
        recorder.holds()
    );
    assert!(
        recorder.violations().is_empty(),
        "{context}: {:?}",
        recorder.violations()
    );
    assert_eq!(participant.statistics().violations, 0, "{context}");
    assert_eq!(participant.statistics().in_flight, 0, "{context}");
    participant.shutdown().await;
}

/// Commits every transaction that a coordinator could commit, and aborts the rest. Sends each decision twice.
async fn settle(peer: &Peer, history: &History, context: &str) {
    for _ in 0..2 {
        for (n, _) in PLANS {
            let tx = transaction(n);
            let result = if history.voted_yes.contains_key(&tx) && !history.abort_sent.contains(&tx) {
                peer.commit(tx).await
            } else {
                peer.abort(tx).await
            };
            if let Err(status) = result {
                panic!("{context}: {tx}: {status}");
            }
        }
    }
}

#[test]
fn every_answer_still_holds_after_a_power_loss_at_any_operation() {
    let coordinator = FakeCoordinator::start();
    let undisturbed = World::with(coordinator.clone());
    let complete = first_process(&undisturbed);
    let operations = undisturbed.disk.operations();
    assert!(operations > 10, "only {operations} crash points");
    // The undisturbed run reaches every planned state, so that no assertion above is vacuous.
    assert_eq!(complete.voted_yes.len(), 6);
    assert_eq!(complete.commit_acknowledged.len(), 3);
    assert_eq!(complete.abort_acknowledged.len(), 2);
    assert_eq!(complete.voted_no.len(), 2);

    let (mut promises, mut half_done) = (0, 0);
    for operation in 0..=operations {
        for seed in 0..6 {
            let context = format!("power off at operation {operation}, seed {seed}");
            let world = World::with(coordinator.clone());
            world.disk.power_off_at_operation(operation);
            let history = first_process(&world);
            promises += history.voted_yes.len();
            half_done += history.commit_sent.len() - history.commit_acknowledged.len();
            world.crash(seed);
            // The power fails again during recovery, at a different operation each time.
            let again = world.disk.operations() + (operation + seed) % 12;
            world.disk.power_off_at_operation(again);
            in_a_process(async {
                if let Some(participant) = start(&world).await {
                    try_settle(&Peer::new(&participant), &history).await;
                }
            });
            world.crash(seed + 1000);
            in_a_process(check(&world, &history, &context));
        }
    }
    assert!(
        promises > 100 && half_done > 10,
        "{promises} promises, {half_done} half done"
    );
}

async fn try_settle(peer: &Peer, history: &History) {
    for tx in history.voted_yes.keys() {
        if history.commit_sent.contains(tx) && peer.commit(*tx).await.is_err() {
            return;
        }
    }
}

#[test]
fn a_commit_is_redone_if_its_record_was_lost() {
    let coordinator = FakeCoordinator::start();
    let mut redone = 0;
    let undisturbed = World::with(coordinator.clone());
    first_process(&undisturbed);
    for operation in 0..=undisturbed.disk.operations() {
        let world = World::with(coordinator.clone());
        world.disk.power_off_at_operation(operation);
        let history = first_process(&world);
        world.crash(0);
        in_a_process(check(&world, &history, "once"));
        for (n, _) in PLANS {
            redone += usize::from(world.recorder.count(Call::Commit, transaction(n)) > 1);
        }
    }
    assert!(redone > 0, "no crash fell between a commit and its record");
}
