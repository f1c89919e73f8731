//! A server without a free file descriptor. In a test binary of its own, because the limit applies to the
//! process.
#![allow(clippy::unwrap_used)]

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use nix::sys::resource::{Resource, UsageWho, getrlimit, getrusage, setrlimit};
use nix::sys::time::TimeValLike as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use unanimo_harness::Log;
use unanimo_transport::{Acceptor, descriptor_limit, raise_descriptor_limit};

/// User plus system CPU time of this process.
fn cpu_time() -> Duration {
    let usage = getrusage(UsageWho::RUSAGE_SELF).unwrap();
    let used = usage.user_time() + usage.system_time();
    Duration::from_micros(used.num_microseconds().try_into().unwrap())
}

#[tokio::test]
async fn a_server_without_file_descriptors_logs_once_and_recovers() {
    let log = Log::of_thread();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let mut acceptor = Acceptor::with_limit(listener, 10);
    let _client = TcpStream::connect(address).await.unwrap();

    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    let lowest_free = File::open("/dev/null").unwrap().as_raw_fd();
    setrlimit(Resource::RLIMIT_NOFILE, lowest_free.try_into().unwrap(), hard).unwrap();
    let before = cpu_time();
    let accepted = timeout(Duration::from_secs(1), acceptor.accept()).await;
    assert!(
        accepted.is_err(),
        "accept succeeded despite the file descriptor limit"
    );
    let used = cpu_time() - before;
    assert!(
        used < Duration::from_millis(100),
        "the accept loop spun for {used:?}"
    );
    let logged = log.text();
    assert_eq!(logged.matches("cannot accept connections").count(), 1, "{logged}");

    assert_eq!(descriptor_limit(), usize::try_from(lowest_free).unwrap());
    let raised = raise_descriptor_limit().unwrap();
    assert_eq!((raised, raised as u64), (descriptor_limit(), hard));
    timeout(Duration::from_secs(30), acceptor.accept()).await.unwrap();
}
