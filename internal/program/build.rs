//! Determines the commit of the source code, for `unanimo --version` and wherever else the version is shown.
//!
//! Sources, in order of precedence: the variable `UNANIMO_COMMIT`, for builds without a repository; cargo's
//! record in a packaged crate; git. Without any of them the version has no commit.
//!
//! A release build always has the checked-out commit. A development build asks git again only when this
//! crate's source changes, so that a commit alone recompiles nothing. It may therefore name an older commit.

use std::path::Path;
use std::process::Command;

/// Length of an abbreviated hash.
const LENGTH: usize = 12;

fn main() {
    println!("cargo:rerun-if-env-changed=UNANIMO_COMMIT");
    println!("cargo:rerun-if-changed=src");
    let commit = commit_from_environment()
        .or_else(commit_from_package)
        .or_else(commit_from_git)
        .unwrap_or_default();
    let version = std::env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let full_version = match commit.as_str() {
        "" => version,
        commit => format!("{version} ({commit})"),
    };
    println!("cargo:rustc-env=UNANIMO_COMMIT={commit}");
    println!("cargo:rustc-env=UNANIMO_VERSION={full_version}");
}

/// Accepts only a hash, because it becomes a label of metrics and a part of output lines.
fn parse_hash(text: &str) -> Option<String> {
    let text = text.trim();
    let is_hash = text.len() >= 7 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_hash.then(|| text.chars().take(LENGTH).collect())
}

fn commit_from_environment() -> Option<String> {
    parse_hash(&std::env::var("UNANIMO_COMMIT").ok()?)
}

fn commit_from_package() -> Option<String> {
    let vcs_info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    let (_, after) = vcs_info.split_once("\"sha1\"")?;
    parse_hash(after.split('"').nth(1)?)
}

fn commit_from_git() -> Option<String> {
    // Checks that git tracks this crate, because a copy of the source may lie inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    let commit = parse_hash(&git(&["rev-parse", "HEAD"])?)?;
    if std::env::var("PROFILE").is_ok_and(|profile| profile == "release") {
        // The reflog gets a line for each commit and each checkout. In a worktree these files are not in
        // `.git`, so git is asked for their paths.
        let paths = ["HEAD", "logs/HEAD"].map(|name| git(&["rev-parse", "--git-path", name]));
        // cargo treats a missing path as always changed.
        for path in paths.iter().flatten().filter(|path| Path::new(path).exists()) {
            println!("cargo:rerun-if-changed={path}");
        }
    }
    Some(commit)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
