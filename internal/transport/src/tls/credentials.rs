//! Loads the certificate of this process, and reloads it when its files change.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant, SystemTime};
use std::{fmt, thread};

use parking_lot::RwLock;
use rustls::pki_types::CertificateDer;
use unanimo_core::ClusterId;
use unanimo_core::access::{Principal, SerialNumber};
use unanimo_dial::explanation::explain_refusal;

use super::admission::{Admission, Admissions};
use super::config::TlsConfig;
use super::files::{CredentialsError, Files, Fingerprint};
use super::verifier::{RevocationList, Side};
use crate::certificate::RoleTable;

/// How often the files are read. A change takes effect once two consecutive reads agree, because the files
/// are not written atomically.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

const SECONDS_PER_DAY: u64 = 24 * 3600;
/// Interval of the renewal reminders in the log.
const REMINDER_INTERVAL: Duration = Duration::from_secs(SECONDS_PER_DAY);

/// The certificate, the key and the trusted authorities of this process, from a folder with `ca.crt`,
/// `tls.crt` and `tls.key`.
///
/// Changes of the files apply to new connections within seconds. An open connection continues until the
/// peer's certificate chain expires or the new authorities refuse it. If the changed files are unusable, an
/// error is logged, and the previous certificates stay in use. A certificate that is not valid yet takes
/// effect once it becomes valid. Clones share the state.
#[derive(Clone)]
pub struct Credentials {
    shared: Arc<CredentialsState>,
}

struct CredentialsState {
    folder: PathBuf,
    roles: Option<RoleTable>,
    revoked: RevocationList,
    /// Whether the list of revoked certificates has changed since the open connections were checked.
    unchecked: AtomicBool,
    current: RwLock<Arc<TlsConfig>>,
    admissions: Admissions,
    reloads: AtomicU64,
    failed_reloads: AtomicU64,
    refused_peers: AtomicU64,
}

/// Certificates from changed files that peers would refuse. A later check may accept them, after a clock is
/// corrected or a revocation is undone.
struct Successor {
    config: TlsConfig,
    /// Why peers would refuse them, as last logged.
    problem: String,
}

impl Credentials {
    /// Reads the folder, and watches it as long as a clone exists.
    ///
    /// # Errors
    ///
    /// [`CredentialsError`], which names the file and the remedy.
    pub fn open(folder: impl Into<PathBuf>) -> Result<Self, CredentialsError> {
        Self::new(folder.into(), None)
    }

    /// As [`open`](Self::open), for certificates of another authority, which name no role. `names` has the
    /// subject or the URI of each certificate, with its role. It must cover the nodes, this process, the
    /// callers of this process, and the participants that this process calls. The nodes' configuration files
    /// have the same table (`[[roles]]`).
    ///
    /// ```no_run
    /// # use unanimo_transport::{Credentials, CredentialsError};
    /// # fn example(cluster: unanimo_core::ClusterId) -> Result<Credentials, CredentialsError> {
    /// let names = [("CN=billing,O=Shop", "client/billing"), ("spiffe://shop.example/unanimo-1", "node/1")];
    /// Credentials::open_with_names("certificates/billing", cluster, names)
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`CredentialsError`].
    pub fn open_with_names<'a>(
        folder: impl Into<PathBuf>,
        cluster: ClusterId,
        names: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, CredentialsError> {
        Self::with_roles(folder, RoleTable::of_names(cluster, names)?)
    }

    /// As [`open`](Self::open), with a table for certificates whose URI names no role.
    ///
    /// # Errors
    ///
    /// [`CredentialsError`].
    pub fn with_roles(folder: impl Into<PathBuf>, roles: RoleTable) -> Result<Self, CredentialsError> {
        Self::new(folder.into(), Some(roles))
    }

    fn new(folder: PathBuf, roles: Option<RoleTable>) -> Result<Self, CredentialsError> {
        let files = Files::read(&folder)?;
        let revoked = RevocationList::default();
        let config = TlsConfig::new(&files, roles.as_ref(), &revoked)?;
        if let Err(error) = config.check_own() {
            let error = explain_refusal(&error);
            tracing::warn!(folder = %folder.display(), %error, "peers may refuse the certificate of this process");
        }
        let shared = Arc::new(CredentialsState {
            folder,
            roles,
            revoked,
            unchecked: AtomicBool::new(false),
            current: RwLock::new(Arc::new(config)),
            admissions: Admissions::default(),
            reloads: AtomicU64::new(0),
            failed_reloads: AtomicU64::new(0),
            refused_peers: AtomicU64::new(0),
        });
        let (watched, loaded) = (Arc::downgrade(&shared), files.fingerprint());
        thread::Builder::new()
            .name("certificates".to_owned())
            .spawn(move || watch(&watched, loaded))
            .map_err(CredentialsError::Thread)?;
        Ok(Self { shared })
    }

    /// The principal that the certificate of this process names.
    pub fn principal(&self) -> Principal {
        self.current().principal.clone()
    }

    /// The earliest expiry among the certificate of this process and the intermediate certificates that peers
    /// need to verify it.
    pub fn expires(&self) -> SystemTime {
        self.current().expires
    }

    /// When the certificate should be renewed: in the last third of its validity, at most 30 days before it
    /// expires.
    pub fn renewal_due(&self) -> SystemTime {
        self.current().renewal_due
    }

    /// Why peers with the same authorities refuse the certificate of this process, such as its validity
    /// period or a missing intermediate certificate. None if they accept it.
    pub fn refusal(&self) -> Option<String> {
        self.current().check_own().err().as_ref().map(explain_refusal)
    }

    /// Replaces the list of revoked certificates with these serial numbers. Open connections with a revoked
    /// certificate end within seconds.
    pub fn revoke(&self, serials: BTreeSet<SerialNumber>) {
        let revoked = serials.len();
        if self.shared.revoked.replace(serials) {
            // The file watcher thread rechecks the open connections, because verifying thousands of
            // signatures here would block the calling task.
            self.shared.unchecked.store(true, Ordering::Release);
            tracing::info!(revoked, "revocation list changed");
        }
    }

    /// The serial numbers that this process refuses.
    pub fn revoked(&self) -> BTreeSet<SerialNumber> {
        self.shared.revoked.get()
    }

    /// Number of successful reloads. While operators replace the authority, each step is complete once every
    /// process has counted a reload.
    pub fn reloads(&self) -> u64 {
        self.shared.reloads.load(Ordering::Acquire)
    }

    /// Reloads that failed because of the files.
    pub fn failed_reloads(&self) -> u64 {
        self.shared.failed_reloads.load(Ordering::Relaxed)
    }

    /// Accepted connections that ended before or in the handshake, or exceeded the connection limit after it.
    pub fn refused_peers(&self) -> u64 {
        self.shared.refused_peers.load(Ordering::Relaxed)
    }

    pub(crate) fn note_refused_peer(&self) {
        self.shared.refused_peers.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn current(&self) -> Arc<TlsConfig> {
        self.shared.current()
    }

    /// Admits a peer whose chain was verified with `used`, the settings of its handshake.
    pub(super) fn admit(
        &self,
        side: Side,
        chain: Vec<CertificateDer<'static>>,
        used: &Arc<TlsConfig>,
    ) -> Result<Arc<Admission>, rustls::Error> {
        let admission = self.shared.admissions.admit(side, chain);
        // A reload during the handshake may have rechecked the open connections before this one was added, so
        // it is rechecked here.
        let current = self.current();
        if !Arc::ptr_eq(&current, used) {
            current.check(side, admission.chain())?;
        }
        Ok(admission)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.shared.folder).finish()
    }
}

impl CredentialsState {
    fn current(&self) -> Arc<TlsConfig> {
        Arc::clone(&self.current.read())
    }

    /// Warns before and after the expiry, which operators otherwise notice only when new connections fail.
    /// Returns whether renewal is due.
    fn warn_of_expiry(&self) -> bool {
        let (current, now) = (self.current(), SystemTime::now());
        let is_due = current.renewal_due <= now;
        if current.expires <= now {
            tracing::warn!(folder = %self.folder.display(), "the certificate of this process has expired; renew it");
        } else if is_due {
            let left = current.expires.duration_since(now);
            let days = left.unwrap_or_default().as_secs() / SECONDS_PER_DAY;
            tracing::warn!(folder = %self.folder.display(), days, "the certificate of this process expires soon; renew it");
        }
        is_due
    }

    /// Applies changed files. If the check refuses the new certificates, returns them so that the caller can
    /// retry.
    fn reload(&self, files: Result<Files, CredentialsError>) -> Option<Successor> {
        match files.and_then(|files| TlsConfig::new(&files, self.roles.as_ref(), &self.revoked)) {
            Ok(config) => self.replace(config, None),
            Err(error) => {
                self.note_failed_reload(&error);
                None
            }
        }
    }

    /// Applies the certificates, or returns them if the check refuses them. A problem equal to `known` is not
    /// logged again.
    fn replace(&self, config: TlsConfig, known: Option<String>) -> Option<Successor> {
        if let Err(problem) = self.current().check_successor(&config) {
            if known.as_ref() != Some(&problem) {
                self.note_failed_reload(&CredentialsError::bad_certificate(&self.folder, &problem));
            }
            return Some(Successor { config, problem });
        }
        let config = Arc::new(config);
        *self.current.write() = Arc::clone(&config);
        let closed = self.admissions.recheck(&config);
        self.reloads.fetch_add(1, Ordering::Release);
        tracing::info!(folder = %self.folder.display(), principal = %config.principal, closed, "certificates reloaded");
        None
    }

    fn note_failed_reload(&self, error: &CredentialsError) {
        self.failed_reloads.fetch_add(1, Ordering::Relaxed);
        tracing::error!(folder = %self.folder.display(), %error, "certificates not reloaded; the previous certificates stay in use");
    }
}

/// Reloads the files after each change, and ends connections whose certificates are not valid, until the
/// credentials are dropped.
fn watch(shared: &Weak<CredentialsState>, loaded: Fingerprint) {
    // The fingerprints are None while the files cannot be read.
    let (mut tried, mut last) = (Some(loaded), Some(loaded));
    let mut successor: Option<Successor> = None;
    let mut warned: Option<Instant> = None;
    loop {
        if let Some(shared) = shared.upgrade()
            && warned.is_none_or(|warned| warned.elapsed() >= REMINDER_INTERVAL)
            && shared.warn_of_expiry()
        {
            warned = Some(Instant::now());
        }
        thread::sleep(POLL_INTERVAL);
        let Some(shared) = shared.upgrade() else { return };
        let expired = shared.admissions.purge(&shared.current());
        if expired > 0 {
            tracing::warn!(
                expired,
                "connections closed: peer certificates or their intermediates expired"
            );
        }
        if shared.unchecked.swap(false, Ordering::Acquire) {
            let closed = shared.admissions.recheck(&shared.current());
            tracing::info!(closed, "open connections checked against the revocation list");
        }
        let files = Files::read(&shared.folder);
        let found = files.as_ref().ok().map(Files::fingerprint);
        if found == last && found != tried {
            tried = found;
            successor = shared.reload(files);
        } else if found == tried {
            successor = successor.and_then(|next| shared.replace(next.config, Some(next.problem)));
        }
        last = found;
    }
}
