//! A stream of AppendEntries requests to one follower, and of its replies in the same order.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use futures::stream::{BoxStream, Stream, StreamExt as _, unfold};
use openraft::OptionalSend;
use openraft::network::RPCTypes;
use openraft::raft::AppendEntriesRequest;
use tonic::Streaming;
use unanimo_proto::internal as wire;

use super::append_batcher::AppendBatcher;
use super::peer::{RaftPeer, RpcError, malformed, not_sent};
use crate::raft::adapter::convert::append;
use crate::raft::adapter::type_config::TypeConfig;

type AppendResult = openraft::raft::AppendResult<TypeConfig>;
pub(super) type Replies<'a> = BoxStream<'a, Result<AppendResult, RpcError>>;

/// Sends the requests until one fails `Network::check_vote`. The stream of replies ends with the first
/// error.
pub(super) async fn replicate<S>(peer: &mut RaftPeer, mut input: S) -> Result<Replies<'_>, RpcError>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    // Waits for a request before connecting, so that a stream without one costs no call.
    let Some(first) = input.next().await else {
        return Ok(futures::stream::empty().boxed());
    };
    let requests = futures::stream::iter([first]).chain(AppendBatcher::new(input));
    let (replies, requests) = match open(peer, requests).await {
        Ok(opened) => opened,
        Err(error) => {
            peer.note_unreachable(&error);
            return Err(error);
        }
    };
    let stream = ReplyStream {
        peer,
        replies,
        requests,
        received: 0,
        ended: false,
    };
    Ok(unfold(stream, ReplyStream::next).boxed())
}

async fn open<S>(
    peer: &mut RaftPeer,
    requests: S,
) -> Result<(Streaming<wire::AppendReply>, RequestProgress), RpcError>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
{
    let mut client = peer.client()?;
    let progress = RequestProgress::default();
    let cluster = peer.network.cluster.clone();
    let (network, target, sending) = (peer.network.clone(), peer.target, progress.clone());
    let requests = requests
        .take_while(move |request| {
            let refusal = network.check_vote(&request.vote).err();
            std::future::ready(refusal.is_none_or(|refusal| sending.refusal.set(refusal).is_err()))
        })
        .map({
            let sent = Arc::clone(&progress.sent);
            move |request| {
                sent.fetch_add(1, Ordering::Relaxed);
                append::to_wire(request, cluster.as_str(), target)
            }
        });
    let requests = peer.request(requests);
    // openraft's own timeout is one heartbeat. On a busy machine, connecting alone may take longer, so with
    // that timeout no message would ever arrive.
    let timeout = peer.network.reply_timeout;
    let replies = peer
        .call(RPCTypes::AppendEntries, timeout, client.append(requests))
        .await?;
    Ok((replies.into_inner(), progress))
}

#[derive(Clone, Default)]
struct RequestProgress {
    sent: Arc<AtomicU64>,
    /// Why a request was not sent, which ended the stream.
    refusal: Arc<OnceLock<String>>,
}

struct ReplyStream<'a> {
    peer: &'a mut RaftPeer,
    replies: Streaming<wire::AppendReply>,
    requests: RequestProgress,
    received: u64,
    ended: bool,
}

impl ReplyStream<'_> {
    async fn next(mut self) -> Option<(Result<AppendResult, RpcError>, Self)> {
        if self.ended {
            return None;
        }
        let received = self.receive().await;
        if let Err(error) = &received {
            self.peer.note_unreachable(error);
        }
        let result = match received.transpose() {
            Some(result) => result,
            None => Err(not_sent(self.requests.refusal.get()?.clone())),
        };
        self.ended = !matches!(result, Ok(Ok(_)));
        Some((result, self))
    }

    /// The next reply; none after the follower has closed the stream.
    async fn receive(&mut self) -> Result<Option<AppendResult>, RpcError> {
        let timeout = self.peer.network.reply_timeout;
        // An idle leader sends nothing. So the timeout applies only to requests that were sent before the
        // wait began.
        let mut expected = self.requests.sent.load(Ordering::Relaxed);
        loop {
            // Cancel safe: a partly received message stays in the stream.
            match tokio::time::timeout(timeout, self.replies.message()).await {
                Ok(Ok(Some(reply))) => {
                    self.received += 1;
                    self.peer.note_reply();
                    self.peer.note_reachable();
                    return append::answer_from_wire(reply)
                        .map(Some)
                        .map_err(|error| malformed(&error));
                }
                Ok(Ok(None)) => return Ok(None),
                Ok(Err(status)) => return Err(self.peer.note_error(&status)),
                Err(_) if self.received < expected => {
                    return Err(self.peer.note_timeout(RPCTypes::AppendEntries, timeout));
                }
                Err(_) => expected = self.requests.sent.load(Ordering::Relaxed),
            }
        }
    }
}
