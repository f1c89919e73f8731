//! Runs the real coordinator and participant on simulated disks, clocks and networks.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use unanimo_coordinator::{Config, IdSource, Parts, run_with};
use unanimo_core::{ClusterId, Limits};
use unanimo_journal::Options as JournalOptions;
use unanimo_participant::{DiskExecutor, Participant, ParticipantOptions, Parts as ParticipantParts};

use super::bank::Bank;
use super::key_ledger::KeyLedger;
use super::machine::Machine;
use super::teller;
use super::watched_table::WatchedTable;
use crate::database::Session;
use crate::decision_observer::DecisionObserver;
use crate::draw::SeededRng;
use crate::environment::network::{SimulatedConnector, address, listen};
use crate::plan::{CLUSTER, Plan};

/// The smallest segment of the Raft log that fits the largest record, in bytes.
const LOG_SEGMENT_BYTES: u64 = 2_359_296;
const LOG_RECORD_BYTES: u32 = 2_200_000;
/// Small, so that a run fills many segments.
const JOURNAL_SEGMENT_BYTES: u64 = 16 * 1024;

type AnyError = Box<dyn Error>;

/// Runs the process of a machine until it exits or fails.
pub(crate) async fn run_process(machine: Machine, plan: Arc<Plan>, keys: KeyLedger) -> Result<(), AnyError> {
    let decided = keys.ledger().decided().clone();
    let notes = decided.notes();
    let (run, rng) = machine.start_run();
    notes.trace(&machine.name, format!("starts, run {run}"));
    machine.clock.drift_monotonic(plan.tick, notes.clone());
    let ended = match machine.is_node() {
        true => run_coordinator(&machine, &plan, keys, rng).await,
        false => run_participant(&machine, run, &plan, rng, decided).await,
    };
    let ended = match ended {
        Ok(()) => "process stopped without an error".to_owned(),
        Err(error) => error.to_string(),
    };
    notes.trace(&machine.name, format!("stopped: {ended}"));
    machine.end_run(ended);
    Ok(())
}

async fn run_coordinator(
    machine: &Machine,
    plan: &Plan,
    keys: KeyLedger,
    rng: SeededRng,
) -> Result<(), AnyError> {
    let mut log_options = JournalOptions::new("raft log");
    log_options.segment_bytes = LOG_SEGMENT_BYTES;
    log_options.max_record_bytes = LOG_RECORD_BYTES;
    let parts = Parts {
        folder: Arc::new(machine.folder.clone()),
        log: Arc::new(machine.journal.clone()),
        log_options,
        snapshots: Arc::new(machine.snapshots.clone()),
        table: Arc::new(WatchedTable {
            node: Arc::clone(&machine.name),
            table: machine.table.clone(),
            keys,
        }),
        rebuilt: Box::new(|| Ok(())),
        connector: Arc::new(SimulatedConnector),
        credentials: None,
        clock: Arc::new(machine.clock.clone()),
        ids: Arc::new(SeededIds(Mutex::new(rng))),
        background: DiskExecutor::SlowTasks(plan.disk_pause.0),
    };
    let config = config(&machine.name, plan)?;
    run_with(config, parts, listen().await?, std::future::pending()).await?;
    Ok(())
}

fn config(host: &str, plan: &Plan) -> Result<Config, AnyError> {
    let node = host.trim_start_matches('c');
    let mut text = format!(
        "cluster = \"{CLUSTER}\"\nnode = {node}\nlisten = \"{}\"\ndata = \"{host}\"\nallow_plain_text = true\n",
        address(host)
    );
    for peer in plan.coordinator_hosts() {
        let node = peer.trim_start_matches('c');
        text += &format!("[[peers]]\nnode = {node}\naddress = \"{}\"\n", address(&peer));
    }
    text += &format!(
        "[raft]\nheartbeat_ms = {0}\nelection_min_ms = {1}\nelection_max_ms = {2}\nsnapshot_every_entries = {3}\nkeep_entries = {4}\n",
        plan.heartbeat_ms,
        plan.heartbeat_ms * 3,
        plan.heartbeat_ms * 6,
        plan.snapshot_every_entries,
        plan.keep_entries,
    );
    text += &format!("[retention]\nwindow_seconds = {}\n", plan.window.as_secs());
    if let Some(limit) = plan.in_flight {
        text += &format!("[limits]\nin_flight = {limit}\ncompleting = {limit}\n");
    }
    Ok(Config::parse(&text, Path::new("simulated.toml"))?)
}

async fn run_participant(
    machine: &Machine,
    run: u64,
    plan: &Plan,
    mut rng: SeededRng,
    decided: DecisionObserver,
) -> Result<(), AnyError> {
    let coordinators = plan.coordinator_hosts();
    let mut options = ParticipantOptions::new(
        ClusterId::new(CLUSTER)?,
        machine.participant_name().parse()?,
        address(&machine.name),
        coordinators.iter().map(|host| address(host)),
        "simulated",
    );
    options.request = Limits {
        members: 8,
        ..Limits::default()
    };
    options.in_flight = plan.in_flight.map_or(options.in_flight, |limit| 2 * limit);
    options.redo_bytes = 1024;
    options.allow_plain_text = true;
    options.segment_bytes = JOURNAL_SEGMENT_BYTES;
    options.checkpoint_after = 16;
    let parts = ParticipantParts {
        disk: Arc::new(machine.journal.clone()),
        table: Arc::new(machine.table.clone()),
        connector: Arc::new(SimulatedConnector),
        clock: Arc::new(machine.clock.clone()),
        seed: rng.number(),
        random: rng.number() as u32,
        writing: DiskExecutor::SlowTasks(plan.disk_pause.1),
    };
    let (incoming, notes) = (listen().await?, decided.notes());
    let (participant, bank) = match (machine.database.clone(), machine.store.clone()) {
        (Some(database), _) => {
            options.data = None;
            let process = (Arc::clone(&machine.name), run);
            let session = Session::new(database, process, decided, rng, plan.service_pause);
            (Participant::start_with(options, parts, session).await?, None)
        }
        (None, Some(store)) => {
            let bank = Bank::new(&machine.name, store, decided, rng, plan.service_pause);
            (
                Participant::start_with(options, parts, bank.clone()).await?,
                Some(bank),
            )
        }
        (None, None) => unreachable!("the machine of a participant has no accounts"),
    };
    machine.set_participant(participant.clone(), bank);
    participant
        .serve_incoming_with(
            incoming,
            teller::routes(&participant, notes),
            std::future::pending(),
        )
        .await?;
    Ok(())
}

/// Generates ids from the seed.
struct SeededIds(Mutex<SeededRng>);

impl IdSource for SeededIds {
    fn random(&self) -> u128 {
        let mut rng = self.0.lock();
        u128::from(rng.number()) << 64 | u128::from(rng.number())
    }
}
