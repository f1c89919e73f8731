//! A proxy in front of a server. Tests cut its connections instead of killing the server, which may keep its
//! data in memory.

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

pub(crate) struct TcpProxy {
    /// The address of the proxy.
    pub(crate) address: String,
    is_up: watch::Sender<bool>,
}

impl TcpProxy {
    pub(crate) async fn start(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let this = Self {
            address,
            is_up: watch::Sender::new(true),
        };
        let network = this.is_up.clone();
        tokio::spawn(async move {
            loop {
                let (mut near, _) = listener.accept().await.unwrap();
                let (server, mut is_up) = (server.clone(), network.subscribe());
                if !*is_up.borrow() {
                    continue;
                }
                tokio::spawn(async move {
                    let mut far = TcpStream::connect(server).await.unwrap();
                    tokio::select! {
                        // Checks for a cut first, so that no data passes after it.
                        biased;
                        _ = is_up.changed() => {}
                        _ = copy_bidirectional(&mut near, &mut far) => {}
                    }
                });
            }
        });
        this
    }

    /// Closes all connections. New ones are accepted.
    pub(crate) fn cut(&self) {
        self.switch(true);
    }

    /// Closes all connections. New ones are accepted only if `is_up`.
    pub(crate) fn switch(&self, is_up: bool) {
        self.is_up.send_replace(is_up);
    }
}
