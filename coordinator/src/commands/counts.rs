//! Formats counts for human-readable output, with the correct singular or plural.

/// A count with its noun, such as `1 entry` or `2 entries`.
pub(super) fn format_count(count: u64, one: &str, many: &str) -> String {
    let noun = if count == 1 { one } else { many };
    format!("{count} {noun}")
}

/// How many of all nodes or voters answer, such as `2 of 3 nodes answer`.
pub(super) fn answering(answering: usize, all: usize, noun: &str) -> String {
    let plural = if all == 1 { "" } else { "s" };
    let verb = if answering == 1 { "answers" } else { "answer" };
    format!("{answering} of {all} {noun}{plural} {verb}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_is_singular() {
        for (count, text) in [(0, "0 entries"), (1, "1 entry"), (2, "2 entries")] {
            assert_eq!(format_count(count, "entry", "entries"), text);
        }
        for (answers, all, text) in [
            (0, 3, "0 of 3 nodes answer"),
            (1, 1, "1 of 1 node answers"),
            (1, 3, "1 of 3 nodes answers"),
            (3, 3, "3 of 3 nodes answer"),
        ] {
            assert_eq!(answering(answers, all, "node"), text);
        }
    }
}
