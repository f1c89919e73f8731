//! Cargo needs a target. The package exists for its manifest.

fn main() {}
