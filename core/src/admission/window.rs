//! The number of votes that one participant may owe, learned from its latency as in TCP Vegas.
//!
//! Below a participant's capacity its latency does not depend on the load: that is its *base*. Above it,
//! further calls only queue. So the window grows while it is full and votes are quick. It is halved after a run
//! of votes that all take twice the base, because a queue delays every vote, and a slow kind of operation only
//! some.
//!
//! The base is the lowest mean latency of a *round*, which has about as many votes as the window has places.
//! Operations may also become slower by themselves. Then the cuts go on to the smallest window, whose latency
//! becomes the new base.

use std::time::Duration;

const INITIAL: u32 = 32;
const SMALLEST: u32 = 4;
/// The fewest votes in a round, and in a run of slow votes, so that chance decides nothing.
const SAMPLE: u32 = 8;
/// Queueing that never counts as overload, because participants that work in batches need it.
const SLACK: Duration = Duration::from_millis(50);

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Window {
    limit: u32,
    /// None before the first vote.
    base: Option<Duration>,
    /// Whether a transaction has had to wait since the window last grew.
    is_full: bool,
    round: Round,
    /// The latest votes, if all were slow.
    slow: Latencies,
    /// Calls from before this time show the effect of an earlier limit.
    cut_at: Duration,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Round {
    votes: Latencies,
    most_used: usize,
    was_full: bool,
    has_refusal: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Latencies {
    count: u32,
    sum: Duration,
}

impl Latencies {
    fn add(&mut self, latency: Duration) {
        (self.count, self.sum) = (self.count + 1, self.sum + latency);
    }

    fn mean(self) -> Duration {
        self.sum / self.count
    }
}

impl Default for Window {
    fn default() -> Self {
        Self {
            limit: INITIAL,
            base: None,
            is_full: false,
            round: Round::default(),
            slow: Latencies::default(),
            cut_at: Duration::ZERO,
        }
    }
}

impl Window {
    pub(super) fn limit(&self) -> usize {
        self.limit as usize
    }

    pub(super) fn note_full(&mut self) {
        (self.is_full, self.round.was_full) = (true, true);
    }

    pub(super) fn note_use(&mut self, places: usize) {
        self.round.most_used = self.round.most_used.max(places);
    }

    pub(super) fn note_refusal(&mut self) {
        self.round.has_refusal = true;
    }

    /// Records a call that proves nothing unless it was slow, such as one that was given up.
    pub(super) fn record_if_slow(&mut self, asked_at: Duration, now: Duration) {
        if self
            .base
            .is_some_and(|base| is_slow(now.saturating_sub(asked_at), base))
        {
            self.record(asked_at, now);
        }
    }

    /// Records the latency of a vote.
    pub(super) fn record(&mut self, asked_at: Duration, now: Duration) {
        let latency = now.saturating_sub(asked_at);
        let base = *self.base.get_or_insert(latency);
        let is_quick = latency <= base + base / 4 + SLACK / 2;
        if is_quick && !self.round.has_refusal && std::mem::take(&mut self.is_full) {
            self.limit += 1;
        }
        if asked_at < self.cut_at {
            return;
        }
        self.round.votes.add(latency);
        match is_slow(latency, base) {
            true => self.slow.add(latency),
            false => self.slow = Latencies::default(),
        }
        if self.slow.count >= SAMPLE.max(self.limit / 2) {
            if self.limit == SMALLEST {
                self.base = Some(self.slow.mean());
            }
            self.cut(now);
        } else if self.round.votes.count >= SAMPLE.max(self.limit) {
            self.end_round(base, now);
        }
    }

    fn cut(&mut self, now: Duration) {
        self.limit = SMALLEST.max(self.limit / 2);
        (self.round, self.slow, self.cut_at) = (Round::default(), Latencies::default(), now);
    }

    fn end_round(&mut self, base: Duration, now: Duration) {
        let round = std::mem::take(&mut self.round);
        self.base = Some(base.min(round.votes.mean()));
        if round.has_refusal {
            self.cut(now);
        } else if round.was_full && self.slow.count == 0 {
            self.limit += self.limit.div_ceil(8);
        } else if !round.was_full && self.limit() > 4 * round.most_used {
            // The window bounds the transactions that a sudden outage leaves with locks at other members.
            self.limit = (self.limit / 2).max(self.limit.min(INITIAL));
        }
    }
}

fn is_slow(latency: Duration, base: Duration) -> bool {
    latency > 2 * base + SLACK
}
