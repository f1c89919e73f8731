//! Checks every cell of the access policy against real nodes. The `certificates` module checks that the table
//! in docs/operations/security.md matches the policy.

use bytes::{Buf as _, BufMut as _};
use http::uri::PathAndQuery;
use prost::Message as _;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};
use unanimo_core::access::{Access, Call, RoleKind};
use unanimo_harness::{Authority, eventually};
use unanimo_proto::v1::initiator_answer::Answer;
use unanimo_proto::{definite, v1};
use unanimo_transport::{Connector as _, never_sent};

use crate::cluster::{
    TestCluster, TestParticipant, new_transaction, registration, submit_request, until_known,
};

/// The callers: the role's kind, the role in the certificate, and whether the caller marks its calls as
/// forwarded. The participant is `bank-north`, which is also the only participant that the client may use.
const CALLERS: [(RoleKind, &str, bool); 5] = [
    (RoleKind::Node, "node/2", false),
    (RoleKind::Node, "node/2", true),
    (RoleKind::Participant, "participant/bank-north", false),
    (RoleKind::Client, "client/billing/may-use/bank-north", false),
    (RoleKind::Operator, "operator/alice", false),
];

/// Makes each call in each role at each node, once for the caller's own node or participant and once for a
/// foreign one. A permitted call can still fail for other reasons.
pub(crate) async fn check_permission_matrix(
    cluster: &TestCluster,
    authority: &Authority,
    [own, other]: [&TestParticipant; 2],
) {
    for (kind, role, forwards) in CALLERS {
        let connector = authority.connector(role);
        for index in 0..3 {
            let channel = connector.channel(&cluster.address(index)).unwrap();
            for &call in Call::ALL {
                // Skips the `Coordinator` calls, which a node may forward for any caller, including one that
                // uses plain text.
                if forwards && path(call).path().starts_with("/unanimo.v1.Coordinator/") {
                    continue;
                }
                let ask = async |message| ask(&channel, call, message, forwards).await;
                let access = call.access(kind);
                for (is_own, bank) in [(true, own), (false, other)] {
                    let message = message(call, cluster, if is_own { 2 } else { 1 }, bank);
                    if message.is_empty() && !is_own {
                        continue;
                    }
                    let answer = match access {
                        // Followers forward these calls.
                        Access::Own => until_known(async || ask(message.clone()).await).await,
                        Access::Never | Access::Always => ask(message).await,
                    };
                    let may_call = access == Access::Always || (access == Access::Own && is_own);
                    match answer {
                        Err(error) if error.code() == Code::PermissionDenied => {
                            assert!(!may_call && definite(&error), "{call} by {role}: {error:?}");
                            assert!(error.message().contains("needs the role"), "{error:?}");
                        }
                        answer => assert!(may_call, "{call} by {role}: {answer:?}"),
                    }
                }
            }
        }
    }
}

/// A message that names this node or participant. Empty if the permission does not depend on names in the
/// message.
fn message(call: Call, cluster: &TestCluster, node: u64, bank: &TestParticipant) -> Vec<u8> {
    let (name, transaction) = ("test".to_owned(), new_transaction());
    let submit = submit_request(transaction, &[(bank, "debit")]);
    let (participant, transaction) = (bank.name().to_string(), transaction.to_string());
    match call {
        Call::Submit => submit.encode_to_vec(),
        Call::Exchange => {
            let submit = v1::InitiatorCall {
                number: 1,
                timeout_ms: 60_000,
                call: Some(v1::initiator_call::Call::Submit(submit)),
                trace: None,
            };
            v1::InitiatorCalls { calls: vec![submit] }.encode_to_vec()
        }
        Call::Commit => v1::CommitTransactionRequest {
            cluster: name,
            transaction,
            participants: vec![participant],
            voting_timeout_ms: 0,
            ..Default::default()
        }
        .encode_to_vec(),
        Call::Abort => v1::AbortTransactionRequest {
            cluster: name,
            transaction,
            participants: vec![participant],
            attempt: Default::default(),
            idempotency_key: String::new(),
            identity: String::new(),
        }
        .encode_to_vec(),
        Call::Register => registration(&participant, bank.address()).encode_to_vec(),
        Call::Inquire => v1::InquireRequest {
            cluster: name,
            participant,
            inquiries: Vec::new(),
        }
        .encode_to_vec(),
        Call::ReportWaits => v1::ReportWaitsRequest {
            cluster: name,
            participant,
            ..Default::default()
        }
        .encode_to_vec(),
        Call::AddNode => v1::AddNodeRequest {
            cluster: name,
            node,
            address: cluster.address(node as usize - 1),
        }
        .encode_to_vec(),
        _ => Vec::new(),
    }
}

async fn ask(channel: &Channel, call: Call, message: Vec<u8>, forwards: bool) -> Result<(), Status> {
    // A busy machine may exceed the timeout of a TLS handshake.
    let reply = eventually("a connection", async || {
        let mut client = Grpc::new(channel.clone());
        client.ready().await.unwrap();
        let mut request = Request::new(message.clone());
        if forwards {
            request.metadata_mut().insert("unanimo-forwarded", 2.into());
        }
        let reply = client.unary(request, path(call), RawCodec).await;
        let is_sent = !reply.as_ref().is_err_and(|error| never_sent(error));
        is_sent.then_some(reply)
    })
    .await?;
    if call != Call::Exchange {
        return Ok(());
    }
    let answers = v1::InitiatorAnswers::decode(reply.into_inner().as_slice()).unwrap();
    match answers.answers.into_iter().find_map(|answer| answer.answer) {
        Some(Answer::Error(error)) => Err(Status::with_details(
            error.code.into(),
            error.message,
            error.details,
        )),
        _ => Ok(()),
    }
}

/// The request path for a call. If the call stands for a whole service, this is the path of one of its
/// methods.
fn path(call: Call) -> PathAndQuery {
    let path = match call {
        Call::Raft => "/unanimo.internal.v1.Raft/Vote".to_owned(),
        Call::Participant => "/unanimo.v1.Participant/Prepare".to_owned(),
        Call::Health => "/grpc.health.v1.Health/Check".to_owned(),
        Call::Reflection => "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo".to_owned(),
        Call::Page => "/page/".to_owned(),
        method => {
            let paths = ["Coordinator", "Admin"].map(|service| format!("/unanimo.v1.{service}/{method}"));
            let known = |path: &String| Call::of_path(path) == Some(method);
            paths.into_iter().find(known).unwrap()
        }
    };
    path.parse().unwrap()
}

/// Passes encoded messages and replies through unchanged.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Vec<u8>;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Vec<u8>>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining()).to_vec()))
    }
}
