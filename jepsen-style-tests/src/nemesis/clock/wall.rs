//! Faults of wall clocks: a jump, repeated jumps, and drift.

use std::ops::RangeInclusive;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::task::JoinHandle;

use super::fake_clock::{ClockSkew, FakeClock, unavailable};
use crate::cluster::{Cluster, Member};
use crate::nemesis::target::Target;
use crate::nemesis::{Fault, FaultEffect, HEALTHY_TIMEOUT, NemesisError};

/// Maximum attempts to read a process's clock. A slow reply bounds the offset too loosely to prove the fault.
const READINGS: u32 = 100;

/// Changes the wall clock of a process. The process runs under libfaketime during the fault, so it is
/// restarted before and afterwards. If the fault targets the leader, leadership is transferred back to that
/// node before its clock changes.
pub(super) struct Clock {
    what: ClockFault,
    active: Option<WrongClock>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClockFault {
    /// One jump, forward or back, which is reverted at the end.
    Jump,
    /// Repeated jumps forward and back.
    Strobe,
    /// Runs too fast or too slowly.
    Drift,
}

struct WrongClock {
    member: Member,
    clock: ClockState,
    /// The minimum offset that the fault causes, in milliseconds, with its sign.
    min_skew_ms: i64,
}

/// The state of a changed clock.
enum ClockState {
    Steady(FakeClock),
    Strobing(Strobe),
}

/// A task that changes a clock periodically.
struct Strobe {
    task: JoinHandle<()>,
}

impl Drop for Strobe {
    fn drop(&mut self) {
        // Dropping the handle alone would detach the task.
        self.task.abort();
    }
}

/// All faults of wall clocks.
pub(super) fn all() -> Vec<Box<dyn Fault>> {
    [ClockFault::Jump, ClockFault::Strobe, ClockFault::Drift]
        .into_iter()
        .map(|what| Box::new(Clock { what, active: None }) as Box<dyn Fault>)
        .collect()
}

impl Fault for Clock {
    fn name(&self) -> &'static str {
        match self.what {
            ClockFault::Jump => "clock-jump",
            ClockFault::Strobe => "clock-strobe",
            ClockFault::Drift => "clock-drift",
        }
    }

    fn unavailable(&self) -> Option<String> {
        unavailable()
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(1500..4500))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let target = Target::any_one(cluster.layout(), random);
            let member = match target.member(cluster, random).await? {
                // Go reads the clock without libc, so libfaketime has no effect on a service.
                service @ Member::Service(_) => service.host(),
                member => member,
            };
            let clock = restart_with_fake_clock(cluster, member).await?;
            if let (Target::Leader, Member::Coordinator(node)) = (target, member) {
                cluster.transfer_leader(node).await?;
            }
            let (what, active) = self.what.inject(member, clock, random)?;
            self.active = Some(active);
            Ok(match target {
                Target::Leader => format!("{member}, the leader: {what}"),
                _ => format!("{member}: {what}"),
            })
        }
        .boxed()
    }

    fn end<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
    ) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move {
            let Some(active) = self.active.take() else {
                return Ok(None);
            };
            let member = active.member;
            let evidence = active.evidence(cluster).await;
            let ended = cluster.restart(member).await?;
            cluster.note_healed();
            active.release();
            if !ended.success() {
                return Err(NemesisError::Other(format!(
                    "{member} ended with {ended} after SIGTERM"
                )));
            }
            cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
            Ok(evidence.map(FaultEffect::from))
        }
        .boxed()
    }
}

/// Restarts a process under libfaketime, and waits for a healthy cluster.
async fn restart_with_fake_clock(cluster: &mut Cluster, member: Member) -> Result<FakeClock, NemesisError> {
    let unusable = |error| NemesisError::Other(format!("cannot set the clock of {member}: {error}"));
    let file = cluster.log(member).with_extension("clock");
    let mut clock = FakeClock::new(file).map_err(unusable)?;
    let options = clock.start_options().map_err(unusable)?;
    let ended = cluster.restart_with(member, &options).await?;
    if !ended.success() {
        return Err(NemesisError::Other(format!(
            "{member} ended with {ended} after SIGTERM"
        )));
    }
    cluster
        .process(member)
        .into_iter()
        .for_each(|process| clock.add_process(process));
    cluster.wait_until_healthy(HEALTHY_TIMEOUT).await?;
    Ok(clock)
}

impl ClockFault {
    /// Starts the fault and returns its description.
    fn inject(
        self,
        member: Member,
        clock: FakeClock,
        random: &mut StdRng,
    ) -> Result<(String, WrongClock), NemesisError> {
        let unusable = |error| NemesisError::Other(format!("cannot set the clock of {member}: {error}"));
        Ok(match self {
            Self::Jump => {
                let ms = jump(random);
                clock.set(ClockSkew::Offset(ms)).map_err(unusable)?;
                let what = format!("its clock jumps by {:+.3} s", ms as f64 / 1000.0);
                (
                    what,
                    WrongClock::new(member, ClockState::Steady(clock), min_offset(ms)),
                )
            }
            Self::Strobe => {
                let ms = jump(random);
                let every = Duration::from_millis(random.random_range(20..300));
                let what = format!(
                    "its clock jumps by {:+.3} s, back and forth, every {every:?}",
                    ms as f64 / 1000.0
                );
                let task = tokio::spawn(strobe(clock, ms, every));
                (
                    what,
                    WrongClock::new(member, ClockState::Strobing(Strobe { task }), min_offset(ms)),
                )
            }
            Self::Drift => {
                let rate = match random.random_bool(0.5) {
                    true => random.random_range(1.1..3.0),
                    false => random.random_range(0.2..0.9),
                };
                clock.set(ClockSkew::Rate(rate)).map_err(unusable)?;
                // The rate is off by at least a tenth, so even the shortest fault (1.5 s) accumulates more
                // than this offset.
                let min_skew_ms = if rate > 1.0 { 100 } else { -100 };
                (
                    format!("its clock runs {rate:.2} times as fast"),
                    WrongClock::new(member, ClockState::Steady(clock), min_skew_ms),
                )
            }
        })
    }
}

/// A random jump in milliseconds, on one of three scales: a call's duration, the clock skew tolerated in
/// transaction ids, or hours.
fn jump(random: &mut StdRng) -> i64 {
    let most = [5_000, 300_000, 12 * 3_600_000];
    let most = most.choose(random).copied().unwrap_or(5_000);
    let ms = random.random_range(1_000..=most);
    if random.random_bool(0.5) { ms } else { -ms }
}

/// The minimum observable offset of a jump.
fn min_offset(ms: i64) -> i64 {
    ms - 200 * ms.signum()
}

/// Whether the measured range of offsets proves an error of at least this size and sign.
fn is_wrong(ahead: &RangeInclusive<i64>, min_skew_ms: i64) -> bool {
    match min_skew_ms >= 0 {
        true => *ahead.start() >= min_skew_ms,
        false => *ahead.end() <= min_skew_ms,
    }
}

/// Whether the measured range excludes an error of at least this size and sign.
fn is_right(ahead: &RangeInclusive<i64>, min_skew_ms: i64) -> bool {
    match min_skew_ms >= 0 {
        true => *ahead.end() < min_skew_ms,
        false => *ahead.start() > min_skew_ms,
    }
}

/// Alternates the clock between the offset `ms` and the correct time, until the future is dropped.
async fn strobe(clock: FakeClock, ms: i64, every: Duration) {
    loop {
        for wrong in [ClockSkew::Offset(ms), ClockSkew::Offset(0)] {
            if let Err(error) = clock.set(wrong) {
                // The fault then has no visible effect, and counts as not injected.
                tracing::error!(%error, "cannot set a fake clock");
            }
            tokio::time::sleep(every).await;
        }
    }
}

impl WrongClock {
    fn new(member: Member, clock: ClockState, min_skew_ms: i64) -> Self {
        Self {
            member,
            clock,
            min_skew_ms,
        }
    }

    /// Releases the clock, once its process has restarted without it.
    fn release(self) {
        match self.clock {
            ClockState::Steady(clock) => drop(clock),
            ClockState::Strobing(strobe) => drop(strobe),
        }
    }

    /// Reads the process's clock, and describes the measured offset if it proves that the fault took effect.
    async fn evidence(&self, cluster: &Cluster) -> Option<String> {
        let (mut wrong, mut right) = (None, None);
        for _ in 0..READINGS {
            match cluster.clock_offset_ms(self.member).await {
                Some(ahead) if is_wrong(&ahead, self.min_skew_ms) => wrong = Some(ahead),
                Some(ahead) if is_right(&ahead, self.min_skew_ms) => right = Some(ahead),
                Some(_) | None => {}
            }
            let is_conclusive = match self.clock {
                ClockState::Steady(_) => wrong.is_some() || right.is_some(),
                ClockState::Strobing(_) => wrong.is_some() && right.is_some(),
            };
            if is_conclusive {
                break;
            }
            // An interval that differs from the strobe's, so that the readings see both states.
            tokio::time::sleep(Duration::from_millis(17)).await;
        }
        let member = self.member;
        match (&self.clock, wrong, right) {
            (ClockState::Steady(_), Some(wrong), _) => {
                let offsets = format_offsets(&wrong);
                Some(format!("{member} reported a time that was {offsets} ms off"))
            }
            (ClockState::Strobing(_), Some(wrong), Some(right)) => {
                let (wrong, right) = (format_offsets(&wrong), format_offsets(&right));
                Some(format!(
                    "{member} reported times that were {wrong} ms and {right} ms off"
                ))
            }
            _ => None,
        }
    }
}

fn format_offsets(ahead: &RangeInclusive<i64>) -> String {
    format!("{:+} to {:+}", ahead.start(), ahead.end())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_not_drift_and_the_sign_must_match() {
        // The clock is right; the reply took 150 ms, before or after the process read its clock.
        let slow = -150..=0;
        for min_skew_ms in [100, -100] {
            assert!(!is_wrong(&slow, min_skew_ms), "{min_skew_ms}");
        }
        assert!(is_wrong(&(-260..=-130), -100));
        assert!(!is_wrong(&(-260..=-130), 100));
        assert!(is_wrong(&(120..=180), 100) && !is_wrong(&(120..=180), -100));
        assert!(is_right(&(-3..=2), 800) && is_right(&(-3..=2), -800));
        assert!(
            !is_right(&slow, -100),
            "an inconclusive reading does not prove a correct clock"
        );
        assert_eq!([min_offset(1000), min_offset(-1000)], [800, -800]);
    }
}
