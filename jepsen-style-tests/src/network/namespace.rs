//! Network namespaces, each with one device whose packets pass through this program.

use std::fs::File;
use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::thread;

use nix::sched::{CloneFlags, setns, unshare};
use tun_rs::{DeviceBuilder, SyncDevice};

/// The one device in each namespace.
const DEVICE: &str = "link0";
/// Maximum packet size, below that of real networks.
const MTU: u16 = 1400;

/// A network namespace. It is unnamed, so the kernel removes it with its last process, thread and handle,
/// even if this process crashes.
#[derive(Debug)]
pub(super) struct Namespace {
    handle: File,
}

impl Namespace {
    /// Creates an empty namespace, whose loopback interface is down.
    pub(super) fn create() -> io::Result<Self> {
        // `unshare` moves the calling thread, so it runs on a new one; the handle keeps the namespace alive
        // after that thread has ended.
        run_on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            let handle = File::open("/proc/thread-self/ns/net")?;
            Ok(Self { handle })
        })
    }

    /// Moves this thread and its future child processes into the namespace.
    pub(super) fn enter(&self) -> io::Result<()> {
        Ok(setns(&self.handle, CloneFlags::CLONE_NEWNET)?)
    }

    /// Runs a function in the namespace, on a new thread.
    pub(super) fn inside<T: Send>(&self, act: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        run_on_thread(|| {
            self.enter()?;
            act()
        })
    }

    /// Creates the namespace's network device with this address. Reading from the returned device yields the
    /// packets that the namespace sends to other hosts; writing to it delivers packets into the namespace.
    pub(super) fn connect(&self, address: Ipv4Addr) -> io::Result<SyncDevice> {
        self.inside(|| {
            let device = DeviceBuilder::new().name(DEVICE).build_sync()?;
            device.set_nonblocking(true)?;
            // The /16 prefix routes the other hosts' addresses to the device.
            ip(&format!(
                "link set lo up\naddress add {address}/16 dev {DEVICE}\nlink set {DEVICE} mtu {MTU} up\n"
            ))?;
            Ok(device)
        })
    }
}

fn run_on_thread<T: Send>(act: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    thread::scope(|scope| match scope.spawn(act).join() {
        Ok(result) => result,
        Err(panic) => std::panic::resume_unwind(panic),
    })
}

/// Runs commands of iproute2, one per line.
fn ip(commands: &str) -> io::Result<()> {
    let mut process = Command::new("ip")
        .args(["-batch", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(|error| io::Error::new(error.kind(), format!("cannot run ip (iproute2): {error}")))?;
    if let Some(mut input) = process.stdin.take() {
        input.write_all(commands.as_bytes())?;
    }
    let output = process.wait_with_output()?;
    if output.status.success() {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "ip -batch failed: {}",
            String::from_utf8_lossy(&output.stderr).trim()
        )))
    }
}
