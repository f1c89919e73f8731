//! The columns and limits of an input file.

/// The required columns.
pub const HEADER: [&str; 4] = ["from", "to", "amount", "key"];

/// Maximum rows in a file: all are kept in memory, with their outcomes, until the audit.
pub const MAX_ROWS: usize = 1_000_000;

/// The longest key, in bytes.
pub(super) const MAX_KEY_BYTES: usize = 64;

/// The longest line, in bytes: many times what a transfer needs.
pub(super) const MAX_LINE_BYTES: usize = 64 * 1024;

/// Shortens a value for an error message: it may have thousands of characters.
pub(super) fn shortened(value: &[u8]) -> String {
    let text = String::from_utf8_lossy(&value[..value.len().min(300)]);
    let kept: String = text.chars().take(60).collect();
    if kept.len() < value.len() && kept.len() < text.len() {
        format!("{kept}…")
    } else {
        kept
    }
}
