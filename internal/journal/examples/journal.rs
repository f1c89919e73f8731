//! Prints the content of a journal's directory: `journal DIRECTORY`.
//!
//! Read-only; works on damaged journals and on those in use. Also prints where the valid records end, and
//! why. Exits with 1 if recovery would refuse the journal. If it reports damage in a journal in use, stop the
//! writer and run it again to confirm.

use std::path::PathBuf;
use std::process::ExitCode;

use unanimo_journal::{Ending, Inspection, RealDisk, inspect};

fn main() -> ExitCode {
    let Some(directory) = std::env::args_os().nth(1).map(PathBuf::from) else {
        eprintln!("usage: journal DIRECTORY");
        return ExitCode::from(2);
    };
    match RealDisk::open_read_only(&directory).and_then(|disk| inspect(&disk)) {
        Ok(inspection) => {
            println!("{inspection}");
            if opens(&inspection) {
                ExitCode::SUCCESS
            } else {
                ExitCode::FAILURE
            }
        }
        Err(error) => {
            eprintln!("{}: {error}", directory.display());
            ExitCode::from(2)
        }
    }
}

fn opens(inspection: &Inspection) -> bool {
    let sound = !matches!(inspection.ending, Ending::Damaged { .. } | Ending::Headless);
    sound && inspection.problems.is_empty()
}
