//! A proxy that corrupts, delays or cuts off chosen requests to the server.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use futures::future::pending;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use unanimo_postgres::PostgresOptions;

use crate::support::World;

/// After forwarding this text, the proxy closes only the client's side of the connection.
pub(crate) const CUT: &str = "; select 'cut', pg_sleep(3600)";

/// The faults of a proxy.
#[derive(Default)]
pub(crate) struct Faults {
    /// The texts whose first byte is corrupted.
    pub(crate) corrupted: Mutex<Vec<&'static [u8]>>,
    /// After a change, each open connection is closed at its next request.
    pub(crate) resets: watch::Sender<()>,
    /// Requests with this text are not forwarded while it is set.
    pub(crate) delayed: watch::Sender<Option<&'static [u8]>>,
    /// Whether a request has been delayed.
    pub(crate) has_delayed: AtomicBool,
}

/// Options that connect through a proxy.
pub(crate) async fn through_proxy(world: &World) -> (PostgresOptions, Arc<Faults>) {
    let server = world.url.split(['@', '/']).nth(3).unwrap().to_owned();
    let (proxy, mut options) = (TcpListener::bind("127.0.0.1:0").await.unwrap(), world.options());
    options.url = world
        .url
        .replace(&server, &proxy.local_addr().unwrap().to_string());
    let faults = Arc::<Faults>::default();
    let shared = Arc::clone(&faults);
    tokio::spawn(async move {
        while let Ok((client, _)) = proxy.accept().await {
            tokio::spawn(forward(client, server.clone(), Arc::clone(&shared)));
        }
    });
    (options, faults)
}

async fn forward(mut client: TcpStream, server: String, faults: Arc<Faults>) -> io::Result<()> {
    let (resets, mut delayed) = (faults.resets.subscribe(), faults.delayed.subscribe());
    let mut server = TcpStream::connect(server).await?;
    let ((mut requests, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
    let forwarding = async {
        let mut buffer = vec![0; 64 * 1024];
        while let length @ 1.. = requests.read(&mut buffer).await? {
            if resets.has_changed().unwrap() {
                break;
            }
            let bytes = &mut buffer[..length];
            let find =
                |bytes: &[u8], text: &[u8]| bytes.windows(text.len()).position(|window| window == text);
            for text in faults.corrupted.lock().unwrap().iter() {
                if let Some(at) = find(bytes, text) {
                    bytes[at] = b'x';
                }
            }
            let passes = |text: &Option<&[u8]>| text.is_none_or(|text| find(bytes, text).is_none());
            faults
                .has_delayed
                .fetch_or(!passes(&delayed.borrow()), Ordering::Relaxed);
            drop(delayed.wait_for(passes).await);
            to_server.write_all(bytes).await?;
            if find(bytes, CUT.as_bytes()).is_some() {
                return Ok(true);
            }
        }
        io::Result::Ok(false)
    };
    let is_cut = tokio::select! {
        is_cut = forwarding => is_cut?,
        copied = copy(&mut replies, &mut to_client) => copied.map(|_| false)?,
    };
    drop(client);
    if is_cut {
        pending::<()>().await;
    }
    Ok(())
}
