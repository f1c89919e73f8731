//! The private network on a real machine: rules affect real connections, and a run leaks no resources.
//!
//! The network needs root. Without root the tests fail, because a skipped test looks like a pass.

// Tests report failures by panicking.
#![allow(clippy::unwrap_used)]

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use jepsen_style_tests::cluster::{Cluster, Layout, Member, Topology, disks_unavailable};
use jepsen_style_tests::network::{self, Flapping, Host, Link, Network, Reordering, Rule};
use jepsen_style_tests::random::Seed;
use parking_lot::{Mutex, MutexGuard};
use unanimo_harness::wait_until_blocking;

/// Bytes that each round trip echoes.
const MESSAGE: usize = 200_000;
/// Connect timeout on a cut link.
const CUT_TIMEOUT: Duration = Duration::from_millis(700);
/// Timeout of all other waits. It is long because the router may be starved of CPU for seconds.
const TIMEOUT: Duration = Duration::from_secs(60);

const ONE: Host = Host::Member(Member::Coordinator(1));
const TWO: Host = Host::Member(Member::Participant(1));

/// Serialises the tests: they inspect the threads of this process and resources of the whole machine.
fn serialise() -> MutexGuard<'static, ()> {
    static SERIAL: Mutex<()> = Mutex::new(());
    assert_eq!(network::unavailable(), None);
    SERIAL.lock()
}

/// Two hosts, the second with an echo server.
fn two_hosts() -> Network {
    let network = Network::new([ONE, TWO], Seed(7)).unwrap();
    let listener = network
        .at(TWO, || TcpListener::bind((TWO.address(), 7000)))
        .unwrap();
    thread::spawn(move || {
        for connection in listener.incoming().flatten() {
            thread::spawn(move || echo(connection));
        }
    });
    network
}

fn echo(mut connection: TcpStream) -> io::Result<()> {
    let mut received = Vec::new();
    connection.read_to_end(&mut received)?;
    connection.write_all(&received)
}

/// Sends a message from the first host to the second and back, and returns the elapsed time. `timeout` limits
/// only the connect.
fn round_trip(network: &Network, timeout: Duration) -> io::Result<Duration> {
    network.at(ONE, || {
        let begun = Instant::now();
        let mut connection = TcpStream::connect_timeout(&(TWO.address(), 7000).into(), timeout)?;
        connection.set_read_timeout(Some(TIMEOUT))?;
        let message: Vec<u8> = (0..MESSAGE).map(|index| (index % 251) as u8).collect();
        connection.write_all(&message)?;
        connection.shutdown(Shutdown::Write)?;
        let mut back = Vec::new();
        connection.read_to_end(&mut back)?;
        assert_eq!(back.len(), message.len());
        assert!(back == message, "the echo differs from the message");
        Ok(begun.elapsed())
    })
}

fn both_directions() -> [Link; 2] {
    [Link { from: ONE, to: TWO }, Link { from: TWO, to: ONE }]
}

/// Sends a message under this rule. Returns the result and the packet counters.
fn send_under(network: &Network, rule: Rule) -> (io::Result<Duration>, network::Counts) {
    network.set(&both_directions(), rule);
    // Reads the baseline after setting the rule, because packets of earlier connections may pass until the
    // rule takes effect.
    let before = network.counts(&both_directions());
    let result = round_trip(network, if rule.cut { CUT_TIMEOUT } else { TIMEOUT });
    let counts = || network.counts(&both_directions()) - before;
    wait_until_blocking("the router has seen a packet", || counts().sent > 0);
    let counts = counts();
    network.set(&both_directions(), Rule::default());
    (result, counts)
}

#[test]
fn rules_apply_to_connections_through_the_router() {
    let _serial = serialise();
    let network = two_hosts();
    let (result, counts) = send_under(&network, Rule::default());
    result.unwrap();
    assert!(counts.sent > 200, "the router counted too few packets: {counts}");
    let nothing_happened = network::Counts {
        sent: counts.sent,
        ..network::Counts::default()
    };
    assert_eq!(counts, nothing_happened);

    let (result, counts) = send_under(&network, Rule::cut());
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
    assert!(counts.cut > 0 && counts.cut == counts.sent, "{counts}");
    round_trip(&network, TIMEOUT).unwrap();

    // A cut in one direction is enough to break a connection.
    let [there, back] = both_directions();
    let before = network.counts(&[back]);
    network.set(&[back], Rule::cut());
    let result = round_trip(&network, CUT_TIMEOUT);
    assert_eq!(result.unwrap_err().kind(), io::ErrorKind::TimedOut);
    wait_until_blocking("a reply is cut", || (network.counts(&[back]) - before).cut > 0);
    network.set(&[there, back], Rule::default());

    let delay = Duration::from_millis(60);
    let (result, counts) = send_under(
        &network,
        Rule {
            delay,
            ..Rule::default()
        },
    );
    assert!(
        result.unwrap() >= delay * 4,
        "the exchange took less than two delayed round trips"
    );
    assert_eq!(counts.delayed, counts.sent);

    let (result, counts) = send_under(
        &network,
        Rule {
            loss: 0.05,
            ..Rule::default()
        },
    );
    result.unwrap();
    assert!(counts.lost > 0, "{counts}");

    let (result, counts) = send_under(
        &network,
        Rule {
            duplication: 0.5,
            ..Rule::default()
        },
    );
    result.unwrap();
    assert!(counts.duplicated > 20, "{counts}");

    let held = Duration::from_millis(5);
    let reordering = Some(Reordering { share: 0.2, held });
    let before = network.counts(&both_directions());
    let (result, _) = send_under(
        &network,
        Rule {
            reordering,
            ..Rule::default()
        },
    );
    result.unwrap();
    // TCP retransmits held packets, so the exchange may end before the first of them arrives.
    wait_until_blocking("a packet is overtaken", || {
        (network.counts(&both_directions()) - before).overtaken > 0
    });

    let flapping = Some(Flapping {
        down: Duration::from_millis(100),
        up: Duration::from_secs(3600),
    });
    let before = Instant::now();
    network.set(
        &both_directions(),
        Rule {
            flapping,
            ..Rule::default()
        },
    );
    // TCP retransmits the first packet of a connection after a second.
    let connected = network.at(ONE, || {
        TcpStream::connect_timeout(&(TWO.address(), 7000).into(), TIMEOUT)
    });
    connected.unwrap();
    assert!(before.elapsed() >= Duration::from_millis(100));
}

#[test]
fn an_idle_router_does_not_spin() {
    let _serial = serialise();
    let network = two_hosts();
    round_trip(&network, TIMEOUT).unwrap();
    // The router sleeps until a delayed packet is due.
    let rule = Rule {
        delay: Duration::from_millis(200),
        ..Rule::default()
    };
    let before = router_ticks();
    let (result, _) = send_under(&network, rule);
    result.unwrap();
    // In clock ticks of 10 ms: the router needs a few for two hundred packets, and none while it sleeps.
    assert!(router_ticks() - before < 30, "{} ticks", router_ticks() - before);
}

/// CPU time of the router's threads, in clock ticks.
fn router_ticks() -> u64 {
    let threads = std::fs::read_dir("/proc/self/task").unwrap().flatten();
    let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("stat")).ok());
    stats
        .filter(|stat| stat.contains("(router)"))
        .map(|stat| {
            let fields: Vec<u64> = stat
                .rsplit_once(") ")
                .unwrap()
                .1
                .split(' ')
                .map(|field| field.parse().unwrap_or(0))
                .collect();
            fields[11] + fields[12]
        })
        .sum()
}

/// Lists the mounts, loop devices and processes that still refer to this folder.
fn left_behind(folder: &str) -> Vec<String> {
    let mounts = std::fs::read_to_string("/proc/self/mounts").unwrap();
    let loops = output(Command::new("losetup").args(["--all", "--noheadings", "--output", "NAME,BACK-FILE"]));
    let processes = output(Command::new("ps").args(["-e", "-o", "pid,args"]));
    [mounts, loops, processes]
        .iter()
        .flat_map(|text| text.lines())
        .filter(|line| line.contains(folder))
        .map(str::to_owned)
        .collect()
}

/// Waits until the cluster in this folder holds no resources. The kernel releases a loop device late if
/// another program has it open.
fn wait_for_cleanup(folder: &str) {
    let mut reported = Vec::new();
    wait_until_blocking("the cluster holds no resources", || {
        let left = left_behind(folder);
        // The output of a failed test shows what has leaked.
        if left != reported {
            println!("left behind: {left:#?}");
            reported = left;
        }
        reported.is_empty()
    });
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Starts a cluster in this folder on the best network that the machine supports.
fn start(folder: &std::path::Path) -> Cluster {
    let layout = Layout {
        coordinators: 1,
        participants: 1,
        replaced: 0,
    };
    let (topology, addresses) = Topology::best(layout, Seed(7)).unwrap();
    let executable = PathBuf::from(env!("CARGO_BIN_EXE_jepsen-style-tests"));
    Cluster::start_at(topology, addresses, &executable, folder, layout).unwrap()
}

#[test]
fn nothing_is_left_behind_after_a_success_or_a_panic() {
    let _serial = serialise();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().to_str().unwrap().to_owned();
    let cluster = start(folder.path());
    let there = left_behind(&path);
    // At least the two processes, and a mount and a loop device for each disk.
    assert!(there.len() >= 2 + 2 * 2, "{there:#?}");
    drop(cluster);
    wait_for_cleanup(&path);

    let panicked = catch_unwind(AssertUnwindSafe(|| {
        let _cluster = start(folder.path());
        panic!("injected panic");
    }));
    assert!(panicked.is_err());
    wait_for_cleanup(&path);
}

#[test]
fn a_disk_keeps_its_data_and_can_be_unmounted_and_made_read_only() {
    let _serial = serialise();
    assert_eq!(disks_unavailable(), None);
    let folder = tempfile::tempdir().unwrap();
    let mut cluster = start(folder.path());
    let member = Member::Participant(1);
    cluster.kill(member).unwrap();
    let disk = cluster.disk(member).unwrap();
    assert_eq!(disk.folder(), cluster.data(member));
    let file = disk.folder().join("file");
    std::fs::write(&file, "written").unwrap();
    assert!(disk.device().unwrap().is_some());
    disk.unmount().unwrap();
    assert_eq!(disk.device().unwrap(), None);
    assert!(!file.exists() && disk.image().exists());
    disk.mount().unwrap();
    assert_eq!(std::fs::read_to_string(&file).unwrap(), "written");
    disk.remount("ro").unwrap();
    let refused = std::fs::write(&file, "again").unwrap_err();
    assert_eq!(refused.kind(), io::ErrorKind::ReadOnlyFilesystem);
    disk.remount("rw").unwrap();
    std::fs::write(&file, "again").unwrap();
    let image = disk.image().to_owned();
    cluster.discard_disks().unwrap();
    drop(cluster);
    assert!(!image.exists());
    wait_for_cleanup(folder.path().to_str().unwrap());
}

#[test]
fn an_interrupted_or_killed_run_is_cleaned_up() {
    let _serial = serialise();
    let folder = tempfile::tempdir().unwrap();
    let run = |name: &str, signal: &str| {
        let path = folder.path().join(name);
        let path = path.to_str().unwrap().to_owned();
        let mut run = Command::new(env!("CARGO_BIN_EXE_jepsen-style-tests"))
            .args([
                "run",
                "--nemesis",
                "kill-participant",
                "--seconds",
                "600",
                "--folder",
                &path,
            ])
            .spawn()
            .unwrap();
        let log = folder.path().join(name).join("data/c1.log");
        wait_until_blocking("one of its processes serves", || {
            std::fs::read_to_string(&log).is_ok_and(|log| log.contains("serving"))
        });
        output(Command::new("kill").args([signal, &run.id().to_string()]));
        run.wait().unwrap();
        path
    };
    let interrupted = run("interrupted", "-INT");
    wait_for_cleanup(&interrupted);
    // SIGKILL prevents a cleanup: the processes end with their parent, and the next run unmounts the disks.
    let killed = run("killed", "-KILL");
    wait_until_blocking("its processes have exited", || {
        jepsen_style_tests::cluster::sweep_disks();
        left_behind(&killed).is_empty()
    });
}
