//! Reproducible random draws that depend only on the seed and their purpose, not on earlier draws. So a
//! transaction or a fault can be removed from a schedule without changing any other draw, which allows
//! shrinking.

use unanimo_core::{Timestamp, TransactionId};

/// A pseudorandom number generator: splitmix64.
#[derive(Clone, Debug)]
pub(crate) struct Rng {
    state: u64,
}

/// The finalizer of splitmix64: each bit of the input changes about half of the bits of the output.
const fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ (bits >> 31)
}

impl Rng {
    /// The generator for the n-th draw of a purpose.
    pub(crate) const fn of(seed: u64, purpose: &str, count: u64) -> Self {
        let mut state = mix(seed ^ 0x9e37_79b9_7f4a_7c15);
        let bytes = purpose.as_bytes();
        let mut index = 0;
        while index < bytes.len() {
            state = mix(state ^ bytes[index] as u64).wrapping_add(0x9e37_79b9_7f4a_7c15);
            index += 1;
        }
        Self {
            state: mix(state ^ mix(count.wrapping_add(1))),
        }
    }

    pub(crate) const fn bits(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        mix(self.state)
    }

    /// A number below `end`, which must not be zero.
    pub(crate) const fn below(&mut self, end: u64) -> u64 {
        (((self.bits() as u128) * (end as u128)) >> 64) as u64
    }

    pub(crate) const fn between(&mut self, first: u64, last: u64) -> u64 {
        first + self.below(last - first + 1)
    }

    /// True with this probability, in thousandths.
    pub(crate) const fn permille(&mut self, permille: u64) -> bool {
        self.below(1000) < permille
    }

    /// A transaction id with this time.
    pub(crate) fn transaction_id(&mut self, at: Timestamp) -> TransactionId {
        TransactionId::new(at, u128::from(self.bits()) << 64 | u128::from(self.bits()))
    }

    /// A random element.
    pub(crate) fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_draw_depends_only_on_seed_purpose_and_count() {
        let first = Rng::of(7, "loss", 3).bits();
        assert_eq!(first, Rng::of(7, "loss", 3).bits());
        for other in [
            Rng::of(8, "loss", 3),
            Rng::of(7, "delay", 3),
            Rng::of(7, "loss", 4),
        ] {
            assert_ne!(first, other.clone().bits());
        }
    }

    #[test]
    fn numbers_are_spread_evenly() {
        let mut counts = [0_u32; 10];
        for count in 0..10_000 {
            counts[Rng::of(1, "spread", count).below(10) as usize] += 1;
        }
        assert!(
            counts.iter().all(|count| (900..1100).contains(count)),
            "{counts:?}"
        );
    }
}
