//! The cases for a participant. Each has counters of its own.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use unanimo_proto::ErrorReason::{Expired, Violation, WrongCluster, WrongTarget};
use unanimo_proto::encode_names;
use unanimo_proto::v1::inquiry_answer::Answer;
use unanimo_proto::v1::prepare_reply::{Promise, Vote};
use unanimo_proto::v1::{self, Cause, abort_reason};

use super::branch::{Branch, OTHER_MEMBER, expect_refusal, transaction_id};
use super::{Peer, empty_data};
use crate::process::{CLUSTER, Process, free_address, node_command, says_ready};
use crate::runner::{Case, Subject, case};
use crate::transaction::Outcome;
use crate::{PATIENCE, Result, http, poll, random_id};

#[rustfmt::skip]
pub(crate) const CASES: &[Case<Peer>] = &[
    case!("register", register, "A participant registers its name, its address and its generation."),
    case!("commit", commit, "A Yes holds its locks and has a result. Positions rise with each promise and each commit."),
    case!("abort", abort, "An abort releases the locks, and has no effect."),
    case!("causes", causes, "A No has its cause, and a refusal its value."),
    case!("repeated", repeated, "R9: a repeated message gets the same answer, and has no further effect."),
    case!("tombstone", tombstone, "R4: after an Abort or a No, every Prepare gets a No."),
    case!("other-request", other_request, "R12: another request under the same id gets a No, and leaves the promise alone."),
    case!("violation", violation, "R9: a decision that contradicts the branch is refused, and changes nothing."),
    case!("misdirected", misdirected, "R11: a call for another participant, cluster or identity is refused, and changes nothing."),
    case!("in-doubt", in_doubt, "R3: neither the deadline nor an inquiry without a decision releases a promise."),
    case!("inquiry", inquiry, "R5: a branch in doubt inquires with its hash and all members, and applies the answer."),
    case!("watermark", watermark, "R7: nothing begins under a closed id, but a promise under one is kept."),
    case!("restart", restart, "R3: promises with their locks and results, and commits, survive a kill."),
    case!("old-copy", old_copy, "R11: a start from an old copy reports its old position, and stops when it is refused."),
    case!("cluster", cluster, "Transactions commit and abort through a real node."),
];

/// Checks that the counter has this value, and is not locked.
async fn expect_value(peer: &Peer, counter: &str, value: u64) -> Result {
    let reader = Branch::add(peer, counter);
    let vote = reader.expect_yes(peer, value + 1).await;
    vote.map_err(|error| format!("the counter should be unlocked at {value}: {error}"))?;
    reader.abort(peer).await
}

async fn expect_locked(peer: &Peer, counter: &str) -> Result {
    Branch::add(peer, counter)
        .expect_no(peer, "on a promised counter", Some(Cause::Busy))
        .await
        .map(drop)
}

/// Commits the branch, and checks that the counter is then unlocked at 1.
async fn commit_and_check(peer: &Peer, counter: &str, branch: &Branch) -> Result {
    branch.commit(peer).await?;
    expect_value(peer, counter, 1).await
}

/// Returns a new counter, and a branch that has promised to add to it.
async fn promise(peer: &Peer) -> Result<(String, Branch)> {
    let counter = random_id();
    let branch = Branch::add(peer, &counter);
    branch.expect_yes(peer, 1).await?;
    Ok((counter, branch))
}

async fn register(peer: &Peer) -> Result {
    let request = peer.registration()?;
    let address = peer.address.to_string();
    let has_address = request.address == address || request.shared_addresses == [address];
    let has_names = request.cluster == CLUSTER && request.participant == peer.name;
    ensure!(
        has_names && has_address && request.generation >> 32 > 0,
        "the request is {request:?}"
    );
    Ok(())
}

async fn commit(peer: &Peer) -> Result {
    let counter = random_id();
    let mut positions = vec![peer.registration()?.position];
    for value in [1, 2] {
        let branch = Branch::add(peer, &counter);
        let yes = branch.expect_yes(peer, value).await?;
        ensure!(
            yes.promise() == Promise::InDoubt,
            "the first Yes does not say IN_DOUBT: {yes:?}"
        );
        expect_locked(peer, &counter).await?;
        positions.extend([yes.position, branch.commit(peer).await?]);
    }
    ensure!(
        positions.is_sorted_by(|a, b| a < b),
        "the positions are {positions:?}"
    );
    expect_value(peer, &counter, 2).await
}

async fn abort(peer: &Peer) -> Result {
    let (counter, branch) = promise(peer).await?;
    branch.abort(peer).await?;
    expect_value(peer, &counter, 0).await
}

async fn causes(peer: &Peer) -> Result {
    let refusal = json!({"missing": 3});
    let refuse = Branch::new(peer, json!({"refuse": refusal}));
    let no = refuse
        .expect_no(peer, "for a refusal", Some(Cause::Refused))
        .await?;
    let value: Option<Value> = no
        .value
        .as_ref()
        .and_then(|value| serde_json::from_slice(value).ok());
    ensure!(value == Some(refusal), "the refusal lacks its value: {no:?}");
    let nonsense = Branch::new(peer, json!({"nonsense": 1}));
    nonsense
        .expect_no(peer, "for an unknown operation", Some(Cause::NotUnderstood))
        .await?;
    let lost = Branch::add(peer, &random_id()).without_operation();
    lost.expect_no(peer, "without an operation", Some(Cause::WorkLost))
        .await
        .map(drop)
}

async fn repeated(peer: &Peer) -> Result {
    let counter = random_id();
    let branch = Branch::add(peer, &counter);
    tokio::try_join!(branch.expect_yes(peer, 1), branch.expect_yes(peer, 1))?;
    branch.without_operation().expect_yes(peer, 1).await?;
    tokio::try_join!(branch.commit(peer), branch.commit(peer))?;
    let vote = branch.prepare(peer).await?;
    let knows_commit = matches!(&vote, Vote::Yes(yes) if yes.promise() == Promise::Committed);
    ensure!(
        knows_commit,
        "after the commit the vote is not a Yes that says COMMITTED, but {vote:?}"
    );
    commit_and_check(peer, &counter, &branch).await?;

    // A late Abort must not release the lock of the counter's next holder.
    let (first, next) = (Branch::add(peer, &counter), Branch::add(peer, &counter));
    for branch in [&first, &next] {
        branch.expect_yes(peer, 2).await?;
        first.abort(peer).await?;
    }
    expect_locked(peer, &counter).await?;
    next.abort(peer).await
}

async fn tombstone(peer: &Peer) -> Result {
    let (counter, aborted) = promise(peer).await?;
    let [overtaken, busy, lost] = [(); 3].map(|()| Branch::add(peer, &counter));
    overtaken.abort(peer).await?;
    busy.expect_no(peer, "on a promised counter", None).await?;
    lost.without_operation()
        .expect_no(peer, "without an operation", None)
        .await?;
    aborted.abort(peer).await?;

    for (branch, situation) in [
        (aborted, "after the Abort of a promise"),
        (overtaken, "after an Abort that came first"),
        (busy, "after a No because of a lock"),
        (lost, "after a No to a Prepare without an operation"),
    ] {
        branch.expect_no(peer, situation, None).await?;
    }
    expect_value(peer, &counter, 0).await
}

async fn other_request(peer: &Peer) -> Result {
    let (counter, branch) = promise(peer).await?;
    let other_counter = random_id();
    let other = Branch {
        transaction: branch.transaction.clone(),
        ..Branch::add(peer, &other_counter)
    };
    other
        .expect_no(peer, "for another request", Some(Cause::OtherRequest))
        .await?;
    expect_refusal(
        other.commit(peer).await,
        "the Commit of another request",
        Violation,
    )?;
    expect_locked(peer, &counter).await?;
    branch.commit(peer).await?;
    other
        .expect_no(
            peer,
            "for another request than the committed one",
            Some(Cause::OtherRequest),
        )
        .await?;
    expect_value(peer, &counter, 1).await?;
    expect_value(peer, &other_counter, 0).await
}

async fn violation(peer: &Peer) -> Result {
    let (counter, aborted) = promise(peer).await?;
    aborted.abort(peer).await?;
    expect_refusal(aborted.commit(peer).await, "a Commit after an Abort", Violation)?;
    expect_refusal(
        Branch::add(peer, &counter).commit(peer).await,
        "a Commit without a promise",
        Violation,
    )?;
    let committed = Branch::add(peer, &counter);
    committed.expect_yes(peer, 1).await?;
    committed.commit(peer).await?;
    expect_refusal(committed.abort(peer).await, "an Abort after a Commit", Violation)?;
    expect_value(peer, &counter, 1).await
}

async fn misdirected(peer: &Peer) -> Result {
    let (counter, branch) = promise(peer).await?;
    let [mut participant, mut cluster, mut identity] = [(); 3].map(|()| branch.clone());
    participant.participant = "nobody".into();
    cluster.cluster = "other";
    identity.identity = "0123456789abcdef0123456789abcdef";
    for (what, stranger, reason) in [
        ("participant", participant, WrongTarget),
        ("cluster", cluster, WrongCluster),
        ("identity", identity, WrongCluster),
    ] {
        let call = |message| format!("{message} for another {what}");
        expect_refusal(stranger.prepare(peer).await, &call("a Prepare"), reason)?;
        expect_refusal(stranger.commit(peer).await, &call("a Commit"), reason)?;
        expect_refusal(stranger.abort(peer).await, &call("an Abort"), reason)?;
    }
    expect_locked(peer, &counter).await?;
    commit_and_check(peer, &counter, &branch).await
}

/// Waits for the next inquiry about the branch, and checks it.
async fn await_inquiry(peer: &Peer, branch: &Branch) -> Result {
    let take = || peer.coordinator.state().inquiries.remove(&branch.transaction);
    take();
    let inquiry = poll(PATIENCE, async || {
        Ok(take().ok_or("a branch in doubt has not inquired")?)
    })
    .await?;
    let lists =
        [[&*peer.name, OTHER_MEMBER], [OTHER_MEMBER, &peer.name]].map(|names| Some(encode_names(names)));
    let is_complete = inquiry.request_hash == branch.request_hash[..] && lists.contains(&inquiry.members);
    ensure!(
        is_complete,
        "the inquiry lacks the hash or the members of the Prepare: {inquiry:?}"
    );
    Ok(())
}

/// Waits for an inquiry about the branch, and gives this answer to all later ones.
async fn answer_inquiry(peer: &Peer, branch: &Branch, answer: Answer) -> Result {
    await_inquiry(peer, branch).await?;
    let mut state = peer.coordinator.state();
    state.answers.insert(branch.transaction.clone(), answer);
    Ok(())
}

async fn in_doubt(peer: &Peer) -> Result {
    let counter = random_id();
    let branch = Branch {
        remaining: Duration::from_secs(3),
        ..Branch::add(peer, &counter)
    };
    branch.expect_yes(peer, 1).await?;
    let promised = Instant::now();
    let refused = v1::InquiryRefused {
        reason: "UNKNOWN_PARTICIPANT".into(),
        message: "the kit refuses".into(),
    };
    answer_inquiry(peer, &branch, Answer::Refused(refused)).await?;
    await_inquiry(peer, &branch).await?;
    // The participant handles the answer to one inquiry before it sends the next.
    loop {
        await_inquiry(peer, &branch).await?;
        expect_locked(peer, &counter).await?;
        if promised.elapsed() > branch.remaining + Duration::from_secs(1) {
            break;
        }
    }
    commit_and_check(peer, &counter, &branch).await
}

fn aborted() -> Answer {
    let reason = v1::AbortReason {
        reason: Some(abort_reason::Reason::Presumed(abort_reason::Presumed {})),
    };
    Answer::Aborted(v1::Aborted {
        reason: Some(reason),
        ..Default::default()
    })
}

async fn inquiry(peer: &Peer) -> Result {
    for (decision, value) in [(Answer::Committed(v1::Committed::default()), 1), (aborted(), 0)] {
        let (counter, branch) = promise(peer).await?;
        answer_inquiry(peer, &branch, decision).await?;
        poll(PATIENCE, async || expect_value(peer, &counter, value).await).await?;
        // The leader delivers a decision until it is acknowledged, even to a member that has inquired.
        if value == 1 {
            commit_and_check(peer, &counter, &branch).await?;
        }
    }
    Ok(())
}

async fn watermark(peer: &Peer) -> Result {
    let hour = Duration::from_secs(3600);
    let (promised, free) = (random_id(), random_id());
    let old = |counter| Branch {
        transaction: transaction_id(2 * hour),
        ..Branch::add(peer, counter)
    };
    let branch = old(&promised);
    branch.expect_yes(peer, 1).await?;
    Branch {
        watermark: transaction_id(hour),
        ..Branch::add(peer, &free)
    }
    .abort(peer)
    .await?;
    // A late message has a lower watermark, which must not reopen anything.
    let late = Branch {
        watermark: transaction_id(3 * hour),
        ..old(&free)
    };
    expect_refusal(late.prepare(peer).await, "a Prepare under a closed id", Expired)?;
    late.abort(peer).await?;
    expect_value(peer, &free, 0).await?;
    expect_locked(peer, &promised).await?;
    commit_and_check(peer, &promised, &branch).await
}

async fn restart(peer: &mut Peer) -> Result {
    let (committed_counter, committed) = promise(peer).await?;
    committed.commit(peer).await?;
    let (asked_counter, asked) = promise(peer).await?;
    let (told_counter, told) = promise(peer).await?;
    let (before, seen) = (peer.registration()?, peer.coordinator.state().position);
    peer.kill().await?;
    peer.start_missing().await?;

    let after = peer.registration()?;
    let has_risen = after.generation >> 32 > before.generation >> 32 || !after.shared_addresses.is_empty();
    ensure!(
        has_risen,
        "the generation has not risen from {}: {after:?}",
        before.generation
    );
    ensure!(
        after.position >= seen,
        "the position is below {seen}, which a reply has had: {after:?}"
    );
    expect_locked(peer, &told_counter).await?;
    told.without_operation().expect_yes(peer, 1).await?;
    for (counter, branch) in [(told_counter, told), (committed_counter, committed)] {
        commit_and_check(peer, &counter, &branch).await?;
    }
    answer_inquiry(peer, &asked, aborted()).await?;
    poll(PATIENCE, async || expect_value(peer, &asked_counter, 0).await).await
}

fn copy_folder(from: &Path, to: &Path) -> Result {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let (kind, target) = (entry.file_type()?, to.join(entry.file_name()));
        if kind.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else if kind.is_file() {
            std::fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

async fn old_copy(peer: &mut Peer) -> Result {
    let copy = empty_data(&peer.folder)?;
    // A first commit makes sure that the copy belongs to this cluster.
    promise(peer).await?.1.commit(peer).await?;
    peer.kill().await?;
    copy_folder(&peer.data, &copy)?;
    peer.start_missing().await?;
    let seen = promise(peer).await?.1.commit(peer).await?;
    // A supervisor starts the process again and again. The records of these starts must not make up for the lost ones.
    for start in 1..=6 {
        peer.kill().await?;
        let mut process = peer.spawn(peer.coordinator.address, &copy)?;
        let position = poll(PATIENCE, async || Ok(peer.registration()?.position)).await?;
        ensure!(
            position < seen,
            "start {start} reports the position {position}, although it lacks that of {seen}"
        );
        poll(PATIENCE, async || {
            ensure!(
                !process.is_running(),
                "it still runs, although its registration was refused as OUTDATED"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

async fn cluster(peer: &mut Peer) -> Result {
    peer.kill().await?;
    let address = free_address()?;
    let mut node = Process::spawn("node", node_command(address, &peer.folder), &peer.folder)?;
    node.wait_until(async |output| says_ready(output)).await?;
    let mut participant = peer.spawn(address, &empty_data(&peer.folder)?)?;
    let submit = async |key: &str, operation: Value| -> Result<Outcome> {
        let body = json!({"branches": {&peer.name: operation}, "timeout_ms": PATIENCE.as_millis() as u64});
        Ok(Outcome(
            http::post(address, "/v1/transactions", &[("idempotency-key", key)], &body)
                .await?
                .json()?,
        ))
    };
    let add = json!({"add": random_id()});
    // The node refuses the request until the participant has registered.
    participant
        .wait_until(async |_| submit("first", add.clone()).await.map(drop))
        .await?;
    for (key, value) in [("first", 1), ("second", 2)] {
        submit(key, add.clone())
            .await?
            .expect_commit()?
            .expect("results", json!({&peer.name: value}))?;
    }
    submit("third", json!({"refuse": 7}))
        .await?
        .expect_abort()?
        .expect("refusal", 7)?;
    Ok(())
}
