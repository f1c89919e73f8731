//! The free space that a node finds on its simulated disk.
//!
//! A node asks the C library's `statvfs` about its data folder, so this module replaces that function. The
//! folder of a node has the name of its host.
#![allow(unsafe_code)] // Replacing `statvfs` needs unsafe code.

use std::collections::BTreeMap;
use std::ffi::CStr;

use parking_lot::Mutex;

const BLOCK_BYTES: libc::c_ulong = 1 << 20;
const BLOCKS: libc::fsblkcnt_t = 1 << 20;

/// Whether the disk is nearly full, by folder.
static IS_LOW: Mutex<BTreeMap<String, bool>> = Mutex::new(BTreeMap::new());

/// Gives the disk of a host a size. A node polls the disks of its peers only if its own has one.
pub(crate) fn set_low(host: &str, is_low: bool) {
    IS_LOW.lock().insert(host.to_owned(), is_low);
}

/// Replaces the C library's function of this name. Fails for a folder without a size.
///
/// # Safety
///
/// As for the original: `path` must be a C string, and `found` must point to a writable `statvfs`.
#[unsafe(no_mangle)]
unsafe extern "C" fn statvfs(path: *const libc::c_char, found: *mut libc::statvfs) -> libc::c_int {
    // SAFETY: guaranteed by the caller.
    let path = unsafe { CStr::from_ptr(path) }.to_string_lossy();
    let Some(is_low) = IS_LOW.lock().get(&*path).copied() else {
        return -1;
    };
    // SAFETY: the pointer is guaranteed by the caller, and all fields are integers, for which zero is valid.
    let found = unsafe {
        found.write_bytes(0, 1);
        &mut *found
    };
    (found.f_frsize, found.f_blocks) = (BLOCK_BYTES, BLOCKS);
    found.f_bavail = if is_low { 1 } else { BLOCKS };
    0
}
