//! Randomness behind the ids that a node generates.

/// Source of the random bits of ids. A parameter of a node, so that simulations are reproducible.
pub trait IdSource: Send + Sync + 'static {
    /// 128 random bits.
    fn random(&self) -> u128;
}

/// The randomness of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct RandomIds;

impl IdSource for RandomIds {
    fn random(&self) -> u128 {
        rand::random()
    }
}
