//! Determines the commit of the source code, for `unanimo --version` and wherever else the version is shown.
//!
//! Sources, in order of precedence: the variable `UNANIMO_COMMIT`, for builds without a repository; cargo's
//! record in a packaged crate; git. Without any of them the version has no commit.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Length of an abbreviated hash.
const LENGTH: usize = 12;

fn main() {
    println!("cargo:rerun-if-env-changed=UNANIMO_COMMIT");
    println!("cargo:rerun-if-changed=build.rs");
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
    for path in watched_paths() {
        println!("cargo:rerun-if-changed={}", path.display());
    }
    Some(commit)
}

/// The files whose change triggers another lookup of the commit.
///
/// A release build always reports the checked-out commit, at the cost of recompiling this crate and its
/// dependents after each commit. Other builds look up the commit only when source code has changed, which
/// causes that recompilation anyway.
fn watched_paths() -> Vec<PathBuf> {
    let release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    let paths = if release {
        // Asks git for the paths, because in a worktree these files are not in `.git`. The reflog gets a line
        // for each commit and each checkout.
        let git_paths = ["HEAD", "logs/HEAD"].map(|name| git(&["rev-parse", "--git-path", name]));
        git_paths.into_iter().flatten().map(PathBuf::from).collect()
    } else {
        [
            "src",
            "../core/src",
            "../internal/journal/src",
            "../proto/src",
            "../internal/table/src",
            "../internal/trace/src",
            "../internal/transport/src",
        ]
        .map(PathBuf::from)
        .to_vec()
    };
    // cargo treats a missing path as always changed.
    paths.into_iter().filter(|path| Path::exists(path)).collect()
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
