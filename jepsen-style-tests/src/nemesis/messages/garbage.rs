//! Sends malformed bytes to every process: noise, other protocols, truncated and oversized messages. The
//! process must survive.

use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Status;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use unanimo_transport::{MAX_MESSAGE_BYTES, never_sent, not_sent};

use super::TIMEOUT;
use super::answers::{Answers, MessageAnswer, MessageSituation};
use crate::cluster::{Caller, Cluster, Member};
use crate::late::{DeliveryKind, LateAnswers, Reaction};
use crate::nemesis::{Fault, FaultEffect, NemesisError};

/// The preface of an HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The start of a TLS handshake of 1,024 bytes.
const TLS_RECORD: &[u8] = &[22, 3, 1, 4, 0];
/// Time for a process to close a malformed connection, before the fault closes it.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);
/// A protobuf field that declares 127 bytes and has none.
const TRUNCATED: &[u8] = &[0x0a, 0x7f];
const HEALTH_TIMEOUT: Duration = Duration::from_secs(30);

const COORDINATOR: [(&str, &str); 9] = [
    ("Submit", "/unanimo.v1.Coordinator/Submit"),
    ("CommitTransaction", "/unanimo.v1.Coordinator/Commit"),
    ("AbortTransaction", "/unanimo.v1.Coordinator/Abort"),
    ("Inquire", "/unanimo.v1.Coordinator/Inquire"),
    ("Register", "/unanimo.v1.Coordinator/Register"),
    ("RemoveNode", "/unanimo.v1.Admin/RemoveNode"),
    ("Raft.Vote", "/unanimo.internal.v1.Raft/Vote"),
    ("Raft.Append", "/unanimo.internal.v1.Raft/Append"),
    ("no method", "/unanimo.v1.Coordinator/Nothing"),
];
const PARTICIPANT: [(&str, &str); 4] = [
    ("Prepare", "/unanimo.v1.Participant/Prepare"),
    ("Commit", "/unanimo.v1.Participant/Commit"),
    ("Abort", "/unanimo.v1.Participant/Abort"),
    ("no method", "/unanimo.v1.Participant/Nothing"),
];

#[derive(Default)]
pub(super) struct Garbage {
    answers: Answers,
    latest: Option<String>,
}

impl Fault for Garbage {
    fn name(&self) -> &'static str {
        "garbage"
    }

    fn draw_duration(&self, random: &mut StdRng) -> Duration {
        Duration::from_millis(random.random_range(100..500))
    }

    fn begin<'a>(
        &'a mut self,
        cluster: &'a mut Cluster,
        random: &'a mut StdRng,
    ) -> BoxFuture<'a, Result<String, NemesisError>> {
        async move {
            let mut noise = vec![0; random.random_range(1..20_000)];
            random.fill_bytes(&mut noise);
            let noise = Bytes::from(noise);
            let members = cluster
                .layout()
                .members()
                .flat_map(|host| cluster.targets_at(host));
            let sent = members.map(|member| send_garbage(cluster, member, noise.clone()));
            let mut answers = Answers::default();
            for answered in futures::future::join_all(sent).await {
                answers.add(answered?);
            }
            self.latest = answers.summary();
            self.answers.merge(answers);
            let what =
                "noise, HTTP/1, broken HTTP/2 and TLS, truncated and oversized messages to all processes";
            Ok(what.to_owned())
        }
        .boxed()
    }

    fn end<'a>(&'a mut self, _: &'a mut Cluster) -> BoxFuture<'a, Result<Option<FaultEffect>, NemesisError>> {
        async move { Ok(self.latest.take().map(FaultEffect::from)) }.boxed()
    }

    fn answers(&self) -> Vec<LateAnswers> {
        self.answers.of(self.name())
    }
}

async fn send_garbage(
    cluster: &Cluster,
    to: Member,
    noise: Bytes,
) -> Result<Vec<MessageAnswer>, NemesisError> {
    let answer = |(method, answer)| MessageAnswer {
        to,
        method,
        about: MessageSituation::nothing(DeliveryKind::Malformed),
        transaction: None,
        answer,
    };
    // Not through the tap of an agent, which would refuse the garbage itself.
    let address = &cluster.own_address(to);
    let channel = |method: &str| {
        let channel = cluster.connections().channel(&sender(to, method), to, address);
        channel.map_err(|error| NemesisError::Other(error.to_string()))
    };
    let broken = [PREFACE, &noise].concat();
    let broken_tls = [TLS_RECORD, &noise].concat();
    let half_a_frame = [PREFACE, &[0, 0x40, 0, 0, 0, 0, 0, 0, 0, 1]].concat();
    let mut answers = Vec::new();
    for bytes in [
        &noise,
        &b"GET / HTTP/1.1\r\nhost: a\r\n\r\n"[..],
        &broken,
        &half_a_frame,
        &broken_tls,
    ] {
        answers.push(("bytes", send_raw(address, bytes).await));
    }
    let methods: &[(&str, &str)] = match to {
        Member::Coordinator(_) => &COORDINATOR,
        Member::Participant(_) | Member::Second(_) => &PARTICIPANT,
        Member::Service(_) => &[],
    };
    let oversized = Bytes::from(vec![0; MAX_MESSAGE_BYTES + 1]);
    for (method, path) in methods {
        let channel = channel(method)?;
        let path = PathAndQuery::from_static(path);
        let bodies = [Bytes::from_static(TRUNCATED), noise.clone()];
        for body in bodies {
            answers.push((*method, call(channel.clone(), path.clone(), body).await));
        }
    }
    if let Some((method, path)) = methods.first() {
        let path = PathAndQuery::from_static(path);
        answers.push(("too large", call(channel(method)?, path, oversized).await));
    }
    answers.push(("afterwards", check_health(cluster, to).await));
    Ok(answers.into_iter().map(answer).collect())
}

/// The role that may call this method. With any other role, the process would refuse the call without reading
/// the malformed message.
fn sender(to: Member, method: &str) -> Caller {
    match (to, method) {
        (Member::Participant(_) | Member::Second(_), _) | (_, "Raft.Vote" | "Raft.Append") => Caller::Node,
        (_, "Inquire" | "Register") => Caller::Participant(Member::Participant(1).to_string()),
        (_, "RemoveNode") => Caller::Operator,
        _ => Caller::Client,
    }
}

/// Sends these bytes over a new connection.
async fn send_raw(address: &str, bytes: &[u8]) -> Reaction {
    let closed = async {
        let Ok(mut stream) = TcpStream::connect(address).await else {
            return Reaction::Nothing("not sent".to_owned());
        };
        // A reset during the write or the read is a refusal, too.
        if stream.write_all(bytes).await.is_ok() {
            let _ = stream.read_to_end(&mut Vec::new()).await;
        }
        Reaction::Refused("closed".to_owned())
    };
    match tokio::time::timeout(CLOSE_TIMEOUT, closed).await {
        Ok(reaction) => reaction,
        Err(_) => Reaction::Nothing("kept open".to_owned()),
    }
}

async fn call(channel: Channel, path: PathAndQuery, body: Bytes) -> Reaction {
    let call = async {
        let mut grpc = Grpc::new(channel);
        grpc.ready().await.map_err(|error| not_sent(error.to_string()))?;
        grpc.unary(tonic::Request::new(body), path, RawCodec).await
    };
    match tokio::time::timeout(TIMEOUT, call).await {
        Ok(Ok(_)) => Reaction::Done,
        Ok(Err(status)) if never_sent(&status) => Reaction::Nothing("not sent".to_owned()),
        // The HTTP or gRPC library refuses the bytes before our code receives a message.
        Ok(Err(status)) => match Reaction::refusal(&status) {
            Reaction::Nothing(code) => Reaction::Refused(code),
            refused => refused,
        },
        Err(_) => Reaction::Nothing("timeout".to_owned()),
    }
}

/// Checks that a process still serves.
async fn check_health(cluster: &Cluster, member: Member) -> Reaction {
    let healthy = async { while !cluster.answers(member).await {} };
    match tokio::time::timeout(HEALTH_TIMEOUT, healthy).await {
        Ok(()) => Reaction::Nothing("serves".to_owned()),
        Err(_) => Reaction::Died,
    }
}

/// A codec that passes bytes unchanged.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Bytes;
    type Decode = Bytes;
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
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, bytes: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(bytes);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;
    use unanimo_transport::{Connector as _, TcpConnector};

    use super::*;

    #[tokio::test]
    async fn a_failed_connect_is_no_refusal_of_garbage() {
        // The socket reserves the port and does not listen.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let channel = TcpConnector::default().channel(&address).unwrap();
        let path = PathAndQuery::from_static(PARTICIPANT[0].1);
        for reaction in [
            send_raw(&address, TRUNCATED).await,
            call(channel, path, Bytes::from_static(TRUNCATED)).await,
        ] {
            assert!(matches!(reaction, Reaction::Nothing(_)), "{reaction:?}");
        }
    }
}
