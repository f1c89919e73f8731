//! Closes open connections when the peer's certificate chain expires, or when changed settings refuse it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::task::Context;
use std::time::{Duration, SystemTime};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::CertificateDer;

use super::config::TlsConfig;
use super::verifier::Side;
use crate::certificate::Certificate;

/// The verified certificate chain of an open connection. The connection closes when the chain becomes
/// invalid.
#[derive(Debug)]
pub(super) struct Admission {
    side: Side,
    chain: Vec<CertificateDer<'static>>,
    withdrawn: AtomicBool,
    reader: AtomicWaker,
}

impl Admission {
    /// Fails once the chain is invalid. Invalidation wakes the task that most recently called this method.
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
    /// Each admission, with the time at which its chain is verified again.
    open: Mutex<Vec<(Weak<Admission>, SystemTime)>>,
}

impl Admissions {
    pub(super) fn admit(&self, side: Side, chain: Vec<CertificateDer<'static>>) -> Arc<Admission> {
        let admission = Arc::new(Admission {
            side,
            chain,
            withdrawn: AtomicBool::new(false),
            reader: AtomicWaker::new(),
        });
        // Past expiries count too, because a certificate may have expired since the handshake verified it.
        self.schedule(&admission, SystemTime::UNIX_EPOCH);
        admission
    }

    /// Schedules a verification of the chain for the first expiry of any of its certificates after the given
    /// time.
    fn schedule(&self, admission: &Arc<Admission>, after: SystemTime) {
        let next = admission
            .chain
            .iter()
            .filter_map(|certificate| Certificate::from_der(certificate).ok())
            // Waits one more second, because the verifier compares whole seconds.
            .map(|certificate| certificate.expires() + Duration::from_secs(1))
            .filter(|expiry| *expiry > after)
            .min();
        self.lock()
            .push((Arc::downgrade(admission), next.unwrap_or(after)));
    }

    /// Drops the entries of closed connections. Closes connections to peers whose chain has expired, and
    /// returns their number.
    ///
    /// Must not run concurrently with [`recheck`](Self::recheck), which would miss the entries that are being
    /// verified.
    pub(super) fn purge(&self, config: &TlsConfig) -> usize {
        let now = SystemTime::now();
        let due: Vec<_> = self
            .lock()
            .extract_if(.., |(admission, next)| {
                admission.strong_count() == 0 || *next <= now
            })
            .filter_map(|(admission, _)| admission.upgrade())
            .collect();
        let mut expired = 0;
        for admission in due {
            // The chain may not need the expired certificate, such as an old cross-signed authority.
            if config.check(admission.side, &admission.chain).is_ok() {
                self.schedule(&admission, now);
            } else {
                expired += 1;
                admission.withdraw();
            }
        }
        expired
    }

    /// Closes the connections to peers that the new settings do not admit, and returns their number.
    pub(super) fn recheck(&self, config: &TlsConfig) -> usize {
        let open = self
            .lock()
            .iter()
            .filter_map(|(admission, _)| admission.upgrade())
            .collect::<Vec<_>>();
        let refused = open
            .iter()
            .filter(|admission| config.check(admission.side, &admission.chain).is_err());
        refused.inspect(|admission| admission.withdraw()).count()
    }

    fn lock(&self) -> MutexGuard<'_, Vec<(Weak<Admission>, SystemTime)>> {
        self.open.lock()
    }
}
