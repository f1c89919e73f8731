//! Independent random streams from one seed.

use rand::SeedableRng as _;
use rand::rngs::StdRng;

/// The seed of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seed(pub u64);

impl Seed {
    /// The random stream for one purpose, such as "client-3" or "schedule". Streams are independent: more
    /// draws from one do not change another.
    pub fn stream(self, purpose: &str) -> StdRng {
        // FNV-1a, so that streams do not depend on the standard library's hasher.
        let mut hash = 0xcbf2_9ce4_8422_2325_u64;
        for byte in self.0.to_be_bytes().into_iter().chain(purpose.bytes()) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        StdRng::seed_from_u64(hash)
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt as _;

    use super::*;

    #[test]
    fn a_stream_depends_on_seed_and_purpose_alone() {
        let draw = |seed: u64, purpose| Seed(seed).stream(purpose).random::<u64>();
        assert_eq!(draw(7, "schedule"), draw(7, "schedule"));
        assert_ne!(draw(7, "schedule"), draw(8, "schedule"));
        assert_ne!(draw(7, "schedule"), draw(7, "client-1"));
    }
}
