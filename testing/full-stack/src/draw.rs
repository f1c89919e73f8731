//! Random numbers from a seed, with an independent stream for each purpose.

/// A random number generator (splitmix64), deterministic for a seed and purpose.
#[derive(Clone, Debug)]
pub(crate) struct SeededRng(u64);

impl SeededRng {
    /// The stream for this purpose.
    pub(crate) fn new(seed: u64, purpose: &str) -> Self {
        // FNV-1a, because the standard library's hasher may change.
        let hash = purpose.bytes().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
        });
        let mut rng = Self(seed ^ hash);
        // Mixes the state once, so that consecutive seeds give uncorrelated streams.
        rng.0 = rng.number();
        rng
    }

    pub(crate) fn number(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// A random number from `least` to `most`, inclusive.
    pub(crate) fn between(&mut self, least: u64, most: u64) -> u64 {
        assert!(least <= most, "empty range: {least} exceeds {most}");
        least + self.number() % (most - least + 1)
    }

    /// True with this probability in percent.
    pub(crate) fn with_probability(&mut self, percent: u64) -> bool {
        self.number() % 100 < percent
    }

    /// A random element.
    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.between(0, from.len() as u64 - 1) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_deterministic_for_a_seed_and_purpose() {
        let drawn = |seed, purpose| SeededRng::new(seed, purpose).number();
        assert_eq!(drawn(1, "faults"), drawn(1, "faults"));
        assert_ne!(drawn(1, "faults"), drawn(2, "faults"));
        assert_ne!(drawn(1, "faults"), drawn(1, "work"));
    }

    #[test]
    fn a_range_includes_both_ends() {
        let mut rng = SeededRng::new(1, "range");
        let drawn: std::collections::BTreeSet<u64> = (0..100).map(|_| rng.between(3, 5)).collect();
        assert_eq!(drawn.into_iter().collect::<Vec<_>>(), [3, 4, 5]);
    }
}
