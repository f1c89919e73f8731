//! Kills a process together with its child processes, which may have left its process group.

use std::process::Child;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Kills a process and its children, and waits for them to exit. Does nothing if the process has already
/// exited.
pub(crate) fn kill_tree(process: &mut Child, timeout: Duration) -> io::Result<()> {
    if let Ok(Some(_)) = process.try_wait() {
        return Ok(());
    }
    let deadline = Instant::now() + timeout;
    // Stops the process first, so that it cannot start another child. The loop waits for the stop, because
    // the process may still run briefly on another CPU.
    kill(Pid::from_raw(process.id().cast_signed()), Signal::SIGSTOP)?;
    while state_of(process.id()).is_some_and(|(state, _)| !["T", "Z", "X"].contains(&state.as_str())) {
        pause_before_poll(deadline, "the process did not stop after SIGSTOP")?;
    }
    let children = children_of(process.id())?;
    for child in &children {
        // An error means that the child has ended already.
        let _ = kill(Pid::from_raw(child.cast_signed()), Signal::SIGKILL);
    }
    process.kill()?;
    process.wait()?;
    while children.iter().any(|child| is_running(*child)) {
        pause_before_poll(deadline, "timed out waiting for child processes to exit")?;
    }
    Ok(())
}

/// Sleeps for one polling interval, or fails with `reason` if the deadline has passed.
fn pause_before_poll(deadline: Instant, reason: &'static str) -> io::Result<()> {
    if Instant::now() > deadline {
        return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
    }
    thread::sleep(POLL_INTERVAL);
    Ok(())
}

pub(crate) fn is_running(process: u32) -> bool {
    state_of(process).is_some_and(|(state, _)| !["Z", "X"].contains(&state.as_str()))
}

/// The ids of the process's children, including zombies.
pub fn children_of(parent: u32) -> io::Result<Vec<u32>> {
    let mut children = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let process = entry?.file_name().to_str().and_then(|name| name.parse().ok());
        children.extend(process.filter(|process| state_of(*process).is_some_and(|(_, of)| of == parent)));
    }
    Ok(children)
}

/// The state and the parent of a process.
fn state_of(process: u32) -> Option<(String, u32)> {
    let stat = fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    // The program's name, which precedes the state, may contain any character.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    Some((fields.next()?.to_owned(), fields.next()?.parse().ok()?))
}
