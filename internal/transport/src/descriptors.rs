//! The limit of file descriptors, which bounds the connections of a process.

use std::io;

use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// Raises the process's limit of file descriptors to the hard limit (`ulimit -Hn`), and returns the new
/// limit. The usual soft limit of 1,024 is too low for a server with many connections.
///
/// # Errors
///
/// The system refuses; the limit is unchanged.
pub fn raise_descriptor_limit() -> io::Result<usize> {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
    if soft < hard {
        setrlimit(Resource::RLIMIT_NOFILE, hard, hard)?;
    }
    Ok(usize::try_from(hard).unwrap_or(usize::MAX))
}

/// The process's limit of file descriptors.
pub fn descriptor_limit() -> usize {
    // Fails only for an unknown resource.
    getrlimit(Resource::RLIMIT_NOFILE).map_or(1024, |(soft, _)| usize::try_from(soft).unwrap_or(usize::MAX))
}
