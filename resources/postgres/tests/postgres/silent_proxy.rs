//! A proxy whose connections stop answering without a reset, as when a server's machine fails and another one
//! takes its name.

use std::future::pending;
use std::time::Duration;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{advance, pause, resume};

pub(crate) struct SilentProxy {
    /// The connection string for the proxy.
    pub(crate) url: String,
    silence: watch::Sender<()>,
}

impl SilentProxy {
    /// Forwards to the address between the `@` and the path of a connection string.
    pub(crate) async fn start(url: &str) -> Self {
        let (_, server) = url.split_once('@').unwrap();
        let server = server.split_once('/').unwrap().0.to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = url.replace(&server, &listener.local_addr().unwrap().to_string());
        let silence = watch::Sender::new(());
        let sender = silence.clone();
        tokio::spawn(async move {
            loop {
                let (mut near, _) = listener.accept().await.unwrap();
                let (mut silenced, mut far) =
                    (sender.subscribe(), TcpStream::connect(&server).await.unwrap());
                tokio::spawn(async move {
                    tokio::select! {
                        biased;
                        _ = silenced.changed() => drop(far),
                        _ = copy_bidirectional(&mut near, &mut far) => return,
                    }
                    pending::<()>().await;
                });
            }
        });
        Self { url, silence }
    }

    /// Silences the current connections, and advances the clock by a minute. Needs a runtime with one thread.
    pub(crate) async fn silence_for_a_minute(&self) {
        self.silence.send_replace(());
        pause();
        advance(Duration::from_secs(60)).await;
        resume();
    }
}
