//! A private NATS server, from the program of the system's package.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::server::{Product, Server, find_program, system};
use crate::ServerError;

/// A server with JetStream. It listens on the loopback interface, and accepts every client. Its settings are
/// lines of its configuration file, such as `("max_payload", "1000")`.
pub type NatsServer = Server<Nats>;

/// The product NATS. Holds the path of the server's executable.
#[derive(Debug)]
pub struct Nats(PathBuf);

impl Product for Nats {
    const PROGRAM: &'static str = "nats-server";

    fn launch(server: &mut NatsServer) -> Result<(), ServerError> {
        let mut file = format!("listen: \"{}\"\n", server.address());
        for (name, value) in server.settings() {
            file.push_str(&format!("{name}: {value}\n"));
        }
        let path = server.folder().join("nats.conf");
        system("write the server's configuration", fs::write(&path, file))?;
        let mut command = Command::new(&server.product.0);
        command.arg("--config").arg(path).current_dir(server.folder());
        server.spawn(command, |server| server.listens(0))
    }
}

impl NatsServer {
    /// Creates a server in this folder, which must not exist, and starts it.
    pub fn start(folder: &Path, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        let program = find_program(Nats::PROGRAM, "nats-server", Path::is_file)?;
        let mut server = Self::in_new_folder(folder, Nats(program))?;
        server.set(&[("jetstream", "{ store_dir: data }")]);
        server.set(settings);
        server.restart()?;
        Ok(server)
    }

    /// The URL for clients without a user.
    pub fn url(&self) -> String {
        format!("nats://{}", self.address())
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use super::*;

    #[test]
    fn a_killed_server_restarts_and_drop_removes_its_folder() {
        let folder = std::env::temp_dir().join(format!("unanimo-nats-server-{}", std::process::id()));
        let mut server = NatsServer::start(&folder, &[("max_payload", "1000")]).unwrap();
        let address = server.address();
        server.kill().unwrap();
        assert!(TcpStream::connect(&address).is_err());
        server.restart().unwrap();
        server.stop().unwrap();
        let log = fs::read_to_string(server.log()).unwrap();
        assert!(
            log.contains("Starting JetStream") && log.contains("Server Exiting"),
            "{log}"
        );
        assert!(matches!(
            NatsServer::start(&folder, &[]),
            Err(ServerError::System { .. })
        ));
        server.set(&[("no_such_setting", "1")]);
        let error = server.restart().unwrap_err();
        assert!(error.to_string().contains("no_such_setting"), "{error}");
        let _claim = server.ports().clone_listener().unwrap();
        drop(server);
        assert!(TcpStream::connect(&address).is_err() && !folder.exists());
    }
}
