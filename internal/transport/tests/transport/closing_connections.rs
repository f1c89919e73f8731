//! Whether the error of a call is definite when its connection closes.

use h2::Reason;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;
use unanimo_proto::v1::{SubmitRequest, coordinator_client::CoordinatorClient};
use unanimo_transport::{Connector as _, TcpConnector, never_processed, never_sent};

// Frame types of RFC 9113. The server is scripted, because a real one produces these orders only in a race.
const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

const PREFACE_BYTES: usize = 24;
/// The stream of a connection's first call.
const CALL: u32 = 1;

fn frame(kind: u8, stream: u32, payload: &[u32]) -> Vec<u8> {
    let mut frame = vec![0, 0, u8::try_from(size_of_val(payload)).unwrap(), kind, 0];
    frame.extend([stream].iter().chain(payload).flat_map(|word| word.to_be_bytes()));
    frame
}

fn go_away(last_stream: u32, reason: Reason) -> Vec<u8> {
    frame(GOAWAY, 0, &[last_stream, reason.into()])
}

/// Skips a frame, and returns its type.
async fn skip_frame(socket: &mut TcpStream) -> u8 {
    let mut header = [0; 9];
    socket.read_exact(&mut header).await.unwrap();
    let mut payload = vec![0; u32::from_be_bytes([0, header[0], header[1], header[2]]) as usize];
    socket.read_exact(&mut payload).await.unwrap();
    header[3]
}

/// The error of a call whose server receives its message, sends `reply`, and closes the connection.
async fn error_after(reply: &[u8]) -> Status {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let serving = async {
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.write_all(&frame(SETTINGS, 0, &[])).await.unwrap();
        socket.read_exact(&mut [0; PREFACE_BYTES]).await.unwrap();
        while skip_frame(&mut socket).await != DATA {}
        socket.write_all(reply).await.unwrap();
        socket.shutdown().await.unwrap();
        // Kept open, because dropping a socket with unread data resets the connection.
        socket
    };
    let mut client = CoordinatorClient::new(TcpConnector::default().channel(&address).unwrap());
    let (_socket, answer) = tokio::join!(serving, client.submit(SubmitRequest::default()));
    answer.unwrap_err()
}

#[tokio::test]
async fn only_a_graceful_shutdown_that_excludes_a_sent_call_proves_it_unprocessed() {
    for (reply, is_unprocessed) in [
        (go_away(0, Reason::NO_ERROR), true),
        (go_away(CALL, Reason::NO_ERROR), false),
        (go_away(0, Reason::INTERNAL_ERROR), false),
        (frame(RST_STREAM, CALL, &[Reason::NO_ERROR.into()]), false),
        (frame(RST_STREAM, CALL, &[Reason::CANCEL.into()]), false),
        (Vec::new(), false),
    ] {
        let error = error_after(&reply).await;
        assert_eq!(never_processed(&error), is_unprocessed, "{reply:?}: {error:?}");
        assert!(!never_sent(&error), "{reply:?}: {error:?}");
    }
}

#[tokio::test]
async fn a_call_in_the_queue_of_a_closing_connection_is_unprocessed() {
    let (socket, _server) = tokio::io::duplex(1024);
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(socket));
    let (mut sender, connection) = handshake.await.unwrap();
    let queued = sender.send_request(http::Request::new(String::new()));
    drop(connection);
    let error = Status::from_error(queued.await.unwrap_err().into());
    assert!(never_processed(&error), "{error:?}");
    // A server that reports the same error may have processed the call.
    assert!(!never_processed(&Status::new(error.code(), error.message())));
}
