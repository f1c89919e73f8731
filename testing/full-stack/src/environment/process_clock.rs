//! Replaces the clocks of this process by simulated time during a run.
//!
//! Unanimo's code receives its clocks as parameters, but some libraries read the time themselves: h2 forgets
//! reset streams after a second, and answers late frames differently afterwards; hyper writes the time into
//! the `date` header. With real time, their behaviour would depend on the speed of the machine. Both
//! libraries read the C library's clock through the standard library, so this module replaces
//! `clock_gettime`. All other code in the process gets simulated time too, which is intended: no part of a
//! run may depend on real time.
//!
//! Timeouts of system calls are unaffected: the kernel uses its own clock.
#![allow(unsafe_code)] // Replacing `clock_gettime`, and making its system call, both need unsafe code.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::clock::EPOCH;

/// The value of `ELAPSED` while no simulation runs and the clocks show real time.
const REAL: u64 = u64::MAX;

/// Simulated nanoseconds since the start of the run.
static ELAPSED: AtomicU64 = AtomicU64::new(REAL);
/// The real monotonic time at the start of the run. Simulated time is added to it, so that the monotonic
/// clock never goes backwards.
static BEGAN: AtomicU64 = AtomicU64::new(0);

/// Switches the clocks to simulated time.
pub(crate) fn simulate() {
    BEGAN.store(nanoseconds(real_monotonic()), Ordering::Relaxed);
    set_elapsed(Duration::ZERO);
}

/// Sets the simulated time.
pub(crate) fn set_elapsed(elapsed: Duration) {
    ELAPSED.store(nanoseconds(elapsed), Ordering::Relaxed);
}

/// The real monotonic clock.
pub(crate) fn real_monotonic() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    read_kernel_clock(libc::CLOCK_MONOTONIC, &raw mut time);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

fn nanoseconds(time: Duration) -> u64 {
    time.as_nanos() as u64
}

fn read_kernel_clock(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    // SAFETY: the system call writes one `timespec`, and every caller passes on a pointer to one that it
    // owns.
    unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as libc::c_int }
}

/// Replaces the C library's function of this name.
///
/// # Safety
///
/// As for the original: `time` must point to a writable `timespec`.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let elapsed = ELAPSED.load(Ordering::Relaxed);
    let shown = match clock {
        _ if elapsed == REAL => return read_kernel_clock(clock, time),
        libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE => EPOCH + Duration::from_nanos(elapsed),
        libc::CLOCK_MONOTONIC
        | libc::CLOCK_MONOTONIC_COARSE
        | libc::CLOCK_MONOTONIC_RAW
        | libc::CLOCK_BOOTTIME => Duration::from_nanos(BEGAN.load(Ordering::Relaxed) + elapsed),
        // CPU time clocks.
        _ => return read_kernel_clock(clock, time),
    };
    let shown = libc::timespec {
        tv_sec: shown.as_secs() as libc::time_t,
        tv_nsec: shown.subsec_nanos() as libc::c_long,
    };
    // SAFETY: guaranteed by the caller.
    unsafe { time.write(shown) };
    0
}

#[cfg(test)]
mod tests {
    use std::time::{Instant, SystemTime};

    use super::*;

    /// Must be the only test that calls [`simulate`]: all tests of a process share its clocks.
    #[test]
    fn the_standard_library_returns_simulated_time() {
        simulate();
        let began = Instant::now();
        assert_eq!(SystemTime::now(), SystemTime::UNIX_EPOCH + EPOCH);
        set_elapsed(Duration::from_millis(31_500));
        assert_eq!(began.elapsed(), Duration::from_millis(31_500));
        assert_eq!(
            SystemTime::now(),
            SystemTime::UNIX_EPOCH + EPOCH + Duration::from_millis(31_500)
        );
        assert!(real_monotonic() > Duration::ZERO);
        ELAPSED.store(REAL, Ordering::Relaxed);
    }
}
