//! Draws a schedule from a seed. Each seed has its own sizes, times, rates and subset of faults: a run with
//! few kinds of faults reaches deeper states than one with all kinds.

use super::{Fates, Fault, FaultKind, Knobs, Move, RequestKind, Schedule, Work};
use crate::idempotency_key::{Key, KeyUser};
use crate::node::Node;
use crate::rng::Rng;

/// The schedule of a seed.
pub(crate) fn draw(seed: u64) -> Schedule {
    let knobs = draw_knobs(seed);
    let works = draw_works(seed, &knobs);
    let faults = draw_faults(seed, &knobs, &works);
    Schedule {
        seed,
        knobs,
        works,
        faults,
        fates: Fates::Drawn,
    }
}

fn draw_knobs(seed: u64) -> Knobs {
    let mut rng = Rng::of(seed, "knobs", 0);
    let optional_rate = |rng: &mut Rng, permille: u64, high: u64| {
        if rng.permille(permille) {
            rng.between(1, high)
        } else {
            0
        }
    };
    let heartbeat_ms = *rng.pick(&[50, 100, 100, 250]);
    let delay_min_us = *rng.pick(&[100, 500, 2_000]);
    let delay_max_us = delay_min_us * *rng.pick(&[1, 2, 10, 40]);
    let sync_min_us = *rng.pick(&[100, 500, 2_000]);
    let work_min_us = *rng.pick(&[50, 500]);
    Knobs {
        coordinators: *rng.pick(&[3, 3, 5]),
        participants: rng.between(2, 5),
        faults_until_ms: rng.between(8_000, 30_000),
        heartbeat_ms,
        election_ms: heartbeat_ms * 4,
        delay_min_us,
        delay_max_us,
        sync_min_us,
        sync_max_us: sync_min_us * *rng.pick(&[1, 4, 20]),
        work_min_us,
        work_max_us: work_min_us * *rng.pick(&[1, 10, 200]),
        apply_lag_us: *rng.pick(&[0, 0, 1_000, 50_000, 900_000]),
        voting_ms: *rng.pick(&[200, 1_000, 5_000]),
        attempt_ms: *rng.pick(&[200, 500, 2_000]),
        pause_max_ms: *rng.pick(&[100, 500]),
        call_ms: *rng.pick(&[300, 1_000, 3_000]),
        inquiry_after_ms: *rng.pick(&[100, 500, 2_000]),
        inquiry_pause_ms: *rng.pick(&[200, 1_000]),
        window_ms: *rng.pick(&[1_500, 3_000, 10_000, 86_400_000]),
        tick_ms: *rng.pick(&[200, 500, 2_000]),
        tolerance_ms: *rng.pick(&[1_000, 10_000, 60_000]),
        forget_pause_ms: *rng.pick(&[10, 200, 2_000]),
        snapshot_every: *rng.pick(&[10, 40, 200, 1_000]),
        in_flight: *rng.pick(&[2, 1_000, 1_000]),
        completing: *rng.pick(&[1, 1_000, 1_000]),
        branches_in_flight: *rng.pick(&[2, 1_000, 1_000]),
        balance: *rng.pick(&[10, 20, 1_000]),
        loss: optional_rate(&mut rng, 500, 80),
        repeat: optional_rate(&mut rng, 500, 80),
        hold: optional_rate(&mut rng, 400, 50),
        hold_max_ms: *rng.pick(&[1_000, 5_000, 15_000]),
        drift_ppm: optional_rate(&mut rng, 300, 5_000),
        skew: optional_rate(&mut rng, 300, 200),
        clocks_put_right: rng.below(2),
        propose_timeout_ms: *rng.pick(&[300, 1_000, 5_000, 5_000]),
        shared_journal: u64::from(rng.permille(250)),
        lost_results: optional_rate(&mut rng, 500, 300),
        renewal_ms: *rng.pick(&[0, 0, 300, 2_000]),
    }
}

fn draw_works(seed: u64, knobs: &Knobs) -> Vec<Work> {
    let mut workload_rng = Rng::of(seed, "works", 0);
    let transactions = workload_rng.between(25, 130);
    let keys = workload_rng.permille(500);
    let interactive = *workload_rng.pick(&[0, 150, 500]);
    // High load finds races; low load finds bugs within a single transaction.
    let is_bursty = workload_rng.permille(300);
    let mut works = Vec::new();
    for number in 1..=transactions {
        let mut rng = Rng::of(seed, "work", number);
        let last = knobs.faults_until_ms.saturating_sub(1_000);
        let at_ms = match is_bursty {
            true => rng.below(12) * last / 12 + rng.below(200),
            false => rng.below(last),
        };
        draw_transaction(
            (seed, number as u32),
            at_ms,
            keys,
            interactive,
            knobs,
            &mut rng,
            &mut works,
        );
    }
    works.sort_by_key(|work| work.at_ms);
    works
}

fn draw_transaction(
    (seed, number): (u64, u32),
    at_ms: u64,
    keys: bool,
    interactive: u64,
    knobs: &Knobs,
    rng: &mut Rng,
    works: &mut Vec<Work>,
) {
    let node = |rng: &mut Rng| rng.below(knobs.coordinators) as u8;
    let timeout_ms = *rng.pick(&[500, 3_000, 10_000]);
    let moves = draw_moves(knobs.participants, rng);
    let members: Vec<u8> = moves.iter().map(|(member, _)| *member).collect();
    let mut add = |rng: &mut Rng, at_ms: u64, transaction: u32, kind: RequestKind| {
        works.push(Work {
            at_ms,
            transaction,
            node: node(rng),
            timeout_ms,
            kind,
        });
    };
    if rng.permille(interactive) {
        let aborts = rng.permille(100);
        let is_nested = rng.permille(500);
        add(
            rng,
            at_ms,
            number,
            RequestKind::Interactive {
                moves,
                aborts,
                is_nested,
            },
        );
        return;
    }
    let key = (keys && rng.permille(300)).then_some(u64::from(number));
    // During the migration to TLS only some processes of a client have certificates.
    let mut caller_rng = Rng::of(seed, "caller", u64::from(number));
    let certified_permille = *caller_rng.pick(&[0, 500, 1_000]);
    // Likewise, only some processes may ask for further attempts.
    let mut attempts_rng = Rng::of(seed, "attempts", u64::from(number));
    let attempts_permille = *attempts_rng.pick(&[0, 600, 1_000, 1_000]);
    let mut submit = |moves: Vec<(u8, Move)>| {
        let caller = match caller_rng.permille(certified_permille) {
            true => KeyUser::Client,
            false => KeyUser::PlainText,
        };
        let has_attempts = attempts_rng.permille(attempts_permille);
        let key = key.map(|number| Key {
            number,
            caller,
            has_attempts,
        });
        RequestKind::Submit { moves, key }
    };
    add(rng, at_ms, number, submit(moves.clone()));
    // Retries the request, concurrently and much later.
    if rng.permille(150) {
        let later = at_ms + rng.below(20);
        add(rng, later, number, submit(moves.clone()));
    }
    if rng.permille(150) {
        let later = at_ms + rng.below(8_000);
        add(rng, later, number, submit(moves.clone()));
    }
    // Retries the request from another process, which knows only the key, so the request has a new id.
    if key.is_some() && rng.permille(500) {
        let later = at_ms + *rng.pick(&[1, 30, 3_000]);
        add(rng, later, number + 10_000, submit(moves.clone()));
    }
    // Another client uses the same key, for the same or another request.
    if let Some(key) = key {
        let mut rng = Rng::of(seed, "other client", key);
        let apart = *rng.pick(&[0, 2, 500, 2_000, 5_000]);
        let at_ms = match rng.permille(500) {
            true => at_ms + apart,
            false => at_ms.saturating_sub(apart),
        };
        let moves = match rng.permille(500) {
            // Without TLS the cluster can distinguish clients only by their requests, so the other client
            // uses an amount that is never drawn.
            _ if certified_permille < 1_000 => vec![(0, Move::By(-9)), (1, Move::By(9))],
            true => moves.clone(),
            false => draw_moves(knobs.participants, &mut rng),
        };
        let key = Some(Key {
            number: key,
            caller: KeyUser::Other,
            has_attempts: rng.permille(attempts_permille),
        });
        for _ in 0..2 {
            let kind = RequestKind::Submit {
                moves: moves.clone(),
                key,
            };
            add(&mut rng, at_ms, number + 30_000, kind);
        }
    }
    // Submits another request under the same id or key.
    if rng.permille(40) {
        let later = at_ms + *rng.pick(&[0, 2, 500]);
        let others = draw_moves(knobs.participants, rng);
        add(rng, later, number, submit(others));
    }
    // Retries the request under its id, with a key that is bound to another request.
    if keys && key.is_none() && rng.permille(80) {
        let taken = Some(Key {
            number: u64::from(number) + 20_000,
            caller: KeyUser::PlainText,
            has_attempts: false,
        });
        let others = draw_moves(knobs.participants, rng);
        let kind = |moves, key| RequestKind::Submit { moves, key };
        add(rng, at_ms, number + 20_000, kind(others, taken));
        let later = at_ms + *rng.pick(&[30, 1_000, 4_000, 9_000]);
        add(rng, later, number, kind(moves.clone(), taken));
    }
    if rng.permille(60) {
        let later = at_ms + *rng.pick(&[0, 5, 100, 2_000]);
        let members = if rng.permille(500) { members } else { Vec::new() };
        add(rng, later, number, RequestKind::Abort { members });
    }
    if rng.permille(250) {
        let later = at_ms + *rng.pick(&[5, 100, 1_000, 10_000]);
        add(rng, later, number, RequestKind::Query);
    }
}

/// A transfer between two participants, sometimes with others that are read-only or refuse; or only reads.
fn draw_moves(participants: u64, rng: &mut Rng) -> Vec<(u8, Move)> {
    let mut order: Vec<u8> = (0..participants as u8).collect();
    for index in (1..order.len()).rev() {
        order.swap(index, rng.below(index as u64 + 1) as usize);
    }
    let amount = rng.between(1, 8) as i64;
    let mut moves = vec![(order[0], Move::By(-amount)), (order[1], Move::By(amount))];
    for member in order.drain(..).skip(2) {
        match rng.below(20) {
            0..4 => moves.push((member, Move::Read)),
            4 => moves.push((member, Move::Refused)),
            _ => {}
        }
    }
    if rng.permille(40) {
        for (_, what) in &mut moves {
            *what = Move::Read;
        }
    }
    moves.sort_by_key(|(member, _)| *member);
    moves
}

fn draw_faults(seed: u64, knobs: &Knobs, works: &[Work]) -> Vec<Fault> {
    let mut rng = Rng::of(seed, "faults", 0);
    let kinds: Vec<u64> = (0..15).filter(|_| rng.permille(400)).collect();
    let mut faults = Vec::new();
    if kinds.is_empty() {
        return faults;
    }
    let count = rng.between(3, 24);
    for number in 0..count {
        let mut rng = Rng::of(seed, "fault", number);
        let at_ms = rng.between(200, knobs.faults_until_ms - 1_000);
        let kind = *rng.pick(&kinds);
        if kind == 14 {
            draw_memory_loss(at_ms, knobs, &mut rng, &mut faults);
            continue;
        }
        faults.push(Fault {
            at_ms,
            fault_kind: draw_fault_kind(kind, knobs, &mut rng),
        });
        if let Some(Fault {
            at_ms,
            fault_kind: FaultKind::Cut { from, to, for_ms },
        }) = faults.last_mut()
        {
            (*from, *to) = draw_cut((*from, *to), (*at_ms, *for_ms), knobs, works, &mut rng);
        }
        // A stale backup can be restored only if the disk was copied earlier.
        if let Some(Fault {
            fault_kind: FaultKind::FallBack { node, .. },
            ..
        }) = faults.last()
        {
            let node = *node;
            let before = *rng.pick(&[5, 100, 1_000, 4_000]);
            faults.push(Fault {
                at_ms: at_ms.saturating_sub(before),
                fault_kind: FaultKind::Copy { node },
            });
        }
    }
    faults.sort_by_key(|fault| fault.at_ms);
    faults
}

/// The two ends and the direction of a cut: two servers, or an active initiator and a server that it calls.
fn draw_cut(
    (mut from, mut to): (Node, Node),
    (at_ms, for_ms): (u64, u64),
    knobs: &Knobs,
    works: &[Work],
    rng: &mut Rng,
) -> (Node, Node) {
    if rng.permille(300) {
        let interval = at_ms.saturating_sub(200)..at_ms + for_ms;
        let works = works.iter().enumerate();
        let busy: Vec<(usize, u8)> = works
            .filter(|(_, work)| interval.contains(&work.at_ms))
            .map(|(index, work)| (index, work.node % knobs.coordinators as u8))
            .collect();
        if !busy.is_empty() {
            let (index, called) = *rng.pick(&busy);
            (from, to) = (Node::Initiator(index as u16), Node::Coordinator(called));
        }
    }
    if rng.permille(500) {
        (from, to) = (to, from);
    }
    (from, to)
}

/// Crashes a participant with loss of its unsynced records, replays all messages to it, and slows down a
/// second participant. The crashed participant then receives duplicate Prepares for lost branches while the
/// slow participant's votes are missing.
fn draw_memory_loss(at_ms: u64, knobs: &Knobs, rng: &mut Rng, faults: &mut Vec<Fault>) {
    let victim = rng.below(knobs.participants);
    let slow = (victim + 1 + rng.below(knobs.participants - 1)) % knobs.participants;
    let (node, for_ms) = (Node::Participant(victim as u8), 1_500);
    let mut add = |at_ms, fault_kind| faults.push(Fault { at_ms, fault_kind });
    add(at_ms, FaultKind::Replay { node, for_ms });
    add(
        at_ms,
        FaultKind::Slow {
            node: Node::Participant(slow as u8),
            times: *rng.pick(&[5, 50, 200]),
            for_ms,
        },
    );
    for crash in 1..=rng.between(1, 4) {
        add(
            at_ms + crash * 300,
            FaultKind::Crash {
                node,
                after: rng.below(6),
                down_ms: 1,
                keep: 0,
            },
        );
    }
}

/// Redirects a cut between a coordinator and itself, which would have no effect, to the next coordinator.
fn other_than(coordinator: Node, other: Node, knobs: &Knobs) -> Node {
    match other {
        Node::Coordinator(index) if other == coordinator => {
            Node::Coordinator((index + 1) % knobs.coordinators as u8)
        }
        _ => other,
    }
}

fn draw_fault_kind(kind: u64, knobs: &Knobs, rng: &mut Rng) -> FaultKind {
    let coordinator = Node::Coordinator(rng.below(knobs.coordinators) as u8);
    let participant = Node::Participant(rng.below(knobs.participants) as u8);
    let either = if rng.permille(500) {
        coordinator
    } else {
        participant
    };
    let other = match rng.permille(500) {
        true => Node::Coordinator(rng.below(knobs.coordinators) as u8),
        false => Node::Participant(rng.below(knobs.participants) as u8),
    };
    let down_ms = *rng.pick(&[1, 50, 500, 3_000]);
    let for_ms = *rng.pick(&[100, 1_000, 5_000]);
    let keep = *rng.pick(&[0, 0, 300, 700, 1000]);
    let after = *rng.pick(&[0, 1, 2, 3, 5, 8, 13, 30]);
    let crash = |node| FaultKind::Crash {
        node,
        after,
        down_ms,
        keep,
    };
    match kind {
        0 | 1 => crash(coordinator),
        2 | 3 => crash(participant),
        4 => FaultKind::CrashAll { down_ms },
        5 => FaultKind::FailSync {
            node: either,
            down_ms,
        },
        6 => FaultKind::Cut {
            from: coordinator,
            to: other_than(coordinator, other, knobs),
            for_ms,
        },
        7 => FaultKind::Isolate {
            node: coordinator,
            for_ms,
        },
        8 => FaultKind::Isolate {
            node: participant,
            for_ms,
        },
        9 => FaultKind::Slow {
            node: either,
            times: *rng.pick(&[5, 50]),
            for_ms,
        },
        10 => {
            // Only participants' clocks jump by a day. If a majority of coordinators accepted an id dated
            // tomorrow, a new leader could not take over that transaction until tomorrow.
            let by = match either {
                Node::Participant(_) => *rng.pick(&[500, 5_000, 20_000, 86_400_000]),
                Node::Coordinator(_) | Node::Initiator(_) => *rng.pick(&[500, 5_000, 20_000]),
            };
            let by_ms = if rng.permille(500) { by } else { -by };
            FaultKind::Jump { node: either, by_ms }
        }
        11 => FaultKind::FallBack {
            node: participant,
            down_ms,
        },
        12 => FaultKind::Restart {
            node: either,
            down_ms,
        },
        _ => FaultKind::Elect { node: coordinator },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_node_is_cut_from_itself() {
        let mut cuts = 0;
        for seed in 1..1000 {
            for fault in draw(seed).faults {
                if let FaultKind::Cut { from, to, .. } = fault.fault_kind {
                    assert_ne!(from, to, "seed {seed}");
                    cuts += 1;
                }
            }
        }
        assert!(cuts > 0);
    }
}
