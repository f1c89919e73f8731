//! Follows `docs/tutorial.md` as its reader does, in an empty folder outside the checkout: saves each file,
//! runs each command in one shell, and compares each output that the page shows. PostgreSQL is real, and the
//! page's own commands start it.
//!
//! These things differ from the page:
//!
//! - The two ports are free ones. So `unanimo dev` gets `--listen`, and the programs get the variables
//!   `UNANIMO_COORDINATORS` and `POSTGRES`.
//! - `cargo install` installs into the temporary folder.
//! - If the test runs as root, PostgreSQL's programs run as the user `postgres`.
//!
//! `.ci/long tutorial` sets `UNANIMO_TUTORIAL_URL` to a git URL. That replaces `URL`, and the real cargo
//! builds everything from nothing. Otherwise nothing is compiled during the test: `cargo` is a script that
//! knows only the page's three cargo commands, and answers them with this package's programs. Those are
//! `unanimo` and the page's Rust files, built with the workspace's libraries, and with `#[tokio::main]` for
//! `#[tokio::test]`. So only the first way tests the page's `Cargo.toml`.

mod page;
mod shell;

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, io};

use page::{Step, TUTORIAL, steps};
use shell::Shell;
use unanimo_harness::{PATIENCE, PortBlock};

const POSTGRES_URL: &str = "postgres://demo@127.0.0.1:5441";
const POSTGRES_PROGRAMS: &str = "$(pg_config --bindir)/";

/// How long a real build may take.
const BUILD_PATIENCE: Duration = Duration::from_secs(3600);

#[test]
fn every_step_does_what_the_page_shows() -> Result<(), unanimo::BoxError> {
    let url = env::var("UNANIMO_TUTORIAL_URL").ok();
    let (temporary, ports) = (tempfile::tempdir()?, PortBlock::claim()?);
    let (root, folder) = (temporary.path(), temporary.path().join("empty"));
    fs::create_dir(&folder)?;
    let mut postgres_programs = POSTGRES_PROGRAMS.to_owned();
    if nix::unistd::Uid::effective().is_root() {
        fs::set_permissions(root, Permissions::from_mode(0o711))?;
        let user = nix::unistd::User::from_name("postgres")?.ok_or("there is no user postgres")?;
        std::os::unix::fs::chown(&folder, Some(user.uid.as_raw()), None)?;
        postgres_programs.insert_str(0, "setpriv --reuid postgres --regid postgres --clear-groups ");
    }
    let (node, postgres_port) = (ports.address(0), ports.port(1).to_string());
    let source = url.as_deref().unwrap_or("URL");
    let mut page = TUTORIAL.to_owned();
    for (from, to) in [
        ("127.0.0.1:7101", node.clone()),
        (
            "unanimo dev --data",
            format!("unanimo dev --listen {node} --data"),
        ),
        ("-p 5441", format!("-p {postgres_port}")),
        (POSTGRES_URL, POSTGRES_URL.replace("5441", &postgres_port)),
        (POSTGRES_PROGRAMS, postgres_programs.clone()),
        ("--git URL", format!("--git {source}")),
        ("git = \"URL\"", format!("git = \"{source}\"")),
    ] {
        assert!(page.contains(from), "the page does not have {from}");
        page = page.replace(from, &to);
    }

    let mut bash = Command::new("bash");
    for (name, _) in env::vars() {
        if name.starts_with("PG") || name.starts_with("UNANIMO_") || name == "CARGO_TARGET_DIR" {
            bash.env_remove(name);
        }
    }
    bash.current_dir(&folder)
        .env("PATH", format!("{}/bin:{}", root.display(), env::var("PATH")?))
        .env("CARGO_INSTALL_ROOT", root)
        .env("UNANIMO_COORDINATORS", &node)
        .env("POSTGRES", POSTGRES_URL.replace("5441", &postgres_port));
    let patience = match url {
        Some(_) => BUILD_PATIENCE,
        None => write_prebuilt_cargo(&root.join("bin")).map(|()| PATIENCE)?,
    };
    let stop_postgres = format!("{postgres_programs}pg_ctl -D postgres -m immediate stop");
    let mut shell = Shell::start(bash, root, &stop_postgres, patience);

    let begun = Instant::now();
    for step in steps(&page) {
        match step {
            Step::Save { path, text } => {
                let file = folder.join(path);
                fs::create_dir_all(file.parent().ok_or("a file has a folder")?)?;
                fs::write(file, text)?;
            }
            Step::Run { commands, shown } => {
                shell.run(commands, |output| {
                    shown.is_none_or(|shown| is_shown(output, shown))
                });
                print!("done at {} s:\n{commands}", begun.elapsed().as_secs());
            }
        }
    }
    Ok(())
}

#[test]
fn the_first_transfer_takes_five_commands() {
    let mut count = 0;
    for step in steps(TUTORIAL) {
        if let Step::Run { commands, shown } = step {
            count += commands.replace("&&", "\n").replace(';', "\n").lines().count();
            if shown.is_some_and(|shown| shown.starts_with("Ann has")) {
                break;
            }
        }
    }
    assert_eq!(count, 5);
}

/// Writes a `cargo` that compiles nothing, and fails for any command but the page's.
fn write_prebuilt_cargo(folder: &Path) -> io::Result<()> {
    let script = format!(
        r#"case "$*" in
        "install --locked --debug --git URL unanimo-coordinator") ln -s {:?} {folder:?}/unanimo;;
        run) exec {:?};;
        test) exec {:?};;
        *) echo "the test does not know: cargo $*" >&2; exit 1;;
        esac"#,
        env!("CARGO_BIN_EXE_tutorial-unanimo"),
        env!("CARGO_BIN_EXE_tutorial-main"),
        env!("CARGO_BIN_EXE_tutorial-test"),
    );
    fs::create_dir(folder)?;
    fs::write(folder.join("cargo"), format!("#!/bin/sh\n{script}\n"))?;
    fs::set_permissions(folder.join("cargo"), Permissions::from_mode(0o755))
}

/// On the page, `…` stands for any text, and a line that begins with a space continues the previous one.
fn is_shown(output: &str, shown: &str) -> bool {
    fn matches(output: &str, pattern: &str) -> bool {
        let Some((start, pattern)) = pattern.split_once('…') else {
            return output == pattern;
        };
        output.strip_prefix(start).is_some_and(|rest| {
            (0..=rest.len()).any(|skipped| rest.get(skipped..).is_some_and(|rest| matches(rest, pattern)))
        })
    }
    matches(output.trim(), shown.replace("\n ", "").trim())
}
