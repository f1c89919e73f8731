//! Replaces the operating system's randomness by a seeded stream, on the thread that runs the simulation.
//!
//! Much in a run is random without taking a generator as a parameter: the order in which tokio's `select!`
//! polls its branches, Raft's election timeouts, and the ids that the client draws. All of these get their
//! entropy from the C library's `getrandom`, through the standard library's hash keys or the `getrandom`
//! crate. Both look that function up at run time, so that a program can replace it.
#![allow(unsafe_code)] // Replacing `getrandom`, and making its system call, both need unsafe code.

use std::cell::Cell;

use crate::draw::SeededRng;

/// The stack of the main thread on Linux. Unoptimised futures need more than a thread's default.
const STACK_BYTES: usize = 8 << 20;

thread_local! {
    static STREAM: Cell<Option<SeededRng>> = const { Cell::new(None) };
}

/// Calls `work` on a thread whose randomness comes from this seed. The thread is new, because libraries seed
/// their generators once for each thread.
pub(crate) fn with_seed<T: Send>(seed: u64, work: impl FnOnce() -> T + Send) -> std::io::Result<T> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
        let thread = thread.spawn_scoped(scope, || {
            STREAM.set(Some(SeededRng::new(seed, "operating system")));
            work()
        })?;
        Ok(thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Replaces the C library's function of this name.
///
/// # Safety
///
/// As for the original: `buffer` must point to `length` writable bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: libc::c_uint) -> isize {
    let Some(mut stream) = STREAM.take() else {
        // SAFETY: guaranteed by the caller.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize };
    };
    for offset in 0..length {
        // SAFETY: guaranteed by the caller.
        unsafe { buffer.add(offset).write(stream.number() as u8) };
    }
    STREAM.set(Some(stream));
    length as isize
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, RandomState};

    use super::*;

    #[test]
    fn only_the_same_seed_repeats_the_draws_of_libraries() {
        let draw = |seed| {
            let drawn = || (RandomState::new().hash_one(0), rand::random::<u64>());
            with_seed(seed, drawn).unwrap()
        };
        assert_eq!(draw(1), draw(1));
        assert_ne!(draw(1).0, draw(2).0);
        assert_ne!(draw(1).1, draw(2).1);
    }
}
