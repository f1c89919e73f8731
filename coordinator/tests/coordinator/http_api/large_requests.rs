//! What requests near the limits cost a node. The node is a process of its own, so that the kernel counts its
//! memory and processor time, which depend little on the load of the machine.

use std::fs;

use prost::Message as _;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;
use unanimo_core::TransactionId;
use unanimo_harness::eventually;
use unanimo_proto::v1;
use unanimo_proto::v1::coordinator_client::CoordinatorClient;

use super::{Curl, TRANSACTIONS};
use crate::cluster::{ReceivedMessage, TestParticipant, free_port, new_transaction, registration};
use crate::node_process::NodeProcess;

/// A node with one worker thread, and the participant `bank`, which never votes.
struct Node {
    process: NodeProcess,
    curl: Curl,
    bank: TestParticipant,
    _folder: TempDir,
}

/// Processor time in clock ticks.
#[derive(Clone, Copy, Debug)]
struct Ticks {
    all: u64,
    worker: u64,
}

impl Node {
    async fn start() -> Self {
        let (folder, address) = (TempDir::new().unwrap(), format!("127.0.0.1:{}", free_port()));
        let (config, data) = (folder.path().join("node.toml"), folder.path().join("data"));
        let settings = format!(
            "cluster = 'test'\nnode = 1\nlisten = '{address}'\ndata = '{}'\n\
             peers = [{{ node = 1, address = '{address}' }}]\n",
            data.display()
        );
        fs::write(&config, settings).unwrap();
        let process =
            NodeProcess::start_with(&[], &config, |command| command.env("TOKIO_WORKER_THREADS", "1"));
        let bank = TestParticipant::start_unregistered("bank").await;
        bank.change(|bank| (bank.vote, bank.vote_again) = (None, None));
        let register = registration("bank", bank.address());
        eventually("a registration", async || {
            let mut node = CoordinatorClient::connect(format!("http://{address}"))
                .await
                .ok()?;
            node.register(register.clone()).await.ok()
        })
        .await;
        let curl = Curl::new(&address);
        curl.get("/v1/transactions?key=k").await;
        Self {
            process,
            curl,
            bank,
            _folder: folder,
        }
    }

    fn read(&self, file: &str) -> String {
        fs::read_to_string(format!("/proc/{}/{file}", self.process.id())).unwrap_or_default()
    }

    fn resident_mib(&self) -> u64 {
        let status = self.read("status");
        let kib = status.split_once("VmRSS:").unwrap().1.split_whitespace().next();
        kib.unwrap().parse::<u64>().unwrap() / 1024
    }

    fn ticks(&self) -> Ticks {
        let user_and_system = |file: &str| {
            let stat = self.read(file);
            let fields = stat.rsplit_once(')').unwrap().1.split_whitespace();
            fields
                .skip(11)
                .take(2)
                .map(|ticks| ticks.parse::<u64>().unwrap())
                .sum()
        };
        // The threads are listed in the order of their start, and the worker is the runtime's first.
        let threads = fs::read_dir(format!("/proc/{}/task", self.process.id())).unwrap();
        let worker = threads
            .map(|thread| thread.unwrap().file_name().into_string().unwrap())
            .find(|thread| self.read(&format!("task/{thread}/comm")).starts_with("tokio"));
        Ticks {
            all: user_and_system("stat"),
            worker: user_and_system(&format!("task/{}/stat", worker.unwrap())),
        }
    }

    /// The processor time for a request, which has to get this status.
    async fn cost(&self, path: &str, body: String, status: u16) -> Ticks {
        let before = self.ticks();
        let answer = self.curl.key("k").post(path, body).await;
        assert_eq!(answer.status, status, "{}", answer.body);
        let after = self.ticks();
        assert!(after.worker > 0, "the thread is not the node's worker");
        Ticks {
            all: after.all - before.all,
            worker: after.worker - before.worker,
        }
    }
}

#[tokio::test]
async fn nesting_costs_nothing_and_the_worker_parses_no_large_body() {
    let node = Node::start().await;
    let submit = async |depth: usize| {
        let value = format!(
            "{}{}0{}",
            "[".repeat(depth),
            "0,".repeat(24_000),
            "]".repeat(depth)
        );
        let branches: Vec<_> = (0..32).map(|number| format!(r#""p{number}":{value}"#)).collect();
        let body = format!(r#"{{"branches":{{{}}}}}"#, branches.join(","));
        node.cost(TRANSACTIONS, body, 422).await
    };
    let (flat, deep) = (submit(1).await, submit(64).await);
    assert!(deep.all < 4 * flat.all + 20, "{deep:?} against {flat:?}");
    assert!(deep.worker < deep.all / 2 + 5, "{deep:?}");
}

/// A report as an SDK writes it.
fn report(form: u8, transaction: TransactionId, fields: &str) -> String {
    let text = format!("{form};test;{transaction};{fields}");
    let hash = Sha256::digest(format!("unanimo-branch\n{text}"));
    let tag = u64::from_be_bytes(hash[..8].try_into().unwrap());
    format!("{text};{tag:016x}")
}

#[tokio::test]
async fn the_cost_of_reports_is_linear_in_their_number() {
    let node = Node::start().await;
    let abort = async |calls: u32| {
        let id = new_transaction();
        // Each ticket is compared with the database that was busy, and with the statuses of the nested calls.
        let mut reports = vec![report(3, id, "other;busy;refused;1;locked;")];
        for call in 1..=calls {
            reports.push(report(4, id, &format!("bank;{id}.{call}.30000;joined;1.{call}")));
            reports.push(report(5, id, &format!(";500;replied;1.{call}")));
        }
        let body = json!({"calls": [{"status": 200, "branch": reports.join(",")}]});
        node.cost(&format!("{TRANSACTIONS}/{id}/abort"), body.to_string(), 200)
            .await
    };
    let (tenth, whole) = (abort(1_800).await, abort(18_000).await);
    assert!(whole.all < 30 * tenth.all + 20, "{whole:?} against {tenth:?}");
    assert!(whole.worker < whole.all / 2 + 5, "{whole:?}");
}

#[tokio::test]
async fn a_commit_that_waits_does_not_keep_its_message() {
    const PADDING: usize = 4_000_000;
    fn as_json(id: TransactionId) -> (String, Vec<u8>) {
        let commit =
            json!({"calls": [], "branches": {"bank": 1}, "timeout_ms": 90_000, "voting_timeout_ms": 60_000});
        let body = format!("{}{commit}", " ".repeat(PADDING));
        (format!("{TRANSACTIONS}/{id}/commit"), body.into())
    }
    fn as_grpc(id: TransactionId) -> (String, Vec<u8>) {
        let commit = v1::CommitTransactionRequest {
            cluster: "test".to_owned(),
            transaction: id.into(),
            participants: vec!["bank".to_owned()],
            branches: vec![v1::Branch {
                participant: "bank".to_owned(),
                operation: "1".into(),
            }],
            voting_timeout_ms: 60_000,
            ..Default::default()
        };
        let mut message = commit.encode_to_vec();
        // An unknown field stands for the other calls of a batch.
        prost::encoding::bytes::encode(1000, &vec![0; PADDING], &mut message);
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let body = [&[0][..], &length, &message].concat();
        ("/unanimo.v1.Coordinator/Commit".to_owned(), body)
    }

    let node = Node::start().await;
    let grpc = ["--http2-prior-knowledge", "-H", "Content-Type: application/grpc"];
    let mut grown_mib = Vec::new();
    for (options, encode) in [(&[][..], as_json as fn(_) -> _), (&grpc[..], as_grpc)] {
        let before = node.resident_mib();
        for _ in 0..32 {
            let (id, curl) = (new_transaction(), node.curl.with(options));
            let (path, body) = encode(id);
            tokio::spawn(async move { while curl.once("POST", &path, &body).await.is_err() {} });
            let prepare = ReceivedMessage::prepare(id, Some("1"));
            node.bank.until_received(&prepare).await;
        }
        grown_mib.push(node.resident_mib().saturating_sub(before));
    }
    // The messages of each kind have 122 MiB.
    assert!(grown_mib.iter().all(|mib| *mib < 80), "{grown_mib:?}");
}
