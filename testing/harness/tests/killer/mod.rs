//! The kill loop, on processes that only wait for their end.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::net::TcpStream;
use std::rc::Rc;
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::Instant;
use unanimo_harness::faults::{Extent, Killer, LoadState, Outage, Schedule, Target, Victim};
use unanimo_harness::{Cluster, PATIENCE, RedisServer};

use crate::{config, stand_in};

/// The roles 1 to 3 are the nodes.
const SERVICE: u64 = 10;
const SERVER: u64 = 11;
const BRIEFLY: Duration = Duration::from_millis(30);

struct Recorder {
    cluster: Cluster<u64>,
    events: Vec<String>,
    /// The number of outages that have begun or ended.
    changes: Rc<Cell<usize>>,
    /// How many more times the target says that it is not ready.
    refusals: usize,
    folder: TempDir,
}

impl Recorder {
    fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::launch(folder.path(), stand_in(), |node| node).unwrap();
        cluster.start_service(SERVICE, stand_in().subcommand).unwrap();
        Self {
            cluster,
            events: Vec::new(),
            changes: Rc::default(),
            refusals: 0,
            folder,
        }
    }
}

impl Target for Recorder {
    type Role = u64;

    fn cluster(&mut self) -> &mut Cluster<u64> {
        &mut self.cluster
    }

    async fn is_ready(&mut self) -> Result<(), String> {
        self.refusals = match self.refusals.checked_sub(1) {
            Some(left) => left,
            None => return Ok(()),
        };
        self.events.push("not ready".to_owned());
        Err("not ready".to_owned())
    }

    fn report(&mut self, event: &str) {
        self.events.push(event.to_owned());
        self.changes.set(self.changes.get() + 1);
    }
}

#[tokio::test]
async fn a_load_that_is_over_at_once_still_gets_its_one_time_faults() {
    let mut target = Recorder::start();
    let redis = RedisServer::start(&target.folder.path().join("redis"), &[]).unwrap();
    let address = redis.address();
    target.cluster.add_server(SERVER, redis);
    let first = target.cluster.id(SERVICE).unwrap();
    let schedule = Schedule::once([
        (20, (Victim::Role(SERVICE), Outage::Paused(BRIEFLY))),
        (40, (Victim::Role(SERVICE), Outage::Down(BRIEFLY))),
        (60, (Victim::Role(SERVER), Outage::DownUntilRestored)),
    ]);
    let over = || LoadState {
        finished: 1,
        is_over: true,
    };
    let mut killer = Killer::new(&mut target).unwrap();
    killer
        .follow(schedule, Extent::Operations(1), over)
        .await
        .unwrap();
    assert!(TcpStream::connect(&address).is_err());
    let kills = killer.finish().await.unwrap();

    assert!(TcpStream::connect(&address).is_ok());
    assert_ne!(target.cluster.id(SERVICE).unwrap(), first);
    assert!(kills[1].at - kills[0].at >= BRIEFLY);
    let expected = [
        "kill -STOP of 10, for 30ms",
        "resuming 10",
        "kill -9 of 10, for 30ms",
        "kill -9 of 11",
    ];
    assert_eq!(target.events[..4], expected);
    assert!(target.cluster.log_tails().contains("--- 11: the end of"));
}

#[tokio::test]
async fn a_periodic_fault_waits_until_its_victim_can_be_spared() {
    let mut target = Recorder::start();
    target.refusals = 2;
    let changes = Rc::clone(&target.changes);
    let load = || LoadState {
        finished: 0,
        is_over: changes.get() >= 3,
    };
    let fault = (Victim::Role(SERVICE), Outage::Down(BRIEFLY));
    let schedule = Schedule::periodic([(BRIEFLY / 3, vec![fault])]);
    let mut killer = Killer::new(&mut target).unwrap();
    killer
        .follow(schedule, Extent::Time(PATIENCE), load)
        .await
        .unwrap();
    assert_eq!(killer.finish().await.unwrap().len(), 2);
    let outage = ["kill -9 of 10, for 30ms", "restarting 10"];
    assert_eq!(target.events, [["not ready"; 2], outage, outage].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn victims_die_in_turn_as_the_load_advances() {
    let mut target = Recorder::start();
    // The nodes are tasks of the test, so the kill of a leader hits only its stand-in.
    for node in target.cluster.nodes() {
        tokio::spawn(unanimo_coordinator::run(config(&target.cluster, node), pending()));
    }
    let (changes, finished) = (Rc::clone(&target.changes), Cell::new(0));
    let progress = RefCell::new([0; 5]);
    let advance = || {
        progress.borrow_mut()[changes.get()] += 1;
        finished.replace(finished.get() + 1)
    };
    let mut killer = Killer::new(&mut target).unwrap();
    let victims = [Victim::Leader, Victim::Role(SERVICE)];
    killer.in_turn(victims, 5, advance).await.unwrap();
    let kills = killer.finish().await.unwrap();

    // The load advances before, between and after the outages, and during that of the leader.
    assert_eq!(
        progress.take().map(|count| count >= 5),
        [true, true, true, false, true]
    );
    assert!(target.cluster.nodes().contains(&kills[0].role));
    assert!(kills[0].without_leader.is_some() && kills[1].without_leader.is_none());
}

#[tokio::test]
async fn an_exit_that_is_no_kill_ends_the_run() {
    let mut target = Recorder::start();
    target.cluster.terminate(SERVICE).unwrap();
    let mut killer = Killer::new(&mut target).unwrap();
    let error = killer.sleep_until(Instant::now() + PATIENCE).await.unwrap_err();
    assert!(error.to_string().starts_with("10 exited on its own"), "{error}");
    assert!(killer.restart(Victim::Role(SERVICE)).await.is_err());
}
