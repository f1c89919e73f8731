//! The kit as a service that the test service calls. It records the headers of each request, and misbehaves on demand.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use parking_lot::{Mutex, MutexGuard};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::Result;
use crate::headers::{BRANCH, CALL, CONTEXT, Context, PATH};
use crate::process::ANY_PORT;

/// How the downstream service answers a call.
#[derive(Clone, Copy)]
pub(crate) enum Answer {
    /// 200, with a report that says `untouched`.
    Untouched,
    /// 200, without a report.
    Bare,
    /// 307, without a report, to where the answer is `Untouched`.
    Redirect,
    /// 503 without a report to the first request, as from a proxy, and then `Untouched`.
    BusyOnce,
    /// The connection closes once the request has arrived.
    Nothing,
    /// 200, whose body breaks off.
    Broken,
}

/// The headers of a request. Those that it lacks are empty.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) context: String,
    pub(crate) call: String,
    pub(crate) path: String,
}

#[derive(Clone, Default)]
struct Requests(Arc<Mutex<Vec<Request>>>);

impl Requests {
    fn lock(&self) -> MutexGuard<'_, Vec<Request>> {
        self.0.lock()
    }
}

pub(crate) struct Downstream {
    address: SocketAddr,
    silent_address: SocketAddr,
    requests: Requests,
    _servers: JoinSet<std::io::Result<()>>,
}

impl Downstream {
    pub(crate) async fn start() -> Result<Self> {
        let (listener, silent) = (
            TcpListener::bind(ANY_PORT).await?,
            TcpListener::bind(ANY_PORT).await?,
        );
        let (address, silent_address) = (listener.local_addr()?, silent.local_addr()?);
        let requests = Requests::default();
        let router = Router::new().fallback(answer).with_state(requests.clone());
        let mut servers = JoinSet::new();
        servers.spawn(async { axum::serve(listener, router).await });
        servers.spawn(async move {
            loop {
                let _ = hang_up(silent.accept().await?.0).await;
            }
        });
        Ok(Self {
            address,
            silent_address,
            requests,
            _servers: servers,
        })
    }

    /// Returns an element of `calls` for the test service.
    pub(crate) fn call(&self, answer: Answer) -> Value {
        let (address, path) = match answer {
            Answer::Untouched => (self.address, "untouched"),
            Answer::Bare => (self.address, "bare"),
            Answer::Redirect => (self.address, "redirect"),
            Answer::BusyOnce => (self.address, "busy-once"),
            Answer::Nothing => (self.silent_address, "nothing"),
            Answer::Broken => (self.silent_address, "broken"),
        };
        json!({"url": format!("http://{address}/{path}"), "body": {}})
    }

    pub(crate) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock())
    }
}

async fn hang_up(mut stream: TcpStream) -> std::io::Result<()> {
    let mut start = [0; 12];
    stream.read_exact(&mut start).await?;
    if &start == b"POST /broken" {
        stream
            .write_all(b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: 9\r\n\r\n{")
            .await?;
        stream.shutdown().await?;
        // Unread bytes would reset the connection, which may discard the reply's headers.
        stream.read_to_end(&mut Vec::new()).await?;
    }
    Ok(())
}

async fn answer(State(requests): State<Requests>, uri: Uri, headers: HeaderMap, _body: Bytes) -> Response {
    let header = |name| {
        let values = headers
            .get_all(name)
            .iter()
            .map(|value| String::from_utf8_lossy(value.as_bytes()));
        values.collect::<Vec<_>>().join(",")
    };
    let request = Request {
        context: header(CONTEXT),
        call: header(CALL),
        path: header(PATH),
    };
    let report = Context::parse(&request.context)
        .map(|context| context.untouched(&request.call))
        .ok();
    let mut requests = requests.lock();
    requests.push(request);
    let body = ([(header::CONTENT_TYPE, "application/json")], "{}");
    match (uri.path(), report) {
        ("/redirect", _) => (
            StatusCode::TEMPORARY_REDIRECT,
            [(header::LOCATION, "/untouched")],
            body,
        )
            .into_response(),
        ("/busy-once", _) if requests.len() == 1 => (StatusCode::SERVICE_UNAVAILABLE, body).into_response(),
        ("/bare", _) | (_, None) => body.into_response(),
        (_, Some(report)) => ([(BRANCH, report)], body).into_response(),
    }
}
