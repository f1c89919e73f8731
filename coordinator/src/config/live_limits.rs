//! Reloads the limits of a running node. A thread polls the configuration file; while the file cannot be read
//! or is not valid, the earlier limits stay in force. SIGHUP makes the thread read the file and log the
//! result, even if the file has not changed.
//!
//! All other settings are read only at startup. If they change later, the node logs their names.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::thread;
use std::time::Duration;

use parking_lot::RwLock;
use serde_json::Value;
use unanimo_program::ReloadSignal;

use super::draft::read_text;
use super::{ConfigError, Draft, LimitsConfig};

/// How often the file is read. A change applies once two reads agree, because the file may be half-written.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The section that is reloaded.
const SECTION: &str = "limits.";

/// The limits in force. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct LiveLimits(Arc<RwLock<LimitsConfig>>);

/// The values of all settings, by their full names.
type Values = BTreeMap<String, Value>;

/// The text of the file, or why it cannot be read.
type Contents = Result<String, String>;

impl LiveLimits {
    pub(crate) fn new(limits: LimitsConfig) -> Self {
        Self(Arc::new(RwLock::new(limits)))
    }

    pub(crate) fn get(&self) -> LimitsConfig {
        *self.0.read()
    }

    /// Starts a thread that applies the limits of the configuration file whenever they change, as long as a
    /// clone of `self` exists.
    pub(crate) fn follow(&self, file: PathBuf, signal: ReloadSignal) -> Result<(), Box<dyn Error>> {
        let draft = Draft::load(&file)?;
        for value in draft.replaced() {
            tracing::info!(file = %file.display(), "environment variable {value}");
        }
        let in_force = values(&draft);
        let watcher = Watcher {
            limits: Arc::downgrade(&self.0),
            file,
            in_force,
        };
        thread::Builder::new()
            .name("configuration".to_owned())
            .spawn(move || watcher.watch(&signal))?;
        Ok(())
    }
}

/// Polls a configuration file for changes.
struct Watcher {
    limits: Weak<RwLock<LimitsConfig>>,
    file: PathBuf,
    in_force: Values,
}

impl Watcher {
    fn watch(mut self, signal: &ReloadSignal) {
        // `tried` has the contents that were last applied or refused, and `last` those of the previous read.
        let (mut tried, mut last): (Option<Contents>, Option<Contents>) = (None, None);
        loop {
            thread::sleep(POLL_INTERVAL);
            let Some(limits) = self.limits.upgrade() else {
                return;
            };
            // Taken before the read, so that the read sees what was written before the signal.
            let is_requested = signal.take();
            let found = read_text(&self.file).map_err(|error| error.to_string());
            if is_requested {
                tracing::info!(file = %self.file.display(), "reloading the configuration on SIGHUP");
            }
            if is_requested || (last.as_ref() == Some(&found) && tried.as_ref() != Some(&found)) {
                match &found {
                    Ok(text) => self.reload(text, &limits),
                    Err(error) => self.refuse(error),
                }
                tried = Some(found.clone());
            }
            last = Some(found);
        }
    }

    fn refuse(&self, error: &str) {
        let file = self.file.display();
        // Joins the lines of the error, so that it takes one log line.
        let error = error.replace("\n ", "");
        tracing::error!(%file, error, "configuration not reloaded; the earlier limits stay in force");
    }

    fn reload(&mut self, text: &str, limits: &RwLock<LimitsConfig>) {
        let file = self.file.display();
        let (found, config) = match read(text, &self.file) {
            Ok(read) => read,
            Err(error) => return self.refuse(&error.to_string()),
        };
        *limits.write() = config;
        let changed = changes(&self.in_force, &found);
        let (applied, pending): (Vec<_>, Vec<_>) =
            changed.into_iter().partition(|(key, _)| key.starts_with(SECTION));
        if !applied.is_empty() {
            tracing::info!(%file, settings = describe(&applied), "limits changed");
        }
        if !pending.is_empty() {
            tracing::warn!(%file, settings = describe(&pending), "settings changed; restart the node to apply them");
        }
        let limits = found.into_iter().filter(|(key, _)| key.starts_with(SECTION));
        self.in_force.extend(limits);
    }
}

/// Parses `text`. `file` is only named in errors and is not read again, because it may have changed since
/// `text` was read.
fn read(text: &str, file: &Path) -> Result<(Values, LimitsConfig), ConfigError> {
    let draft = Draft::of(text);
    Ok((values(&draft), draft.finish(file)?.limits))
}

fn values(draft: &Draft) -> Values {
    let settings = draft.settings.iter();
    settings
        .map(|setting| (setting.key.clone(), setting.value.clone()))
        .collect()
}

/// The settings that differ, with their new values. Null for removed ones, such as those of a peer.
fn changes(before: &Values, after: &Values) -> Vec<(String, Value)> {
    let gone = before.keys().filter(|key| !after.contains_key(*key));
    let gone = gone.map(|key| (key.clone(), Value::Null));
    let new = after
        .iter()
        .filter(|(key, value)| before.get(*key) != Some(*value));
    new.map(|(key, value)| (key.clone(), value.clone()))
        .chain(gone)
        .collect()
}

fn describe(settings: &[(String, Value)]) -> String {
    let settings = settings.iter().map(|(key, value)| match value {
        Value::Null => format!("{key} removed"),
        value => format!("{key} = {value}"),
    });
    settings.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A reload must not read the file again, because the file may be half-written by then.
    #[test]
    fn a_reload_does_not_reread_the_file() {
        let sample = include_str!("../../config/node1.toml");
        let text = sample.replace("members = 64", "members = 5");
        let limits = RwLock::new(LimitsConfig::default());
        let mut watcher = Watcher {
            limits: Weak::new(),
            file: "no/such/node.toml".into(),
            in_force: values(&Draft::of(sample)),
        };
        watcher.reload(&text, &limits);
        assert_eq!(limits.read().members, 5);
        watcher.reload("[limits]\nmembers = 0", &limits);
        assert_eq!(limits.read().members, 5);
    }

    #[test]
    fn changes_are_added_modified_and_removed_keys() {
        let values = |settings: &[(&str, u64)]| -> Values {
            let settings = settings.iter();
            settings
                .map(|(key, value)| ((*key).to_owned(), Value::from(*value)))
                .collect()
        };
        let before = values(&[("limits.members", 1), ("node", 1), ("peers[4].node", 4)]);
        let after = values(&[("limits.members", 2), ("node", 1), ("raft.keep_entries", 5)]);
        let changed = describe(&changes(&before, &after));
        assert_eq!(
            changed,
            "limits.members = 2, raft.keep_entries = 5, peers[4].node removed"
        );
        assert!(changes(&after, &after).is_empty());
    }
}
