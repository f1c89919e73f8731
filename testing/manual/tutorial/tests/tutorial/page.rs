//! Reads the tutorial as a list of steps. Every fenced block belongs to one, so none is left untested.

pub(crate) const TUTORIAL: &str = include_str!("../../../../../docs/tutorial.md");

/// What the reader does.
pub(crate) enum Step<'a> {
    /// A block after the words "Save this as `PATH`:".
    Save { path: &'a str, text: &'a str },
    /// An `sh` block. A `text` block right after it shows its standard output.
    Run {
        commands: &'a str,
        shown: Option<&'a str>,
    },
}

pub(crate) fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::new();
    let mut parts = page.split("```");
    while let (Some(prose), Some(block)) = (parts.next(), parts.next()) {
        let (language, text) = block.split_once('\n').expect("a block has lines");
        let path = prose.trim_end().strip_suffix("`:");
        let path = path.and_then(|prose| prose.rsplit_once("Save this as `"));
        match (language, path, steps.last_mut()) {
            (_, Some((_, path)), _) => steps.push(Step::Save { path, text }),
            ("sh", ..) => steps.push(Step::Run {
                commands: text,
                shown: None,
            }),
            (
                "text",
                _,
                Some(Step::Run {
                    shown: shown @ None, ..
                }),
            ) if prose.trim().is_empty() => {
                *shown = Some(text);
            }
            _ => panic!("this block of the tutorial is no file, command or output:\n{block}"),
        }
    }
    steps
}
