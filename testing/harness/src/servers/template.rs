//! Templates of a database server's initial data. Copying one takes a tenth of the time that `initdb` takes,
//! and the tests start about two hundred servers.
//!
//! Templates are used only if `UNANIMO_SERVER_TEMPLATES` is set, and its folder must exist. `./test` creates
//! that folder, and deletes it.

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::server::{run, system};
use crate::ServerError;

/// Fills the folder `data`, which must not exist, with the initial data of the server `program`. Calls
/// `create` unless there is a template. The result of `create` must not depend on the server's settings.
pub(super) fn create_or_copy(
    program: &Path,
    data: &Path,
    create: impl FnOnce() -> Result<(), ServerError>,
) -> Result<(), ServerError> {
    match std::env::var_os("UNANIMO_SERVER_TEMPLATES").filter(|folder| !folder.is_empty()) {
        Some(templates) => Template::of(program, templates.as_ref()).create_or_copy(data, create),
        None => create(),
    }
}

/// The path of a template, which may not exist yet.
struct Template(PathBuf);

impl Template {
    /// Each installation has its own template, because the format of the data depends on the server's
    /// version.
    fn of(program: &Path, templates: &Path) -> Self {
        let mut hasher = DefaultHasher::new();
        program.hash(&mut hasher);
        Self(templates.join(format!("{:016x}", hasher.finish())))
    }

    fn create_or_copy(
        &self,
        data: &Path,
        create: impl FnOnce() -> Result<(), ServerError>,
    ) -> Result<(), ServerError> {
        // Another test program may be creating the same template.
        let action = format!("lock the template {}", self.0.display());
        let lock = system(&action, File::create(self.0.with_extension("lock")))?;
        system(action, lock.lock())?;
        if self.0.exists() {
            drop(lock);
            return copy(&self.0, data);
        }
        create()?;
        // The rename keeps an interrupted copy from becoming a template.
        let partial = self.0.with_extension("partial");
        if partial.exists() {
            system("delete a partial template", fs::remove_dir_all(&partial))?;
        }
        copy(data, &partial)?;
        system("rename the template", fs::rename(partial, &self.0))
    }
}

/// Copies a folder with its owners and modes.
fn copy(from: &Path, to: &Path) -> Result<(), ServerError> {
    run("cp", Command::new("cp").arg("-a").args([from, to]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_program_creates_its_data_once() {
        let folder = tempfile::tempdir().unwrap();
        // Returns the name of the server that has created the data, and then changes the data as a running
        // server would.
        let start = |program: &str, server: &str| {
            let data = folder.path().join(server);
            let create = || {
                fs::create_dir(&data).unwrap();
                system("write", fs::write(data.join("creator"), server))
            };
            let template = Template::of(program.as_ref(), folder.path());
            template.create_or_copy(&data, create).unwrap();
            let creator = fs::read_to_string(data.join("creator")).unwrap();
            fs::write(data.join("creator"), "changed").unwrap();
            creator
        };
        // An interrupted process has left a partial template.
        let Template(template) = Template::of("15/postgres".as_ref(), folder.path());
        fs::create_dir(template.with_extension("partial")).unwrap();

        assert_eq!(start("15/postgres", "a"), "a");
        assert_eq!(start("15/postgres", "b"), "a");
        assert_eq!(start("18/postgres", "c"), "c");
        assert_eq!(start("15/postgres", "d"), "a");
    }
}
