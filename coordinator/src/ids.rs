//! The randomness behind the ids that a node generates.
//!
//! The node chooses the source, and the driver, the services and the recovery commands draw from it. It has a
//! module of its own so that none of them has to import another for it.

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
