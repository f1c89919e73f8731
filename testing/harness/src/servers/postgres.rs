//! A private PostgreSQL server, from the programs of the system's packages.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::sys::signal::Signal;
use nix::unistd::{Uid, User};

use super::server::{Product, Server, run, system};
use super::template;
use crate::{ServerError, make_certificates};

/// Debian's installation folder, with a subfolder for each version.
const DEBIAN: &str = "/usr/lib/postgresql";

/// A server with an empty database cluster. It listens on the loopback interface and trusts every user of
/// this machine.
pub type PostgresServer = Server<Postgres>;

/// PostgreSQL, with the folder of its programs and the user that runs them.
#[derive(Debug)]
pub struct Postgres {
    programs: PathBuf,
    /// `None` if the server runs as the same user as this process.
    user: Option<User>,
}

impl Product for Postgres {
    const PROGRAM: &'static str = "postgres";
    // After SIGTERM the server would wait for all sessions to end.
    const STOP: Signal = Signal::SIGINT;
    // SIGQUIT skips the checkpoint but frees the shared memory, which SIGKILL would leak.
    const END: Signal = Signal::SIGQUIT;

    fn launch(server: &mut PostgresServer) -> Result<(), ServerError> {
        let mut command = server.command(Self::PROGRAM);
        command.arg("-D").arg(server.data());
        command.args(["-c", "listen_addresses=127.0.0.1"]);
        command.args(["-c", &format!("port={}", server.port())]);
        command.args(["-c", "unix_socket_directories="]);
        for (name, value) in server.settings() {
            command.args(["-c", &format!("{name}={value}")]);
        }
        server.spawn(command, PostgresServer::is_ready)
    }

    fn clean_up(server: &PostgresServer) -> Result<(), ServerError> {
        // Only a killed server leaves this file.
        if !server.data().join("postmaster.pid").exists() {
            return Ok(());
        }
        // Like a normal start, `--check` (PostgreSQL 15 and later) frees the previous server's shared memory.
        // It skips recovery.
        let mut check = server.command(Self::PROGRAM);
        run(Self::PROGRAM, check.args(["--check", "-D"]).arg(server.data()))
    }
}

impl PostgresServer {
    /// Creates a database cluster in this folder, which must not exist, and starts it. Blocks for a second or
    /// two. Under `./test` the cluster is a copy of a template, so all servers have the same system
    /// identifier.
    ///
    /// The server never runs as root. If this process runs as root, the call grants other users search
    /// permission on the parent folder and on enclosing temporary folders.
    pub fn start(folder: &Path, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        let mut server = Self::create(folder, settings)?;
        let mut create = server.command("initdb");
        // No fsync, because the new cluster need not survive a power loss.
        create.args([
            "--username=postgres",
            "--auth=trust",
            "--encoding=UTF8",
            "--locale=C",
            "--no-sync",
        ]);
        let program = server.product.programs.join(Postgres::PROGRAM);
        template::create_or_copy(&program, &server.data(), || server.initialise("initdb", create))?;
        server.restart()?;
        Ok(server)
    }

    /// Copies this server, and starts the copy as its asynchronous standby, with the same settings. `select
    /// pg_promote()` makes it a primary.
    pub fn start_standby(&self, folder: &Path) -> Result<Self, ServerError> {
        let settings = self.settings().iter();
        let settings: Vec<_> = settings.map(|(name, value)| (&**name, &**value)).collect();
        let mut standby = Self::create(folder, &settings)?;
        let mut copy = standby.command("pg_basebackup");
        copy.args([
            "--write-recovery-conf",
            "--checkpoint=fast",
            "--no-sync",
            "--dbname",
        ]);
        copy.arg(self.url("postgres"));
        standby.initialise("pg_basebackup", copy)?;
        standby.restart()?;
        Ok(standby)
    }

    /// A server without data.
    fn create(folder: &Path, settings: &[(&str, &str)]) -> Result<Self, ServerError> {
        let product = Postgres {
            programs: find_programs()?,
            user: unprivileged_user()?,
        };
        let mut server = Self::in_new_folder(folder, product)?;
        server.set(settings);
        let mode = fs::Permissions::from_mode(0o700);
        system("set the folder's mode", fs::set_permissions(folder, mode))?;
        if let Some(user) = &server.product.user {
            let owned = chown(folder, Some(user.uid.as_raw()), Some(user.gid.as_raw()));
            system("change the folder's owner", owned)?;
            system("let the server's user reach the folder", grant_search(folder))?;
        }
        Ok(server)
    }

    /// Runs a program that creates the server's data.
    fn initialise(&self, program: &'static str, mut command: Command) -> Result<(), ServerError> {
        run(program, command.arg("--pgdata").arg(self.data()))
    }

    /// The connection string for a database, as the superuser.
    pub fn url(&self, database: &str) -> String {
        format!("postgres://postgres@{}/{database}", self.address())
    }

    /// Makes [certificates](make_certificates) in the server's folder, and makes the server's user the owner
    /// of `server.key`.
    pub fn make_certificates(&self) -> Result<(), ServerError> {
        make_certificates(self.folder())?;
        for name in ["server.crt", "server.key"] {
            let file = self.folder().join(name);
            if let Some(user) = &self.product.user {
                let owned = chown(&file, Some(user.uid.as_raw()), Some(user.gid.as_raw()));
                system("change a certificate's owner", owned)?;
            }
            let mode = fs::Permissions::from_mode(0o600);
            system("set a certificate's mode", fs::set_permissions(&file, mode))?;
        }
        Ok(())
    }

    /// A program of the server's package, running as the server's user.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.product.programs.join(program));
        command.current_dir("/");
        if let Some(user) = &self.product.user {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        }
        command
    }

    fn data(&self) -> PathBuf {
        self.folder().join("data")
    }

    fn is_ready(&self) -> bool {
        let status = fs::read_to_string(self.data().join("postmaster.pid")).unwrap_or_default();
        let process = self.process().map(|process| process.to_string());
        // The first line of `postmaster.pid` is the process id, the eighth is the state.
        let mut lines = status.lines();
        lines.next() == process.as_deref() && lines.nth(6).is_some_and(|state| state.trim() == "ready")
    }
}

/// The folder with the server's programs: the first in PATH, or Debian's with the highest version.
fn find_programs() -> Result<PathBuf, ServerError> {
    let is_complete = |folder: &PathBuf| {
        ["initdb", "pg_basebackup", "postgres"]
            .iter()
            .all(|name| folder.join(name).is_file())
    };
    let path = std::env::var_os("PATH").unwrap_or_default();
    let version = |folder: &PathBuf| folder.parent()?.file_name()?.to_str()?.parse::<u32>().ok();
    let versions = fs::read_dir(DEBIAN).into_iter().flatten().flatten();
    let versions = versions.map(|version| version.path().join("bin"));
    std::env::split_paths(&path)
        .find(is_complete)
        .or_else(|| versions.filter(is_complete).max_by_key(version))
        .ok_or_else(|| ServerError::NotInstalled {
            program: Postgres::PROGRAM,
            searched: format!("PATH or {DEBIAN}"),
            package: "postgresql",
        })
}

/// The user for the server, if this process runs as root.
fn unprivileged_user() -> Result<Option<User>, ServerError> {
    if !Uid::effective().is_root() {
        return Ok(None);
    }
    let mut users = ["postgres", "nobody"].into_iter();
    let user = users.find_map(|name| User::from_name(name).ok().flatten());
    user.map(Some).ok_or(ServerError::NoUser)
}

/// Grants other users search permission on the parent of `folder` and on its ancestors inside the temporary
/// directory, which otherwise only their owner may enter. Changes only folders that root owns. Other
/// ancestors, such as `/root`, stay closed.
fn grant_search(folder: &Path) -> io::Result<()> {
    let temporary = std::env::temp_dir();
    let mut above = folder.ancestors().skip(1);
    let parent = above.next();
    let others = above.take_while(|folder| folder.starts_with(&temporary) && **folder != temporary);
    for folder in parent.into_iter().chain(others) {
        let metadata = fs::metadata(folder)?;
        let mode = metadata.permissions().mode();
        if metadata.uid() == 0 && mode & 0o011 != 0o011 {
            fs::set_permissions(folder, fs::Permissions::from_mode(mode | 0o011))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::processes::tree::{children_of, is_running};

    #[test]
    fn dropping_a_killed_server_frees_its_shared_memory() {
        let temporary = tempfile::tempdir().unwrap();
        let mut server = PostgresServer::start(&temporary.path().join("server"), &[]).unwrap();
        let maps = fs::read_to_string(format!("/proc/{}/maps", server.process().unwrap())).unwrap();
        let mut words = maps.split_whitespace();
        let segment = Path::new(
            words
                .find(|word| word.starts_with("/dev/shm/PostgreSQL."))
                .unwrap(),
        );
        server.kill().unwrap();
        assert!(segment.exists());
        drop(server);
        assert!(!segment.exists());
    }

    #[test]
    fn a_killed_server_restarts_and_drop_removes_its_folder() {
        // A temporary folder is accessible only to its owner, who may be root.
        let temporary = tempfile::tempdir().unwrap();
        fs::create_dir(temporary.path().join("run")).unwrap();
        let folder = temporary.path().join("run/server");
        let mut server = PostgresServer::start(&folder, &[("max_prepared_transactions", "3")]).unwrap();
        let first = server.process().unwrap();
        let children = children_of(first).unwrap();
        assert!(!children.is_empty());
        server.kill().unwrap();
        assert!(!is_running(first) && !children.iter().any(|child| is_running(*child)));
        server.restart().unwrap();
        server.stop().unwrap();
        assert_eq!(server.process(), None);
        let log = fs::read_to_string(server.log()).unwrap();
        assert!(log.trim_end().ends_with("database system is shut down"), "{log}");
        server.restart().unwrap();
        let error = PostgresServer::start(&folder, &[]).unwrap_err();
        assert!(matches!(error, ServerError::System { .. }), "{error}");
        server.set(&[("max_prepared_transactions", "many")]);
        let error = server.restart().unwrap_err();
        assert!(error.to_string().contains("max_prepared_transactions"), "{error}");
        drop(server);
        assert!(!folder.exists());
    }
}
