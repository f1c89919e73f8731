//! A participant whose journal is shared by several processes, each at its own address: while one of them
//! answers, no transaction waits for the others.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use tokio::runtime::Runtime;
use unanimo_core::{Decision, TransactionId, Vote};
use unanimo_harness::eventually;
use unanimo_proto::v1::participant_status::Health;
use unanimo_proto::v1::register_request::Purpose;
use unanimo_proto::{ErrorReason, Outcome, reason_of, v1};

use crate::cluster::{
    Attempts, Behaviour, ReceivedMessage, TestCluster, TestParticipant, free_port, new_transaction,
    registration, submit_request, until_known,
};

/// A process with a runtime of its own, so that it can die or hang.
struct Process {
    participant: TestParticipant,
    runtime: Option<Runtime>,
    /// The process hangs until this sender is dropped.
    hangs: Option<mpsc::Sender<()>>,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    /// The process's connections break, and new ones are refused.
    Crash,
    /// The process keeps its connections open, but does not reply.
    Hang,
}

impl Process {
    async fn start(name: &str, address: &str) -> Self {
        let mut runtime = tokio::runtime::Builder::new_multi_thread();
        let runtime = runtime.worker_threads(1).enable_all().build().unwrap();
        let (name, address) = (name.to_owned(), address.to_owned());
        let started = runtime.spawn(async move { TestParticipant::start_at(&name, &address).await });
        Self {
            participant: started.await.unwrap(),
            runtime: Some(runtime),
            hangs: None,
        }
    }

    /// Crashes or hangs the process. It handles no message after this call returns.
    fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Crash => {
                let Some(runtime) = self.runtime.take() else {
                    return;
                };
                // Shuts the runtime down on another thread, because the current thread may itself be driving
                // a runtime.
                let dying = thread::spawn(move || runtime.shutdown_timeout(Duration::from_secs(60)));
                dying.join().unwrap();
            }
            Fault::Hang => {
                let (hangs, ends) = mpsc::channel();
                let (begun, begins) = mpsc::channel();
                self.hangs = Some(hangs);
                // The task blocks the runtime's only thread.
                let runtime = self.runtime.as_ref().unwrap();
                runtime.spawn(async move {
                    _ = begun.send(());
                    _ = ends.recv();
                });
                begins.recv().unwrap();
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.hangs = None;
        self.inject(Fault::Crash);
    }
}

/// Three processes of one participant.
struct Service {
    name: String,
    processes: Vec<Process>,
}

impl Service {
    async fn start(cluster: &TestCluster) -> Self {
        let (name, mut processes) = (format!("orders-{}", new_transaction()), Vec::new());
        for _ in 0..3 {
            let address = format!("127.0.0.1:{}", free_port());
            processes.push(Process::start(&name, &address).await);
        }
        let this = Self { name, processes };
        let addresses = this.processes.iter().map(|process| process.participant.address());
        register(cluster, &this.name, addresses, 1).await.unwrap();
        this
    }

    /// Represents the participant in a request: all its processes have one name.
    fn member(&self) -> &TestParticipant {
        &self.processes[0].participant
    }

    fn change(&self, change: impl Fn(&mut Behaviour)) {
        for process in &self.processes {
            process.participant.change(&change);
        }
    }

    /// The processes that have received the message.
    fn receivers_of(&self, message: &ReceivedMessage) -> Vec<usize> {
        let mut indexes: Vec<usize> = (0..self.processes.len()).collect();
        indexes.retain(|index| self.processes[*index].participant.received().contains(message));
        indexes
    }

    /// The first process other than `except` that receives the message.
    async fn until_received(&self, message: &ReceivedMessage, except: Option<usize>) -> usize {
        eventually(&format!("{} receives {message:?}", self.name), async || {
            let mut received = self.receivers_of(message).into_iter();
            received.find(|index| Some(*index) != except)
        })
        .await
    }
}

async fn register(
    cluster: &TestCluster,
    name: &str,
    addresses: impl IntoIterator<Item = impl Into<String>>,
    position: u64,
) -> Result<(), tonic::Status> {
    let request = v1::RegisterRequest {
        cluster: "test".to_owned(),
        participant: name.to_owned(),
        generation: 1,
        position,
        shared_addresses: addresses.into_iter().map(Into::into).collect(),
        ..v1::RegisterRequest::default()
    };
    let mut client = cluster.coordinator(0).await;
    until_known(async || client.register(request.clone()).await.map(drop)).await
}

async fn status_of(cluster: &TestCluster, name: &str) -> v1::ParticipantStatus {
    let known = cluster.status(0).await.participants.into_iter();
    known.into_iter().find(|known| known.participant == name).unwrap()
}

/// Runs a scenario in which the coordinator must fail over to another process without backing off. The
/// scenario returns the participant's last error, which the coordinator sets when it backs off. A run with an
/// error is retried, because a machine stall may be the cause. The error of a late vote is tolerated, because
/// the coordinator takes two seconds to detect that a process hangs.
async fn without_backoff(mut scenario: impl AsyncFnMut() -> String) {
    let mut attempts = Attempts::start();
    loop {
        let last_error = scenario().await;
        if last_error.is_empty() || last_error.starts_with("no vote within") {
            return;
        }
        attempts.repeat(&format!("a call to the participant failed: {last_error}"));
    }
}

/// Submits a transaction of the service and another participant.
fn submit(
    cluster: &TestCluster,
    transaction: TransactionId,
    members: [&TestParticipant; 2],
) -> impl Future<Output = Decision> + use<> {
    let request = submit_request(transaction, &members.map(|member| (member, "x")));
    let address = format!("http://{}", cluster.address(0));
    async move {
        let mut client = v1::coordinator_client::CoordinatorClient::connect(address)
            .await
            .unwrap();
        let reply = until_known(async || client.submit(request.clone()).await)
            .await
            .unwrap();
        Outcome::try_from(reply.into_inner().outcome).unwrap().0
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prepare_fails_over_if_a_process_dies_or_hangs() {
    let cluster = TestCluster::start(1).await;
    let stock = TestParticipant::start(&cluster, "stock").await;
    for fault in [Fault::Crash, Fault::Hang] {
        without_backoff(async || {
            let mut orders = Service::start(&cluster).await;
            orders.change(|process| process.vote = None);
            let transaction = new_transaction();
            let submitted = submit(&cluster, transaction, [orders.member(), &stock]);
            let (outcome, ()) = tokio::join!(submitted, async {
                let prepare = ReceivedMessage::prepare(transaction, Some("x"));
                let first = orders.until_received(&prepare, None).await;
                orders.processes[first].inject(fault);
                orders.until_received(&prepare, Some(first)).await;
                orders.change(|process| process.vote = Some(Vote::Yes));
            });
            assert_eq!(outcome, Decision::Commit, "{fault:?}");
            status_of(&cluster, &orders.name).await.last_error
        })
        .await;
    }
}

/// A process that has lost its database still answers probes.
#[tokio::test(flavor = "multi_thread")]
async fn a_pending_call_fails_over_when_its_address_is_deregistered() {
    let cluster = TestCluster::start(1).await;
    let stock = TestParticipant::start(&cluster, "stock").await;
    without_backoff(async || {
        let orders = Service::start(&cluster).await;
        orders.change(|process| process.vote = None);
        let transaction = new_transaction();
        let submitted = submit(&cluster, transaction, [orders.member(), &stock]);
        let (outcome, ()) = tokio::join!(submitted, async {
            let prepare = ReceivedMessage::prepare(transaction, Some("x"));
            let first = orders.until_received(&prepare, None).await;
            let other = &orders.processes[(first + 1) % 3].participant;
            other.change(|process| process.vote = Some(Vote::Yes));
            register(&cluster, &orders.name, [other.address()], 2)
                .await
                .unwrap();
        });
        assert_eq!(outcome, Decision::Commit);
        status_of(&cluster, &orders.name).await.last_error
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn delivery_fails_over_if_the_process_that_promised_dies_or_hangs() {
    let cluster = TestCluster::start(1).await;
    let stock = TestParticipant::start(&cluster, "stock").await;
    for (fault, commits) in [
        (Fault::Crash, true),
        (Fault::Crash, false),
        (Fault::Hang, true),
        (Fault::Hang, false),
    ] {
        without_backoff(async || {
            stock.change(|stock| stock.vote = None);
            let mut orders = Service::start(&cluster).await;
            let transaction = new_transaction();
            let submitted = submit(&cluster, transaction, [orders.member(), &stock]);
            let (outcome, first) = tokio::join!(submitted, async {
                let prepare = ReceivedMessage::prepare(transaction, Some("x"));
                let first = orders.until_received(&prepare, None).await;
                orders.processes[first].inject(fault);
                let reason = "x".to_owned();
                let vote = if commits {
                    Vote::Yes
                } else {
                    Vote::No {
                        reason: reason.into(),
                    }
                };
                stock.change(|stock| stock.vote = Some(vote));
                first
            });
            assert_eq!(outcome.is_commit(), commits);
            let decision = match commits {
                true => ReceivedMessage::commit(transaction),
                false => ReceivedMessage::abort(transaction),
            };
            orders.until_received(&decision, Some(first)).await;
            eventually("the acknowledgement", async || {
                let status = cluster.poll_status(0).await?;
                (status.completing == 0).then_some(())
            })
            .await;
            status_of(&cluster, &orders.name).await.last_error
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_address_that_refuses_connections_gets_no_calls_until_it_answers() {
    let cluster = TestCluster::start(1).await;
    let stock = TestParticipant::start(&cluster, "stock").await;
    without_backoff(async || {
        let orders = Service::start(&cluster).await;
        let absent = format!("127.0.0.1:{}", free_port());
        let addresses = orders
            .processes
            .iter()
            .map(|process| process.participant.address());
        let mut addresses: Vec<String> = addresses.map(str::to_owned).collect();
        addresses.push(absent.clone());
        addresses.sort();
        register(&cluster, &orders.name, addresses.clone(), 2)
            .await
            .unwrap();
        let transact = async || {
            let committed = submit(&cluster, new_transaction(), [orders.member(), &stock]).await;
            assert_eq!(committed, Decision::Commit);
        };
        eventually("a call to the absent process", async || {
            transact().await;
            let known = status_of(&cluster, &orders.name).await;
            (known.failing_addresses == [absent.clone()]).then_some(())
        })
        .await;
        eventually("the other processes share the work", async || {
            transact().await;
            let mut others = orders.processes.iter().map(|process| &process.participant);
            others.all(|process| !process.received().is_empty()).then_some(())
        })
        .await;
        let back = Process::start(&orders.name, &absent).await;
        eventually("a call to the new process", async || {
            transact().await;
            (!back.participant.received().is_empty()).then_some(())
        })
        .await;
        let known = status_of(&cluster, &orders.name).await;
        assert_eq!(known.shared_addresses, addresses);
        assert!(!known.failing_addresses.contains(&absent), "{known:?}");
        known.last_error
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_wait_for_a_service_without_any_process() {
    let cluster = TestCluster::start(1).await;
    let stock = TestParticipant::start(&cluster, "stock").await;
    let mut orders = Service::start(&cluster).await;
    for process in &mut orders.processes {
        process.inject(Fault::Crash);
    }
    let submitted = submit(&cluster, new_transaction(), [orders.member(), &stock]);
    let (outcome, _back) = tokio::join!(submitted, async {
        eventually("the status reports the outage", async || {
            let known = status_of(&cluster, &orders.name).await;
            (known.health() == Health::Unavailable).then_some(())
        })
        .await;
        let address = orders.processes[1].participant.address();
        Process::start(&orders.name, address).await
    });
    assert_eq!(outcome, Decision::Commit);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_and_stale_address_lists_are_refused() {
    let cluster = TestCluster::start(1).await;
    let many = (1..=65).map(|port| format!("10.0.0.1:{port}")).collect();
    let cases: [(Vec<String>, &str); 3] = [
        (many, "65 entries, the limit is 64"),
        (
            vec!["a:1".to_owned(), "0.0.0.0:7200".to_owned()],
            "only valid on its own host",
        ),
        (vec!["a:1".to_owned(), "b".to_owned()], "is not an address"),
    ];
    for (addresses, reason) in cases {
        let refused = register(&cluster, "orders", addresses, 1).await.unwrap_err();
        assert_eq!(reason_of(&refused), Some(ErrorReason::Malformed));
        assert!(refused.message().contains(reason), "{refused}");
    }
    register(&cluster, "orders", ["b:1", "a:1"], 5).await.unwrap();
    register(&cluster, "orders", ["c:1", "a:1"], 6).await.unwrap();
    let late = register(&cluster, "orders", ["b:1", "a:1"], 5).await.unwrap_err();
    assert_eq!(reason_of(&late), Some(ErrorReason::Outdated), "{late}");
    assert!(late.message().contains("newest database"), "{late}");
    assert_eq!(status_of(&cluster, "orders").await.address, "a:1, c:1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_switch_to_or_from_a_folder_is_refused_with_its_own_remedy() {
    let cluster = TestCluster::start(1).await;
    let stock = TestParticipant::start_unregistered("stock").await;
    stock.register(&cluster, 2, 5).await.unwrap();
    let refused = register(&cluster, "stock", ["a:1"], 1).await.unwrap_err();
    assert!(
        refused.message().contains("last ran with a data folder"),
        "{refused}"
    );
    register(&cluster, "orders", ["a:1"], 5).await.unwrap();
    let orders = TestParticipant::start_unregistered("orders").await;
    let refused = orders.register(&cluster, 1, 1).await.unwrap_err();
    assert!(
        refused.message().contains("last ran without a data folder"),
        "{refused}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_an_unchanged_renewal_may_be_overtaken() {
    let cluster = TestCluster::start(3).await;
    register(&cluster, "orders", ["a:1"], 9).await.unwrap();
    let refused = Err(Some(ErrorReason::Outdated));
    for node in 0..3 {
        let mut client = cluster.coordinator(node).await;
        for (purpose, address, generation, position, expected) in [
            (Purpose::Renewal, "a:1", 1, 9, Ok(0)),
            (Purpose::Renewal, "a:1", 1, 8, Ok(9)),
            (Purpose::Renewal, "b:1", 1, 8, refused),
            (Purpose::Renewal, "a:1", 2, 8, refused),
            (Purpose::Unspecified, "a:1", 1, 8, refused),
        ] {
            let request = v1::RegisterRequest {
                generation,
                position,
                shared_addresses: vec![address.to_owned()],
                purpose: purpose.into(),
                ..registration("orders", "")
            };
            let reply = until_known(async || client.register(request.clone()).await).await;
            let later = reply.map(|reply| reply.get_ref().later_position);
            assert_eq!(later.map_err(|error| reason_of(&error)), expected, "{request:?}");
        }
    }
}
