//! Coordinators that start with empty folders form a new cluster under the old name, which must not repeat
//! committed transactions.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use reference_bank::bank::Bank;
use reference_bank::{BankName, Cents, Operation};
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use unanimo_client::{Client, ClusterIdentity, Decision, IdempotencyKey, SubmitError, TransactionId};
use unanimo_coordinator::{Config, Operator, RunError};
use unanimo_harness::{PortBlock, wait_until};
use unanimo_participant::{Participant, ParticipantOptions, ServeError, StartError, StopReason};
use unanimo_proto::ErrorReason;
use unanimo_table::{Checkpointer, MemoryTable, TableError};

const TIMEOUT: Duration = Duration::from_secs(60);
const ACCOUNT: &str = "north-000001";
const INVOICE: &str = "invoice 4711";

/// A bank with one account, which survives its participant's restart.
async fn bank() -> Bank {
    let table = Arc::new(MemoryTable::new());
    let (checkpointer, writer) = Checkpointer::new(table.clone());
    // The thread exits when the last handle to the checkpointer is dropped.
    drop(writer.spawn().unwrap());
    let bank = Bank::new(BankName::North, table, checkpointer);
    let balance = Cents::new(100_000).unwrap();
    bank.load(&[(ACCOUNT.parse().unwrap(), balance)]).await.unwrap();
    bank
}

fn payments(bank: &Bank) -> u64 {
    bank.totals().unwrap().ledger_entries
}

/// A cluster of one node.
struct Coordinator {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), RunError>>,
}

impl Coordinator {
    fn start(address: &str, data: &Path) -> Self {
        let text = format!(
            "cluster = \"shop\"\nnode = 1\nlisten = \"{address}\"\ndata = \"{}\"\n[limits]\nvoting_timeout_ms = 60000\n\
             [raft]\nlog_segment_mib = 8\n[[peers]]\nnode = 1\naddress = \"{address}\"\n",
            data.display()
        );
        let config = Config::parse(&text, Path::new("test.toml")).unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(unanimo_coordinator::run(
            config,
            async move { drop(stopped.await) },
        ));
        Self { stop, task }
    }

    async fn stop(self) {
        drop(self.stop);
        timeout(TIMEOUT, self.task).await.unwrap().unwrap().unwrap();
    }
}

fn is_in_use(error: &StartError) -> bool {
    match error {
        StartError::Data { source, .. } => source.kind() == ErrorKind::ResourceBusy,
        StartError::Table(error) => matches!(error, TableError::Locked { .. }),
        _ => false,
    }
}

/// The participant's server, until it is stopped or fails.
struct Service {
    stop: oneshot::Sender<()>,
    task: JoinHandle<Result<(), ServeError>>,
}

impl Service {
    async fn start(coordinator: &str, data: &Path, bank: Bank) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let (cluster, name) = ("shop".parse().unwrap(), BankName::North.participant());
        let options = ParticipantOptions::new(cluster, name, address, [coordinator], data);
        let deadline = Instant::now() + TIMEOUT;
        let participant = loop {
            match Participant::start(options.clone(), bank.clone()).await {
                // The previous participant of this process may still be closing the folder.
                Err(error) if is_in_use(&error) && Instant::now() < deadline => {
                    sleep(Duration::from_millis(20)).await;
                }
                started => break started.unwrap(),
            }
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let task = tokio::spawn(async move {
            participant
                .serve(listener, async move { drop(stopped.await) })
                .await
        });
        Self { stop, task }
    }

    async fn stop(self) {
        drop(self.stop);
        timeout(TIMEOUT, self.task).await.unwrap().unwrap().unwrap();
    }
}

async fn pay(client: &Client, invoice: &str) -> Result<(TransactionId, Decision), SubmitError> {
    let key = IdempotencyKey::new(invoice).unwrap();
    let debit = Operation::Debit {
        account: ACCOUNT.parse().unwrap(),
        amount: Cents::new(3_000).unwrap(),
    };
    let branches = vec![(
        BankName::North.participant(),
        unanimo_client::Operation::new(debit.encode()),
    )];
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let paid = client.submit_with_key(&key, branches.clone(), TIMEOUT).await;
        let is_starting = matches!(
            &paid,
            Err(SubmitError::Refused {
                reason: ErrorReason::UnknownParticipant,
                ..
            })
        );
        if !is_starting || Instant::now() > deadline {
            return paid;
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits until the bank has made this many payments: the initiator gets its outcome before the participant
/// gets the decision.
async fn until_paid(bank: &Bank, times: u64) {
    wait_until(&format!("payment {times}"), async || payments(bank) >= times).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_paid_invoice_is_not_paid_again_after_the_cluster_has_lost_its_data() {
    let folder = TempDir::new().unwrap();
    let [data, service_data] = ["coordinator", "service"].map(|name| folder.path().join(name));
    let ports = PortBlock::claim().unwrap();
    let address = ports.address(0);
    let bank = bank().await;
    let coordinator = Coordinator::start(&address, &data);
    let service = Service::start(&address, &service_data, bank.clone()).await;
    let client = Client::connect("shop".parse().unwrap(), [address.as_str()]).unwrap();
    let (_, decision) = pay(&client, INVOICE).await.unwrap();
    assert_eq!(decision, Decision::Commit);
    until_paid(&bank, 1).await;
    service.stop().await;
    coordinator.stop().await;

    // Simulates a volume that is not mounted.
    std::fs::rename(&data, folder.path().join("lost")).unwrap();
    let coordinator = Coordinator::start(&address, &data);
    let service = Service::start(&address, &service_data, bank.clone()).await;
    let ended = timeout(TIMEOUT, service.task).await.unwrap().unwrap();
    let Err(ServeError::Stopped(StopReason::Refused { message })) = ended else {
        panic!("the participant did not refuse the new cluster: {ended:?}");
    };
    let (_, rest) = message
        .split_once("accept-participants --identity ")
        .expect("the error does not name the accept-participants command");
    let lost: ClusterIdentity = rest[..32].parse().unwrap();

    // A client that has used the old cluster, or has its identity, is refused, too.
    let assert_refused = async |client: &Client| {
        let refused = pay(client, INVOICE).await.unwrap_err();
        let is_wrong_cluster = matches!(
            &refused,
            SubmitError::Refused {
                reason: ErrorReason::WrongCluster,
                ..
            }
        );
        assert!(is_wrong_cluster, "{refused}");
    };
    let connect = || Client::connect("shop".parse().unwrap(), [address.as_str()]).unwrap();
    assert_refused(&client).await;
    assert_refused(&connect().with_identity(lost)).await;
    assert_eq!(payments(&bank), 1, "the invoice must be paid exactly once");

    // The data is lost permanently, and an operator confirms it.
    let operator = Operator::of(&address).unwrap();
    operator.accept_participants(lost.to_string()).await.unwrap();
    let service = Service::start(&address, &service_data, bank.clone()).await;
    assert_refused(&client).await;
    // Only keys are refused, and a later reply does not move the pin.
    client.outcome(client.new_transaction(), TIMEOUT).await.unwrap();
    assert_refused(&client).await;
    let client = connect();
    // The new cluster has no record of the invoice.
    pay(&client, INVOICE).await.unwrap();
    until_paid(&bank, 2).await;
    service.stop().await;
    // After a restart the participant still serves the new cluster. The test pays a new invoice, because a
    // repeated one needs no vote.
    let service = Service::start(&address, &service_data, bank.clone()).await;
    let (_, decision) = pay(&client, "invoice 4712").await.unwrap();
    assert_eq!(decision, Decision::Commit);
    until_paid(&bank, 3).await;
    // The cluster checks the identity even if the client's stream is already open.
    assert_refused(&client.with_identity(lost)).await;
    service.stop().await;
    coordinator.stop().await;
}
