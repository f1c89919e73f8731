//! A private Redis server, from the program of the system's package.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::server::{Product, Server, find_program};
use crate::ServerError;

/// A server that fsyncs each write. It listens on the loopback interface, and accepts every client.
pub type RedisServer = Server<Redis>;

/// The product Redis. Holds the path of the server's executable.
#[derive(Debug)]
pub struct Redis(PathBuf);

impl Product for Redis {
    const PROGRAM: &'static str = "redis-server";

    fn launch(server: &mut RedisServer) -> Result<(), ServerError> {
        let mut command = Command::new(&server.product.0);
        command.current_dir(server.folder());
        command.args(["--bind", "127.0.0.1", "--port", &server.port().to_string()]);
        for (name, value) in server.settings() {
            command.arg(format!("--{name}")).arg(value);
        }
        server.spawn(command, |server| has_loaded(&server.address()))
    }
}

impl RedisServer {
    /// Creates a server in this folder, which must not exist, and starts it.
    pub fn start(folder: &Path, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        let program = find_program(Redis::PROGRAM, "redis-server", Path::is_file)?;
        let mut server = Self::in_new_folder(folder, Redis(program))?;
        server.set(&[("save", ""), ("appendonly", "yes"), ("appendfsync", "always")]);
        server.set(settings);
        server.restart()?;
        Ok(server)
    }

    /// A second port, for the setting `tls-port`.
    pub fn tls_port(&self) -> u16 {
        self.ports().port(1)
    }

    /// The URL for clients without a user.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address())
    }
}

/// Whether the server at this address has loaded its data. While it loads, it accepts connections but refuses
/// commands, and a signal would end it without a graceful shutdown.
fn has_loaded(address: &str) -> bool {
    let Ok(mut connection) = TcpStream::connect(address) else {
        return false;
    };
    let asked = connection
        .set_read_timeout(Some(Redis::TIMEOUT))
        .and_then(|()| connection.write_all(b"PING\r\n"));
    let mut reply = [0; 5];
    asked.is_ok() && connection.read_exact(&mut reply).is_ok() && reply != *b"-LOAD"
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_killed_server_restarts_and_drop_removes_its_folder() {
        let folder = std::env::temp_dir().join(format!("unanimo-redis-server-{}", std::process::id()));
        let mut server = RedisServer::start(&folder, &[("maxmemory", "100mb")]).unwrap();
        let address = server.address();
        server.kill().unwrap();
        assert!(TcpStream::connect(&address).is_err());
        server.restart().unwrap();
        server.stop().unwrap();
        let log = fs::read_to_string(server.log()).unwrap();
        assert!(log.contains("Redis is now ready to exit"), "{log}");
        assert!(matches!(
            RedisServer::start(&folder, &[]),
            Err(ServerError::System { .. })
        ));
        server.set(&[("maxmemory", "much")]);
        let error = server.restart().unwrap_err();
        assert!(error.to_string().contains("maxmemory"), "{error}");
        let _claim = server.ports().clone_listener().unwrap();
        drop(server);
        assert!(TcpStream::connect(&address).is_err() && !folder.exists());
    }
}
