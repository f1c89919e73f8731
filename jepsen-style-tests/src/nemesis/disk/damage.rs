//! Damages one file, as a failing disk may: a flipped bit or a truncation.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DamageKind {
    /// One bit is flipped.
    Flip,
    /// The file is truncated.
    Truncate,
}

#[derive(Debug)]
pub(super) struct Damage {
    /// The file, relative to the data folder.
    pub(super) file: PathBuf,
    /// A description of the damage.
    pub(super) what: String,
}

impl Damage {
    /// Damages one random file: first chooses a subfolder uniformly, then a file in it. Top-level files are
    /// chosen rarely, because they store little more than a name. In preallocated files, the damage is within
    /// the written part.
    pub(super) fn inflict(folder: &Path, kind: DamageKind, random: &mut StdRng) -> io::Result<Self> {
        let mut files = by_folder(folder)?;
        if files.len() > 1 && !random.random_ratio(1, 20) {
            files.remove(folder);
        }
        let folders: Vec<&Vec<PathBuf>> = files.values().collect();
        let file = folders.choose(random).and_then(|files| files.choose(random));
        let Some(file) = file else {
            return Err(io::Error::other("no non-empty file to damage"));
        };
        let mut bytes = fs::read(file)?;
        let written = bytes
            .iter()
            .rposition(|byte| *byte != 0)
            .map_or(1, |last| last + 1);
        let offset = random.random_range(0..written);
        let what = match kind {
            DamageKind::Flip => {
                let bit = random.random_range(0..8);
                bytes[offset] ^= 1 << bit;
                fs::write(file, &bytes)?;
                format!("bit {bit} of byte {offset} flipped")
            }
            DamageKind::Truncate => {
                File::options().write(true).open(file)?.set_len(offset as u64)?;
                format!("cut from {} bytes to {offset}", bytes.len())
            }
        };
        let file = file.strip_prefix(folder).unwrap_or(file).to_owned();
        Ok(Self { file, what })
    }

    /// Whether a message names the file, or at least its folder.
    pub(super) fn is_named_in(&self, message: &str) -> bool {
        let name = self.file.file_name().and_then(|name| name.to_str());
        let folder = self.file.parent().and_then(|parent| parent.file_name()?.to_str());
        name.is_some_and(|name| message.contains(name))
            || folder.is_some_and(|folder| message.contains(&format!("/{folder}")))
    }
}

/// Non-empty files, by folder.
fn by_folder(folder: &Path) -> io::Result<BTreeMap<PathBuf, Vec<PathBuf>>> {
    let mut found: BTreeMap<PathBuf, Vec<PathBuf>> = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder)? {
            let (path, kind, name) = {
                let entry = entry?;
                (entry.path(), entry.file_type()?, entry.file_name())
            };
            let name = name.to_string_lossy();
            // Quarantined files are never read again.
            if name == "lost+found" || name.contains(".damaged-") {
                continue;
            }
            if kind.is_dir() {
                folders.push(path);
            } else if fs::metadata(&path)?.len() > 0 {
                found.entry(folder.clone()).or_default().push(path);
            }
        }
    }
    // Sorted, so that a seed always chooses the same file.
    found.values_mut().for_each(|files| files.sort());
    Ok(found)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::random::Seed;

    fn folder() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        for (name, bytes) in [
            ("formed", vec![1; 20]),
            ("table.lock", vec![]),
            ("log/1.segment", [vec![1; 100], vec![0; 1000]].concat()),
            ("table/db", vec![1; 50]),
            ("table/conf", vec![1; 50]),
            ("table.damaged-1/db", vec![1; 50]),
        ] {
            let path = folder.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, bytes).unwrap();
        }
        folder
    }

    #[test]
    fn a_flip_changes_one_written_bit() {
        let mut damaged = BTreeSet::new();
        for turn in 0..100 {
            let folder = folder();
            let random = &mut Seed(turn).stream("damage");
            let damage = Damage::inflict(folder.path(), DamageKind::Flip, random).unwrap();
            let bytes = fs::read(folder.path().join(&damage.file)).unwrap();
            let written = bytes.len().min(100);
            let flipped: u32 = bytes[..written].iter().map(|byte| (byte ^ 1).count_ones()).sum();
            assert_eq!(flipped, 1, "{damage:?}");
            assert!(bytes[written..].iter().all(|byte| *byte == 0), "{damage:?}");
            damaged.insert(damage.file.display().to_string());
        }
        let all = ["formed", "log/1.segment", "table/conf", "table/db"];
        assert_eq!(damaged, all.map(str::to_owned).into());
    }

    #[test]
    fn a_truncation_removes_written_bytes() {
        for turn in 0..100 {
            let folder = folder();
            let random = &mut Seed(turn).stream("damage");
            let damage = Damage::inflict(folder.path(), DamageKind::Truncate, random).unwrap();
            let length = fs::metadata(folder.path().join(&damage.file)).unwrap().len();
            assert!(length < 100, "{damage:?}");
        }
    }

    #[test]
    fn a_message_names_a_file_by_its_name_or_its_folder() {
        let damage = Damage {
            file: "table/db".into(),
            what: String::new(),
        };
        assert!(damage.is_named_in("the damaged files were moved to /data/c1/table.damaged-1"));
        assert!(damage.is_named_in("cannot read /x/db"));
        assert!(!damage.is_named_in("something is wrong"));
    }
}
