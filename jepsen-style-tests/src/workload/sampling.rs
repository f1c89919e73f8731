//! Random choices that the workloads share.

use rand::Rng as _;
use rand::rngs::StdRng;

/// A random choice among kinds of operations, in percent.
pub(super) struct PercentChoice(Option<u32>);

impl PercentChoice {
    pub(super) fn draw(random: &mut StdRng) -> Self {
        Self(Some(random.random_range(0..100)))
    }

    /// Whether the drawn number falls into the next range, of width `percent`. The ranges do not overlap, so
    /// at most one call returns true.
    pub(super) fn is(&mut self, percent: u32) -> bool {
        let Some(drawn) = self.0 else { return false };
        self.0 = drawn.checked_sub(percent);
        self.0.is_none()
    }
}

/// A random index below `count`, skewed towards low ones.
pub(super) fn skewed_index(random: &mut StdRng, count: u64) -> u64 {
    let [one, other] = [0, 1].map(|_| random.random_range(0..count));
    one.min(other)
}
