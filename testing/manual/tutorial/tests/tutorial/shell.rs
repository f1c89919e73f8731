//! The reader's shell: one `bash` for all commands, so that they share its background jobs.

use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Exits at the first command that fails. Its jobs end with it, also if the test's process is killed.
pub(crate) struct Shell {
    bash: Child,
    /// Holds the outputs. All commands share one file for standard error.
    folder: PathBuf,
    patience: Duration,
}

impl Shell {
    /// `clean_up` runs at the exit, for processes that are not jobs.
    pub(crate) fn start(mut bash: Command, folder: &Path, clean_up: &str, patience: Duration) -> Self {
        let errors = File::create(folder.join("stderr")).expect("a new file");
        bash.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(errors);
        let mut shell = Self {
            bash: bash.process_group(0).spawn().expect("bash starts"),
            folder: folder.to_owned(),
            patience,
        };
        shell.send(&format!(
            "clean_up() {{ set +e; trap '' TERM; kill -9 $(jobs -p); wait; {clean_up}; }}; trap clean_up EXIT; set -e"
        ));
        shell
    }

    /// Runs commands, and checks their standard output. If the last one is a background job, this waits for
    /// the expected output as long as that job runs.
    pub(crate) fn run(&mut self, commands: &str, is_expected: impl Fn(&str) -> bool) {
        let (output, last_job) = (self.folder.join("stdout"), self.folder.join("job"));
        // Earlier jobs keep writing to the removed file.
        let _ = (fs::remove_file(&output), fs::remove_file(&last_job));
        self.send(&format!(
            "{{\n{commands}}} </dev/null >{output:?}; echo ${{!:-}} >{last_job:?}"
        ));
        let read = |file: &Path| fs::read_to_string(file).unwrap_or_default();
        let begun = Instant::now();
        let problem = loop {
            if self.bash.try_wait().expect("a child").is_some() {
                break "a command has failed";
            }
            if let Some(job) = read(&last_job).strip_suffix('\n') {
                let may_print = commands.ends_with("&\n") && Path::new("/proc").join(job).exists();
                match is_expected(&read(&output)) {
                    true => return,
                    false if !may_print => break "the page shows another output",
                    false => {}
                }
            }
            if begun.elapsed() > self.patience {
                break "timed out waiting for the end of the commands, and the output that the page shows";
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        let (output, errors) = (read(&output), read(&self.folder.join("stderr")));
        panic!(
            "{problem}:\n{commands}\nstandard output:\n{output}\nstandard error of all commands:\n{errors}"
        );
    }

    fn send(&mut self, line: &str) {
        let input = self.bash.stdin.as_mut().expect("a pipe");
        writeln!(input, "{line}").expect("bash reads its commands");
    }
}

impl Drop for Shell {
    fn drop(&mut self) {
        // The signal goes to the shell's own process group, so that it also ends a command that hangs.
        if let Ok(None) = self.bash.try_wait() {
            let _ = killpg(Pid::from_raw(self.bash.id().cast_signed()), Signal::SIGTERM);
        }
        let _ = self.bash.wait();
    }
}
