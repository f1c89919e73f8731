//! Invariants of retention: the cluster keeps a transaction for the whole retention window (R7), and no wrong
//! clock can shorten that window (R8).

use std::collections::BTreeMap;
use std::time::Duration;

use unanimo_core::table::{Command, CommandResult, Horizon};
use unanimo_core::{Timestamp, TransactionId};

use crate::event::{Event, ResourceCall};
use crate::invariants::{History, Invariant, Verdict};
use crate::node::{Node, participant_index};
use crate::schedule::Time;

/// Tolerance for rounding, in milliseconds.
const SLACK_MS: u64 = 100;
/// The maximum clock drift is the elapsed time divided by this.
const DRIFT: u64 = 100;
/// While it catches up, cluster time gains on real time by at most the elapsed time divided by this.
const CATCH_UP_DIVISOR: u64 = 64;

/// R7: nothing is closed or forgotten before the retention window has passed; a commit is forgotten only once
/// its id is closed and every member that prepared has the commit on disk; no transaction with a closed id is
/// decided or started.
///
/// The window is checked twice. In cluster time, the watermark lags by the window plus a margin. In simulated
/// time, which no node knows, the watermark does not pass any cluster time that a leader read within the last
/// window. So an id at or after such a time stays open, regardless of how the clocks have moved. An id that
/// was behind cluster time when it was generated may be closed sooner.
#[derive(Debug, Default)]
pub(crate) struct RetentionWindow {
    watermark: Option<TransactionId>,
    /// The durable watermark of each participant.
    closed: BTreeMap<u8, TransactionId>,
    /// When a leader first read each cluster time.
    read: BTreeMap<Timestamp, Time>,
    /// The recorded cluster times, in order, each with the simulated time at which it was read.
    times: Vec<(Timestamp, Time)>,
}

impl Invariant for RetentionWindow {
    const NAME: &'static str = "R7 retention";

    fn observe(&mut self, history: &History, event: &Event<'_>, now: Time) -> Verdict {
        match event {
            Event::TimeRead { time, .. } => {
                self.read.entry(*time).or_insert(now);
                Ok(())
            }
            Event::Forgotten { transaction, record } => {
                if !history.is_closed(*transaction) {
                    return Err("decision forgotten before the transaction was closed".to_owned());
                }
                let kept = history.time.since(record.recorded);
                if kept < history.window {
                    let window = history.window;
                    return Err(format!(
                        "decision forgotten {kept:?} after it was recorded, within the retention window of {window:?}"
                    ));
                }
                if !record.decision.is_commit() {
                    return Ok(());
                }
                for member in &record.members {
                    let at = participant_index(member) as u8;
                    let promised = history
                        .voted_yes
                        .contains(&(at, *transaction, record.request_hash));
                    if promised && !history.ever_committed.contains(&(at, *transaction)) {
                        return Err(format!(
                            "decision forgotten before the commit is durable at {member}"
                        ));
                    }
                }
                Ok(())
            }
            Event::Applied {
                entry,
                first: true,
                applied: Some(applied),
                before,
                ..
            } => match (&entry.command, applied) {
                (Some(Command::Decide(proposal)), CommandResult::Decided(_))
                    if before.is_none() && Some(proposal.transaction) < self.watermark =>
                {
                    Err("the transaction was closed before its decision".to_owned())
                }
                (Some(Command::Advance(horizon)), CommandResult::Advanced) => {
                    self.watermark = self.watermark.max(Some(horizon.watermark));
                    check_window_in_cluster_time(history.window, horizon)?;
                    self.check_window_in_simulated_time(history.window, horizon, now)
                }
                _ => Ok(()),
            },
            Event::Closed { at, below } => {
                self.closed.insert(*at, *below);
                if Some(*below) > self.watermark {
                    return Err("the participant's watermark is ahead of the table's".to_owned());
                }
                Ok(())
            }
            // The replacement disk may lack the participant's latest watermark.
            Event::DiskReplaced {
                node: Node::Participant(at),
                ..
            } => {
                self.closed.remove(at);
                Ok(())
            }
            Event::WorkBegan {
                at,
                transaction,
                what: ResourceCall::Prepare,
            } if Some(transaction) < self.closed.get(at) => {
                Err("work begins under an id that the participant has closed".to_owned())
            }
            _ => Ok(()),
        }
    }
}

impl RetentionWindow {
    /// Checks that the watermark passes a cluster time only a whole window after a leader read that time,
    /// allowing for clock drift.
    fn check_window_in_simulated_time(&mut self, window: Duration, horizon: &Horizon, now: Time) -> Verdict {
        let window_ms = window.as_millis() as u64;
        let closed = |(time, _): &(Timestamp, Time)| *time < horizon.watermark.timestamp();
        let newest_closed = self.times.partition_point(closed).checked_sub(1);
        if let Some((time, read)) = newest_closed.map(|index| self.times[index]) {
            let passed_ms = (now - read) / 1000;
            if passed_ms + window_ms / DRIFT + SLACK_MS < window_ms {
                return Err(format!(
                    "watermark passed {time} only {passed_ms} ms after that time was read, within the retention window of {window_ms} ms"
                ));
            }
        }
        if self.times.last().is_none_or(|(last, _)| *last < horizon.time) {
            let read = self.read.get(&horizon.time).copied().unwrap_or(now);
            self.times.push((horizon.time, read));
        }
        Ok(())
    }
}

/// Checks that the watermark lags cluster time by the window plus a margin. The margin is needed because
/// cluster time may run fast by a fraction of the elapsed time (R8).
fn check_window_in_cluster_time(window: Duration, horizon: &Horizon) -> Verdict {
    let window_ms = window.as_millis() as u64;
    let kept_ms = horizon.time.since(horizon.watermark.timestamp()).as_millis() as u64;
    if kept_ms >= window_ms + window_ms / CATCH_UP_DIVISOR {
        Ok(())
    } else {
        Err(format!(
            "watermark lags by {kept_ms} ms, less than the retention window of {window_ms} ms plus its margin"
        ))
    }
}

/// R8: cluster time runs at most slightly faster than real time, regardless of the wall clocks.
#[derive(Debug, Default)]
pub(crate) struct ClusterTimeRate {
    /// The first recorded time, and when a leader read it.
    first: Option<(Timestamp, Time)>,
    /// Times that leaders read before any was recorded.
    read: Vec<(Timestamp, Time)>,
}

impl Invariant for ClusterTimeRate {
    const NAME: &'static str = "R8 no correctness from clocks";

    fn observe(&mut self, _: &History, event: &Event<'_>, now: Time) -> Verdict {
        if let Event::TimeRead { time, is_first: true } = event {
            self.read.push((*time, now));
        }
        let Event::Applied {
            entry, first: true, ..
        } = event
        else {
            return Ok(());
        };
        let Some(Command::Advance(horizon)) = &entry.command else {
            return Ok(());
        };
        let read = self.read.iter().find(|(time, _)| *time == horizon.time);
        let read = read.copied().unwrap_or((horizon.time, now));
        let (began, at) = *self.first.get_or_insert(read);
        let passed_ms = (now - at) / 1000;
        let gained_ms = horizon.time.since(began).as_millis() as u64;
        if gained_ms <= passed_ms + passed_ms / CATCH_UP_DIVISOR + passed_ms / DRIFT + SLACK_MS {
            Ok(())
        } else {
            Err(format!(
                "cluster time ran too fast: it advanced by {gained_ms} ms in {passed_ms} ms"
            ))
        }
    }
}
