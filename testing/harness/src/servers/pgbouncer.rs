//! A private PgBouncer, from the program of the system's package.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::unistd::Uid;

use super::server::{Product, Server, find_program, system};
use crate::ServerError;

/// A pooler in front of one PostgreSQL server. It listens on the loopback interface, accepts every client,
/// and gives each transaction another session than the one before.
pub type PgBouncerServer = Server<PgBouncer>;

/// The product PgBouncer.
#[derive(Debug)]
pub struct PgBouncer {
    program: PathBuf,
    /// The connection string of its sessions.
    target: String,
}

impl Product for PgBouncer {
    const PROGRAM: &'static str = "pgbouncer";

    fn launch(server: &mut PgBouncerServer) -> Result<(), ServerError> {
        let (target, port) = (&server.product.target, server.port());
        let mut config = format!(
            "[databases]\n* = host=127.0.0.1 {target}\n[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\n\
             auth_type = any\ndefault_pool_size = 30\nserver_round_robin = 1\n"
        );
        // It refuses to run as root.
        if Uid::effective().is_root() {
            config += "user = nobody\n";
        }
        for (name, value) in server.settings() {
            config += &format!("{name} = {value}\n");
        }
        let file = server.folder().join("pgbouncer.ini");
        system("write the pooler's configuration", fs::write(&file, config))?;
        let mut command = Command::new(&server.product.program);
        command.arg(file);
        server.spawn(command, |server| server.listens(0))
    }
}

impl PgBouncerServer {
    /// Creates a pooler in this folder, which must not exist, and starts it. `target` has the server's `port`
    /// and the `user` of all sessions.
    pub fn start(folder: &Path, target: &str, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        let product = PgBouncer {
            program: find_program(PgBouncer::PROGRAM, "pgbouncer", Path::is_file)?,
            target: target.to_owned(),
        };
        let mut server = Self::in_new_folder(folder, product)?;
        server.set(settings);
        server.restart()?;
        Ok(server)
    }
}
