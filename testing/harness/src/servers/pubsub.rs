//! A private server with the interface of Google Pub/Sub: Google's fake `pstest`, in the Go program of this
//! crate's folder `pstest`.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::server::{Product, Server, find_program, run, system};
use crate::ServerError;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/pstest");

/// The release that Go fetches if it is older than `go.mod` demands. Go can do that since 1.21.
const TOOLCHAIN: &str = "go1.27.3";

/// A server with the interface of Pub/Sub. It listens on the loopback interface, and accepts every client and
/// project. Its topics are in memory only. It has no settings.
pub type PubSubServer = Server<Pstest>;

/// The product pstest. Holds the path of the server's executable.
#[derive(Debug)]
pub struct Pstest(PathBuf);

impl Product for Pstest {
    const PROGRAM: &'static str = "pstest";

    fn launch(server: &mut PubSubServer) -> Result<(), ServerError> {
        let mut command = Command::new(&server.product.0);
        command.arg(server.address());
        server.spawn(command, |server| server.listens(0))
    }
}

impl PubSubServer {
    /// Creates a server in this folder, which must not exist, and starts it. The first call builds the
    /// program in `programs`, such as a test's `CARGO_TARGET_TMPDIR`, and later calls reuse it.
    pub fn start(folder: &Path, programs: &Path) -> Result<Self, ServerError> {
        let mut server = Self::in_new_folder(folder, Pstest(build(programs)?))?;
        server.restart()?;
        Ok(server)
    }
}

/// Builds the program, unless it is up to date.
fn build(programs: &Path) -> Result<PathBuf, ServerError> {
    let go = find_program("go", "golang-go", Path::is_file)?;
    let run_go = |toolchain: &str, arguments: &[&str]| {
        run(
            "go",
            Command::new(&go)
                .args(arguments)
                .current_dir(SOURCE)
                .env("GOTOOLCHAIN", toolchain),
        )
    };
    // Another test program may be building it.
    let lock = fs::create_dir_all(programs).and_then(|()| File::create(programs.join("pstest.lock")));
    let lock = system("create the lock file of pstest", lock)?;
    system("lock pstest", lock.lock())?;
    let program = system("find the folder for pstest", programs.canonicalize())?.join(Pstest::PROGRAM);
    let toolchain = run_go("local", &["list", "-m"]).map_or(TOOLCHAIN, |()| "local");
    run_go(
        toolchain,
        &["build", "-buildvcs=false", "-o", &program.to_string_lossy(), "."],
    )?;
    Ok(program)
}
