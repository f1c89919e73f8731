//! A private RabbitMQ server, from the programs of the system's packages.

use std::fmt::Write as _;
use std::fs;
use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use super::server::{Product, Server, run, system};
use crate::ServerError;

/// Debian's folder with the scripts.
const DEBIAN: &str = "/usr/lib/rabbitmq/bin";

/// The server's Erlang node name. Each server has its own `epmd`, so equal names do not collide.
const NODE: &str = "unanimo@localhost";

/// Flags that bind Erlang to the loopback interface and stop it from starting its own `epmd`, which would
/// outlive the server.
const ERLANG: &str = "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}";

/// The ports, by their index in the block.
const AMQP: u16 = 0;
const AMQP_OVER_TLS: u16 = 1;
const ERLANG_DISTRIBUTION: u16 = 2;
const NAME_SERVICE: u16 = 3;
const CONTROL: [u16; 2] = [4, 14];

/// A server with the user `guest` and its usual password. It listens on the loopback interface. Its settings
/// are lines of `rabbitmq.conf`; with `ssl_options` it listens for TLS, too.
pub type RabbitMqServer = Server<RabbitMq>;

/// The product RabbitMQ. Holds the path of the folder with its scripts.
#[derive(Debug)]
pub struct RabbitMq(PathBuf);

impl Product for RabbitMq {
    const PROGRAM: &'static str = "rabbitmq-server";
    // A start takes up to ten CPU seconds, and may get only a fifteenth of a processor while PostgreSQL is
    // busy: each PostgreSQL backend is a process session of its own, and Linux gives every session the same
    // share (autogroups).
    const TIMEOUT: Duration = Duration::from_secs(600);
    // High, because Erlang logs a long crash report after the cause of a failed start.
    const REPORTED_LINES: usize = 200;

    fn launch(server: &mut RabbitMqServer) -> Result<(), ServerError> {
        system("write the server's settings", server.write_settings())?;
        let mut names = Command::new("epmd");
        names.args(["-address", "127.0.0.1", "-port", &server.port_at(NAME_SERVICE)]);
        server.spawn(names, |server| server.listens(NAME_SERVICE))?;
        let mut command = server.command(Self::PROGRAM);
        // Without this variable the script starts the server as a child instead of replacing itself.
        command.env("detached", "yes");
        server.spawn(command, |server| accepts_connections(&server.address()))
    }
}

impl RabbitMqServer {
    /// Starts a server in this folder, which must not exist. Blocks for some seconds.
    pub fn start(folder: &Path) -> Result<Self, ServerError> {
        let mut server = Self::create(folder)?;
        server.restart()?;
        Ok(server)
    }

    /// Creates a server in this folder, which must not exist, but does not start it.
    pub fn create(folder: &Path) -> Result<Self, ServerError> {
        Self::in_new_folder(folder, RabbitMq(find_scripts()?))
    }

    /// Runs `rabbitmqctl` with these arguments, which takes a second or two.
    pub fn control(&self, arguments: &[&str]) -> Result<(), ServerError> {
        run("rabbitmqctl", self.command("rabbitmqctl").args(arguments))
    }

    /// Writes the definitions of queues to disk, which takes a second or two. Without this, killing RabbitMQ
    /// 3.10 may lose queues that were declared in the last few seconds.
    pub fn sync_definitions(&self) -> Result<(), ServerError> {
        // RabbitMQ 4.2 does not run Mnesia.
        let sync = "case mnesia:system_info(is_running) of yes -> ok = mnesia:sync_log(); no -> ok end.";
        self.control(&["eval", sync])
    }

    /// The port for TLS on 127.0.0.1.
    pub fn tls_port(&self) -> u16 {
        self.ports().port(AMQP_OVER_TLS)
    }

    /// The URL for the user `guest`.
    pub fn url(&self) -> String {
        format!("amqp://guest:guest@{}", self.address())
    }

    fn port_at(&self, index: u16) -> String {
        self.ports().port(index).to_string()
    }

    fn write_settings(&self) -> io::Result<()> {
        let mut text = format!("listeners.tcp.1 = {}\n", self.ports().address(AMQP));
        let mut settings = self.settings().iter();
        if settings.any(|(name, _)| name.starts_with("ssl_options")) {
            let address = self.ports().address(AMQP_OVER_TLS);
            let _ = writeln!(text, "listeners.ssl.1 = {address}");
        }
        for (name, value) in self.settings() {
            let _ = writeln!(text, "{name} = {value}");
        }
        fs::write(self.folder().join("rabbitmq.conf"), text)?;
        fs::write(self.folder().join("advanced.config"), "[].\n")?;
        fs::write(self.folder().join("plugins"), "[].\n")?;
        // Erlang would look up the machine's own name, but a test machine may have no name server.
        fs::write(
            self.folder().join("names"),
            "{lookup, [file]}.\n{hosts_file, \"/etc/hosts\"}.\n",
        )
    }

    /// A script of the server's package, configured for this server only.
    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.product.0.join(program));
        command
            .current_dir("/")
            // The home directory has the Erlang cookie that the server and `rabbitmqctl` share.
            .env("HOME", self.folder())
            .env("ERL_AFLAGS", ERLANG)
            .env("ERL_CRASH_DUMP_SECONDS", "0")
            .env("ERL_EPMD_ADDRESS", "127.0.0.1")
            .env("ERL_EPMD_PORT", self.port_at(NAME_SERVICE))
            .env("RABBITMQ_NODENAME", NODE)
            .env("RABBITMQ_DIST_PORT", self.port_at(ERLANG_DISTRIBUTION))
            .env("RABBITMQ_CTL_DIST_PORT_MIN", self.port_at(CONTROL[0]))
            .env("RABBITMQ_CTL_DIST_PORT_MAX", self.port_at(CONTROL[1]))
            .env("RABBITMQ_LOGS", "-");
        for (name, file) in [
            ("ERL_INETRC", "names"),
            ("RABBITMQ_ADVANCED_CONFIG_FILE", "advanced.config"),
            ("RABBITMQ_CONFIG_FILE", "rabbitmq.conf"),
            ("RABBITMQ_CONFIG_FILES", "more"),
            ("RABBITMQ_CONF_ENV_FILE", "none"),
            ("RABBITMQ_ENABLED_PLUGINS_FILE", "plugins"),
            ("RABBITMQ_LOG_BASE", "logs"),
            ("RABBITMQ_MNESIA_BASE", "data"),
        ] {
            command.env(name, self.folder().join(file));
        }
        command
    }
}

/// The first folder in PATH with all scripts, or Debian's. The wrappers that packages put in PATH run only as
/// the package's own user.
fn find_scripts() -> Result<PathBuf, ServerError> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path)
        .chain([PathBuf::from(DEBIAN)])
        .find(|folder| {
            [RabbitMq::PROGRAM, "rabbitmq-env"]
                .iter()
                .all(|name| folder.join(name).is_file())
        })
        .ok_or_else(|| ServerError::NotInstalled {
            program: RabbitMq::PROGRAM,
            searched: format!("PATH or {DEBIAN}"),
            package: "rabbitmq-server",
        })
}

/// Whether a server at this address accepts a connection and answers the AMQP protocol header.
fn accepts_connections(address: &str) -> bool {
    let Ok(mut connection) = TcpStream::connect(address) else {
        return false;
    };
    let asked = connection
        .set_read_timeout(Some(RabbitMq::TIMEOUT))
        .and_then(|()| connection.write_all(b"AMQP\x00\x00\x09\x01"));
    asked.is_ok() && connection.read_exact(&mut [0; 1]).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stop_closes_ports_and_drop_removes_the_folder() {
        let folder = std::env::temp_dir().join(format!("unanimo-rabbitmq-server-{}", std::process::id()));
        let mut server = RabbitMqServer::start(&folder).unwrap();
        let addresses = [AMQP, ERLANG_DISTRIBUTION, NAME_SERVICE].map(|index| server.ports().address(index));
        let listens = |address: &String| TcpStream::connect(address).is_ok();
        assert!(addresses.iter().all(listens));
        let error = server.control(&["no_such_command"]).unwrap_err();
        assert!(error.to_string().contains("no_such_command"), "{error}");
        server.stop().unwrap();
        assert!(!addresses.iter().any(listens));
        server.set(&[("no_such_setting", "1")]);
        let error = server.restart().unwrap_err();
        assert!(error.to_string().contains("no_such_setting"), "{error}");
        let _claim = server.ports().clone_listener().unwrap();
        drop(server);
        assert!(!addresses.iter().any(listens) && !folder.exists());
    }
}
