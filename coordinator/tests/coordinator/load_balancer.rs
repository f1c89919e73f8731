//! A TCP proxy that simulates a load balancer, or a stale DNS record that only the first connection uses.

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// Returns the proxy's address and its count of connections. The first connection leads to `first`. Later
/// ones lead to `later`, or are closed if that is `None`.
pub(crate) async fn start(first: &str, later: Option<&str>) -> (String, watch::Receiver<usize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (count, accepted) = watch::channel(0);
    let (mut first, later) = (Some(first.to_owned()), later.map(str::to_owned));
    tokio::spawn(async move {
        while let Ok((mut near, _)) = listener.accept().await {
            count.send_modify(|count| *count += 1);
            if let Some(target) = first.take().or_else(|| later.clone()) {
                let mut far = TcpStream::connect(target).await.unwrap();
                tokio::spawn(async move { copy_bidirectional(&mut near, &mut far).await });
            }
        }
    });
    (address, accepted)
}
