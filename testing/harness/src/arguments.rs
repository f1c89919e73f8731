//! The command lines of coordinators and participants, for programs that run their own executable as child
//! processes.

use std::path::Path;

/// The arguments of a coordinator node with this configuration file.
pub fn coordinator_arguments(config: &Path) -> Vec<String> {
    ["coordinator", "--config", &config.display().to_string()]
        .map(str::to_owned)
        .to_vec()
}

/// The arguments of a participant. `subcommand` is the program's name for the participant, such as `bank`.
pub fn participant_arguments(
    subcommand: &str,
    name: &str,
    listen: &str,
    coordinators: &[String],
    data: &Path,
) -> Vec<String> {
    [
        subcommand,
        "--name",
        name,
        "--listen",
        listen,
        "--coordinators",
        &coordinators.join(","),
        "--data",
        &data.display().to_string(),
    ]
    .map(str::to_owned)
    .to_vec()
}
