//! Closes open connections when the peer's certificate expires, or when changed settings refuse it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::Context;
use std::time::{Duration, SystemTime};

use futures::task::AtomicWaker;
use rustls::pki_types::CertificateDer;

use super::config::TlsConfig;
use super::verifier::Side;

/// The verified certificate chain of an open connection. The connection closes when the chain becomes invalid.
#[derive(Debug)]
pub(super) struct Admission {
    side: Side,
    chain: Vec<CertificateDer<'static>>,
    /// When the peer's certificate expires.
    expires: SystemTime,
    withdrawn: AtomicBool,
    reader: AtomicWaker,
}

impl Admission {
    /// Fails once the chain is invalid. Invalidation wakes the task that called this last.
    pub(super) fn check(&self, context: &Context<'_>) -> io::Result<()> {
        self.reader.register(context.waker());
        if self.withdrawn.load(Ordering::Acquire) {
            let withdrawn =
                "the peer's certificate has expired, was revoked, or was issued by an untrusted authority";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, withdrawn));
        }
        Ok(())
    }

    pub(super) fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }

    fn withdraw(&self) {
        self.withdrawn.store(true, Ordering::Release);
        self.reader.wake();
    }
}

/// The admissions of all open connections.
#[derive(Default)]
pub(super) struct Admissions {
    open: Mutex<Vec<Weak<Admission>>>,
}

impl Admissions {
    pub(super) fn admit(
        &self,
        side: Side,
        chain: Vec<CertificateDer<'static>>,
        expires: SystemTime,
    ) -> Arc<Admission> {
        let admission = Arc::new(Admission {
            side,
            chain,
            expires,
            withdrawn: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        });
        self.lock().push(Arc::downgrade(&admission));
        admission
    }

    /// Drops the entries of closed connections. Closes connections to peers whose certificate has expired, and returns their
    /// number.
    pub(super) fn purge(&self) -> usize {
        let now = SystemTime::now();
        let mut expired = 0;
        self.lock().retain(|admission| {
            let Some(admission) = admission.upgrade() else {
                return false;
            };
            // Waits one more second, because handshakes compare whole seconds and would still admit the peer if it reconnected.
            let is_valid = now < admission.expires + Duration::from_secs(1);
            if !is_valid {
                expired += 1;
                admission.withdraw();
            }
            is_valid
        });
        expired
    }

    /// Closes the connections to peers that the new settings do not admit, and returns their number.
    pub(super) fn recheck(&self, config: &TlsConfig) -> usize {
        let open = self.lock().iter().filter_map(Weak::upgrade).collect::<Vec<_>>();
        let refused = open
            .iter()
            .filter(|admission| config.check(admission.side, &admission.chain).is_err());
        refused.inspect(|admission| admission.withdraw()).count()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Admission>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
