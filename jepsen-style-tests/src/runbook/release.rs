//! One version of `unanimo` and `bank-transfer`, from a folder.

use std::path::{Path, PathBuf};

use super::operator::run;

/// The programs of one version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Release {
    folder: PathBuf,
}

impl Release {
    /// The programs in this folder.
    pub(super) fn open(folder: &Path) -> Result<Self, String> {
        let folder = folder
            .canonicalize()
            .map_err(|error| format!("cannot open {}: {error}", folder.display()))?;
        let release = Self { folder };
        for program in [release.unanimo(), release.bank()] {
            if !program.is_file() {
                let problem =
                    "is missing: specify a folder with one version's executables, built by .ci/release";
                return Err(format!("{} {problem}", program.display()));
            }
        }
        Ok(release)
    }

    pub(super) fn unanimo(&self) -> PathBuf {
        self.folder.join("unanimo")
    }

    pub(super) fn bank(&self) -> PathBuf {
        self.folder.join("bank-transfer")
    }

    /// The version and the commit, as `unanimo upgrade status` shows them.
    pub(super) async fn version(&self) -> Result<String, String> {
        let output = run(&self.unanimo(), &["--version"])
            .await?
            .check(0, &["unanimo "])?;
        Ok(output.replacen("unanimo ", "version ", 1).trim().to_owned())
    }
}
