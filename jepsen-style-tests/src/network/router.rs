//! The network with namespaces: moves packets between their devices, as `Traffic` decides.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use parking_lot::{Mutex, MutexGuard};
use tun_rs::SyncDevice;

use super::traffic::Traffic;
use super::{Host, Link};

/// Larger than any packet.
const BUFFER: usize = 4096;
/// Maximum packets taken from one device in a turn, for fairness.
const MAX_PACKETS_PER_TURN: usize = 64;

/// The thread that forwards packets between namespaces. It sleeps until a packet arrives or is due. Dropping
/// the router ends the thread and closes its devices.
pub(super) struct Router {
    traffic: Arc<Mutex<Traffic>>,
    devices: Option<Sender<(Host, SyncDevice)>>,
    wake: UnixStream,
    thread: Option<JoinHandle<()>>,
}

impl Router {
    pub(super) fn start(traffic: Traffic) -> io::Result<Self> {
        let traffic = Arc::new(Mutex::new(traffic));
        let (devices, new_devices) = channel();
        let (wake, woken) = UnixStream::pair()?;
        woken.set_nonblocking(true)?;
        let router_thread = RouterThread {
            traffic: Arc::clone(&traffic),
            new_devices,
            woken,
            devices: BTreeMap::new(),
        };
        let thread = thread::Builder::new().name("router".to_owned()).spawn(|| {
            if let Err(error) = router_thread.run() {
                tracing::error!(%error, "the router failed");
            }
        })?;
        Ok(Self {
            traffic,
            devices: Some(devices),
            wake,
            thread: Some(thread),
        })
    }

    /// Starts to forward the packets of a host.
    pub(super) fn attach(&self, host: Host, device: SyncDevice) -> io::Result<()> {
        let ended = || io::Error::other("the router has stopped");
        let devices = self.devices.as_ref().ok_or_else(ended)?;
        devices.send((host, device)).map_err(|_| ended())?;
        (&self.wake).write_all(&[1])
    }

    pub(super) fn traffic(&self) -> MutexGuard<'_, Traffic> {
        lock(&self.traffic)
    }
}

impl Drop for Router {
    fn drop(&mut self) {
        drop(self.devices.take());
        // Fails only if the thread has ended already.
        let _ = (&self.wake).write_all(&[1]);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn lock(traffic: &Mutex<Traffic>) -> MutexGuard<'_, Traffic> {
    traffic.lock()
}

struct RouterThread {
    traffic: Arc<Mutex<Traffic>>,
    new_devices: Receiver<(Host, SyncDevice)>,
    woken: UnixStream,
    devices: BTreeMap<Host, SyncDevice>,
}

impl RouterThread {
    fn run(mut self) -> io::Result<()> {
        loop {
            let (woken, ready) = self.wait()?;
            if woken && !self.add_new_devices() {
                return Ok(());
            }
            for host in ready {
                self.receive_from(host)?;
            }
            self.deliver();
        }
    }

    /// Sleeps until a packet arrives or is due, or a device is added. Returns whether the wake-up socket was
    /// signalled, and the hosts that have sent packets.
    fn wait(&self) -> io::Result<(bool, Vec<Host>)> {
        let timeout = match lock(&self.traffic).due() {
            None => PollTimeout::NONE,
            Some(due) => {
                // Rounded up, to avoid repeated wake-ups directly before a packet is due.
                let timeout_ms = due
                    .saturating_duration_since(Instant::now())
                    .as_micros()
                    .div_ceil(1000);
                u16::try_from(timeout_ms).map_or(PollTimeout::MAX, PollTimeout::from)
            }
        };
        let mut polled = vec![PollFd::new(self.woken.as_fd(), PollFlags::POLLIN)];
        let devices = self.devices.values();
        polled.extend(devices.map(|device| PollFd::new(device.as_fd(), PollFlags::POLLIN)));
        match poll(&mut polled, timeout) {
            Ok(_) => {}
            Err(Errno::EINTR) => return Ok((false, Vec::new())),
            Err(error) => return Err(error.into()),
        }
        let mut ready = polled.iter().map(|polled| polled.any().unwrap_or(true));
        let woken = ready.next().unwrap_or(false);
        let hosts = self.devices.keys().zip(ready).filter(|(_, ready)| *ready);
        Ok((woken, hosts.map(|(host, _)| *host).collect()))
    }

    /// Adds new devices. False once the router is dropped.
    fn add_new_devices(&mut self) -> bool {
        let mut wakes = [0; 64];
        // The result of the read does not matter: poll reports remaining data again.
        let _ = self.woken.read(&mut wakes);
        loop {
            match self.new_devices.try_recv() {
                Ok((host, device)) => {
                    self.devices.insert(host, device);
                }
                Err(TryRecvError::Empty) => return true,
                Err(TryRecvError::Disconnected) => return false,
            }
        }
    }

    fn receive_from(&self, from: Host) -> io::Result<()> {
        let Some(device) = self.devices.get(&from) else {
            return Ok(());
        };
        let mut buffer = [0; BUFFER];
        for _ in 0..MAX_PACKETS_PER_TURN {
            let length = match device.recv(&mut buffer) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => return Err(error),
            };
            let packet = &buffer[..length];
            if let Some(to) = destination(packet).filter(|to| self.devices.contains_key(to)) {
                lock(&self.traffic).arrive(Link { from, to }, packet, Instant::now());
            }
        }
        Ok(())
    }

    fn deliver(&self) {
        let now = Instant::now();
        loop {
            let next = lock(&self.traffic).deliver(now);
            let Some((to, packet)) = next else { return };
            if let Some(device) = self.devices.get(&to)
                && let Err(error) = device.send(&packet)
            {
                // TCP retransmits the packet, as after a loss in a real network.
                tracing::debug!(%to, %error, "packet dropped");
            }
        }
    }
}

/// The destination of a packet. None for IPv6, such as the kernel's solicitations, and for addresses outside
/// the network.
fn destination(packet: &[u8]) -> Option<Host> {
    let version = packet.first()? >> 4;
    let address: [u8; 4] = packet.get(16..20)?.try_into().ok()?;
    (version == 4).then(|| Host::at(Ipv4Addr::from(address)))?
}
