//! A private server of any kind, as one of the processes of a run.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use crate::ServerError;
use crate::servers::server::{Product, Server};

/// A [`Server`] of any kind that other threads can kill and restart. Dropping the last clone ends the server.
/// Its data and log remain, for the owner of the run's folder to keep or remove.
#[derive(Clone)]
pub struct SharedServer {
    server: Arc<Mutex<dyn Restart>>,
    log: PathBuf,
}

impl SharedServer {
    /// Like [`Server::kill`]. Blocks.
    pub fn kill(&self) -> Result<(), ServerError> {
        self.server.lock().kill()
    }

    /// Like [`Server::restart`]. Blocks until the server accepts connections.
    pub fn restart(&self) -> Result<(), ServerError> {
        self.server.lock().restart()
    }

    /// The server's log.
    pub fn log(&self) -> &Path {
        &self.log
    }
}

impl<P: Product + Send + 'static> From<Server<P>> for SharedServer {
    fn from(mut server: Server<P>) -> Self {
        server.keep_folder();
        Self {
            log: server.log(),
            server: Arc::new(Mutex::new(server)),
        }
    }
}

impl fmt::Debug for SharedServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SharedServer").field(&self.log).finish()
    }
}

trait Restart: Send {
    fn kill(&mut self) -> Result<(), ServerError>;
    fn restart(&mut self) -> Result<(), ServerError>;
}

impl<P: Product + Send> Restart for Server<P> {
    fn kill(&mut self) -> Result<(), ServerError> {
        Server::kill(self)
    }

    fn restart(&mut self) -> Result<(), ServerError> {
        Server::restart(self)
    }
}
