//! Connection limits, protocol errors and deadlines of every server.

use std::convert::Infallible;
use std::future::{Pending, pending, poll_fn};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http_body::Body as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;
use unanimo_harness::HTTP2_PREFACE;
use unanimo_transport::{Acceptor, Keepalive};

/// Timeout of every wait, after which the test fails.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Two loopback addresses, which the server counts as two hosts.
pub(crate) const HOST: Ipv4Addr = Ipv4Addr::LOCALHOST;
pub(crate) const OTHER_HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

/// For servers whose clients do not answer pings.
pub(crate) const LONG_KEEPALIVE: Keepalive = Keepalive {
    connect_timeout: TIMEOUT,
    interval: TIMEOUT,
    timeout: TIMEOUT,
};

const EMPTY_SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];

const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const ENHANCE_YOUR_CALM: u32 = 11;

/// A server that never answers, with this connection limit.
async fn serve(connections: usize) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let incoming = Acceptor::with_limit(listener, connections).incoming();
    let server = LONG_KEEPALIVE.server().add_service(SilentService);
    tokio::spawn(server.serve_with_incoming(incoming));
    address
}

async fn connect(address: SocketAddr) -> TcpStream {
    connect_from(HOST, address).await
}

/// Connects from this address of the machine.
pub(crate) async fn connect_from(host: Ipv4Addr, address: SocketAddr) -> TcpStream {
    let mut stream = connect_silently(host, address).await;
    // Fails if the server has closed the connection, which the next read reports.
    let _ = stream.write_all(&[HTTP2_PREFACE, &EMPTY_SETTINGS].concat()).await;
    stream
}

async fn connect_silently(host: Ipv4Addr, address: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((host, 0).into()).unwrap();
    socket.connect(address).await.unwrap()
}

/// Whether the server reads the client's bytes, instead of closing the connection.
pub(crate) async fn is_served(stream: &mut TcpStream) -> bool {
    while let Some((kind, payload)) = frame(stream).await {
        // The server acknowledges the settings of the client.
        if kind == SETTINGS && payload.is_empty() {
            return true;
        }
    }
    false
}

/// The type and the payload of the next frame; none if the connection is closed.
async fn frame(stream: &mut TcpStream) -> Option<(u8, Vec<u8>)> {
    let read = async {
        let mut head = [0; 9];
        stream.read_exact(&mut head).await.ok()?;
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut payload = vec![0; length as usize];
        stream.read_exact(&mut payload).await.ok()?;
        Some((head[3], payload))
    };
    timeout(TIMEOUT, read).await.unwrap()
}

/// A request with a header that HTTP/2 forbids.
fn forbidden_request(stream: u32) -> Vec<u8> {
    // `:method: POST`, `:scheme: http` and `:path: /` from the static table, then a literal.
    let headers = [b"\x83\x86\x84\x10\x0aconnection\x05close".as_slice()].concat();
    let (length, flags) = (u8::try_from(headers.len()).unwrap(), 0x5);
    let mut frame = vec![0, 0, length, 1, flags];
    frame.extend(stream.to_be_bytes());
    frame.extend(headers);
    frame
}

#[tokio::test]
async fn a_connection_with_repeated_protocol_errors_is_closed() {
    const ROUND: u32 = 100;
    let mut stream = connect(serve(10).await).await;
    let mut reset = 0;
    for round in 0.. {
        let requests: Vec<u8> = (0..ROUND)
            .flat_map(|index| forbidden_request((round * ROUND + index) * 2 + 1))
            .collect();
        stream.write_all(&requests).await.unwrap();
        while reset < (round + 1) * ROUND {
            match frame(&mut stream).await.unwrap() {
                (RST_STREAM, _) => reset += 1,
                (GOAWAY, payload) => {
                    let code = u32::from_be_bytes(payload[4..8].try_into().unwrap());
                    assert_eq!(code, ENHANCE_YOUR_CALM);
                    assert!(reset > 0);
                    return;
                }
                _ => {}
            }
        }
        assert!(reset < 3000, "connection still open after {reset} resets");
    }
}

#[tokio::test]
async fn connections_beyond_the_limit_are_closed_and_the_others_still_work() {
    let address = serve(1).await;
    let mut first = connect(address).await;
    assert!(frame(&mut first).await.is_some());
    let mut second = connect(address).await;
    assert_eq!(frame(&mut second).await, None);
    let ping = [[0, 0, 8, 6, 0, 0, 0, 0, 0].as_slice(), b"unanimo!"].concat();
    first.write_all(&ping).await.unwrap();
    while frame(&mut first).await.unwrap().1 != b"unanimo!" {}
    drop(first);
    let served = async { while frame(&mut connect(address).await).await.is_none() {} };
    timeout(TIMEOUT, served).await.unwrap();
}

#[tokio::test]
async fn one_host_cannot_take_all_slots() {
    let address = serve(32).await;
    let mut silent = Vec::new();
    for number in 0..32 {
        silent.push(connect_silently(HOST, address).await);
        // While enough slots are free, one host may hold many unfinished connections, as a proxy does for its
        // clients.
        if number == 12 {
            assert!(is_served(&mut connect(address).await).await);
        }
    }
    // The server accepts connections in order, so it has counted all of these before the next one.
    assert!(is_served(&mut connect_from(OTHER_HOST, address).await).await);
    drop(silent);
    let mut open = Vec::new();
    let fill = async {
        while open.len() < 24 {
            let mut stream = connect(address).await;
            if is_served(&mut stream).await {
                open.push(stream);
            }
        }
    };
    timeout(TIMEOUT, fill).await.unwrap();
    assert!(!is_served(&mut connect(address).await).await);
    assert!(is_served(&mut connect_from(OTHER_HOST, address).await).await);
}

/// A service that never answers.
#[derive(Clone)]
struct SilentService;

impl tonic::server::NamedService for SilentService {
    const NAME: &'static str = "test.SilentService";
}

impl tower::Service<http::Request<tonic::body::Body>> for SilentService {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = Pending<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<tonic::body::Body>) -> Self::Future {
        pending()
    }
}

#[tokio::test]
async fn a_call_whose_deadline_passes_ends_with_deadline_exceeded() {
    let stream = TcpStream::connect(serve(10).await).await.unwrap();
    // Uses a raw HTTP/2 client, because tonic's client would enforce the deadline itself.
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    // Many calls, because a race between the timers of tonic and `DeadlineLayer` would change the status code
    // of only a few calls.
    for _ in 0..50 {
        let request = http::Request::post("http://test/test.SilentService/Call")
            .header("content-type", "application/grpc")
            .header("grpc-timeout", "5m")
            .body(())
            .unwrap();
        let (response, _) = client.send_request(request, true).unwrap();
        let response = timeout(TIMEOUT, response).await.unwrap().unwrap();
        let code = tonic::Code::from_bytes(response.headers()["grpc-status"].as_bytes());
        assert_eq!(code, tonic::Code::DeadlineExceeded);
    }
}

/// A service that reads each request to its end, and answers with the error that ended it.
#[derive(Clone)]
struct Reader;

impl tonic::server::NamedService for Reader {
    const NAME: &'static str = "unanimo.v1.Coordinator";
}

impl tower::Service<http::Request<tonic::body::Body>> for Reader {
    type Response = http::Response<tonic::body::Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        let mut body = request.into_body();
        async move {
            let status = loop {
                match poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await {
                    Some(Ok(_)) => {}
                    Some(Err(error)) => break error,
                    None => break tonic::Status::ok("request complete"),
                }
            };
            Ok(status.into_http())
        }
        .boxed()
    }
}

/// A connection to a [`Reader`]. It is in memory, because tokio's paused clock would advance without waiting
/// for a socket.
async fn connect_in_memory() -> h2::client::SendRequest<bytes::Bytes> {
    let (client, server) = tokio::io::duplex(1 << 16);
    let incoming = futures::stream::iter([Ok::<_, Infallible>(server)]);
    let serving = Keepalive::default().server().add_service(Reader);
    tokio::spawn(serving.serve_with_incoming(incoming));
    let (client, connection) = h2::client::handshake(client).await.unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test(start_paused = true)]
async fn an_unfinished_request_times_out() {
    let mut client = connect_in_memory().await;
    let request = http::Request::post("http://test/unanimo.v1.Coordinator/Submit");
    let request = request.header("content-type", "application/grpc").body(());
    let (response, mut sender) = client.send_request(request.unwrap(), false).unwrap();
    let half = bytes::Bytes::from_static(b"\0\0\0\0\x02x");
    sender.send_data(half, false).unwrap();
    let response = timeout(TIMEOUT, response).await.unwrap().unwrap();
    let code = tonic::Code::from_bytes(response.headers()["grpc-status"].as_bytes());
    assert_eq!(code, tonic::Code::DeadlineExceeded);
}

#[tokio::test(start_paused = true)]
async fn headers_over_the_limit_are_refused_and_the_next_ones_are_read() {
    let mut client = connect_in_memory().await;
    for (length, status) in [(20_000, 431), (2_000, 200)] {
        let request = http::Request::post("http://test/unanimo.v1.Coordinator/Submit");
        let request = request.header("x-long", "x".repeat(length)).body(());
        let (response, _) = client.send_request(request.unwrap(), true).unwrap();
        let response = timeout(TIMEOUT, response).await.unwrap().unwrap();
        assert_eq!(response.status(), status, "{length} bytes");
    }
}
