//! The tap of an agent. The shipped program has no place for one, so the rig serves the agent's advertised
//! address, and passes each call on.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};

use tokio::sync::oneshot;
use tonic::transport::Channel;
use unanimo_transport::{Acceptor, BadAddress, Credentials, Keepalive};

use super::reply_log::ReplyLog;
use super::tap::Tap;
use crate::tap::tap_server::TapServer;

/// A running tap. Dropping it closes its port and its connections, as the death of the agent would.
pub(crate) struct AgentTap(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl AgentTap {
    /// Starts a thread, which inherits the network namespace, and calls the agent with this process id over
    /// the channel from `connect`.
    pub(crate) fn start(
        listen: &str,
        credentials: Option<Credentials>,
        reply_log: &Path,
        process: u32,
        connect: impl FnOnce() -> Result<Channel, BadAddress>,
    ) -> io::Result<Self> {
        let listener = std::net::TcpListener::bind(listen)?;
        listener.set_nonblocking(true)?;
        let tap = Tap::of_agent(Arc::new(ReplyLog::open(reply_log)?), process);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let entered = runtime.enter();
        let ends = tokio::net::TcpListener::from_std(listener)
            .and_then(|listener| Ok((listener, connect().map_err(io::Error::other)?)));
        drop(entered);
        let (listener, agent) = match ends {
            Ok(ends) => ends,
            Err(error) => {
                // The caller may be a task, in which a runtime must not be dropped.
                runtime.shutdown_background();
                return Err(error);
            }
        };
        let (stop, stopped) = oneshot::channel();
        let serve = async move {
            let server = Keepalive::default()
                .server()
                .add_service(tap.wrap(agent))
                .add_service(TapServer::new(tap))
                .serve_with_incoming(Acceptor::new(listener).incoming_with(credentials));
            tokio::select! {
                ended = server => tracing::error!(?ended, process, "the tap of an agent has ended"),
                _ = stopped => {}
            }
        };
        Ok(Self(Some((stop, thread::spawn(move || runtime.block_on(serve))))))
    }
}

impl Drop for AgentTap {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            if thread.join().is_err() {
                tracing::error!("the tap of an agent has panicked");
            }
        }
    }
}
