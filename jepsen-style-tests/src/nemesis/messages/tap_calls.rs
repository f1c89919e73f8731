//! Calls to a participant's tap, which records and holds the coordinators' messages. The calls are retried,
//! because on a busy machine connects and handshakes time out.

use std::io;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};
use unanimo_core::causes;
use unanimo_transport::never_sent;

use crate::cluster::Member;
use crate::nemesis::NemesisError;

/// Deadline of a call, with its retries. On a busy machine a process may be starved of CPU for seconds.
const TIMEOUT: Duration = Duration::from_secs(30);
const BACKOFF: Duration = Duration::from_millis(50);

/// Sends a message to the tap of `member`, retrying failed connection attempts. Fails immediately if the
/// process is dead. A message that may have arrived is not retried, because `Take` removes the calls that it
/// returns.
pub(super) async fn call_tap<M: Copy, R, F>(
    member: Member,
    message: M,
    mut send: impl FnMut(Request<M>) -> F,
) -> Result<R, NemesisError>
where
    F: Future<Output = Result<Response<R>, Status>>,
{
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let mut request = Request::new(message);
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        match send(request).await {
            Ok(reply) => return Ok(reply.into_inner()),
            Err(status) if may_connect_later(&status) && Instant::now() < deadline => sleep(BACKOFF).await,
            Err(status) => return Err(NemesisError::Other(format!("{member}: {status}"))),
        }
    }
}

fn may_connect_later(status: &Status) -> bool {
    let is_refused = causes(status)
        .filter_map(|error| error.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::ConnectionRefused);
    never_sent(status) && !is_refused
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpSocket, TcpStream};
    use unanimo_transport::{Connector as _, TcpConnector};

    use super::*;
    use crate::tap::TakeRequest;
    use crate::tap::tap_client::TapClient;

    #[tokio::test]
    async fn only_a_connect_timeout_is_retried() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let tap = TapClient::new(TcpConnector::default().channel(&address).unwrap());
        let refused = tap.clone().take(TakeRequest {}).await.unwrap_err();
        // One connection fills the backlog, so the kernel ignores the next one.
        let _listener = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(&address).await.unwrap();
        let timed_out = tap.clone().take(TakeRequest {}).await.unwrap_err();

        let reply_lost = Status::unavailable("keep-alive timed out");
        for (first, expected) in [(timed_out, Some(7)), (refused, None), (reply_lost, None)] {
            let mut replies = [Err(first), Ok(Response::new(7))].into_iter();
            let send = |_| std::future::ready(replies.next().unwrap());
            assert_eq!(call_tap(Member::Participant(1), (), send).await.ok(), expected);
        }
    }
}
