//! Verifies open connections again after a reload. The work runs on the thread `quorate-tls`.

use std::mem;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use tokio::sync::watch;

use crate::net::explain::explain;
use crate::tls::State;
use crate::trust::Remote;
use crate::{Certificate, lock};

/// The time for which a connection outlives the removal of its CA. Its requests can complete, and
/// a CA file that was only half written can become complete.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The part of a connection that its stream shares with the reloading thread.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) remote: Remote,
    /// The other side's certificates. The list is empty unless they were verified.
    pub(crate) chain: Vec<Arc<Certificate>>,
    pub(crate) close_reason: OnceLock<String>,
    pub(crate) is_outdated: watch::Sender<bool>,
    pub(crate) reader: AtomicWaker,
    pub(crate) writer: AtomicWaker,
}

impl Session {
    fn close(&self, error: &rustls::Error) {
        let reason = self.close_reason.get_or_init(|| explain(error, self.remote.name()));
        self.reader.wake();
        self.writer.wake();
        let subject = self.chain.first().map(|leaf| leaf.subject.as_str());
        tracing::info!(subject, "closed a TLS connection: {reason}");
    }
}

/// The open connections of one `Tls`.
#[derive(Default)]
pub(crate) struct Sessions(Mutex<Vec<Entry>>);

impl Sessions {
    /// Adds a connection whose handshake used `state`, even if a reload has replaced it since.
    pub(crate) fn add(
        &self,
        state: Arc<State>,
        remote: Remote,
        chain: Vec<Arc<Certificate>>,
    ) -> Arc<Session> {
        let session = Arc::new(Session {
            remote,
            chain,
            close_reason: OnceLock::new(),
            is_outdated: watch::Sender::new(false),
            reader: AtomicWaker::new(),
            writer: AtomicWaker::new(),
        });
        let (weak, opened) = (Arc::downgrade(&session), UnixTime::now());
        lock(&self.0).push(Entry { session: weak, state, opened, untrusted: None });
        session
    }

    pub(crate) fn review(&self, state: &Arc<State>, now: Instant) {
        // Handshakes must not wait for the verification of thousands of connections.
        let mut entries = mem::take(&mut *lock(&self.0));
        entries.retain_mut(|entry| entry.review(state, now));
        let mut added = lock(&self.0);
        entries.append(&mut added);
        *added = entries;
    }
}

struct Entry {
    session: Weak<Session>,
    /// The state with which the connection was last verified.
    state: Arc<State>,
    /// The time for which dates are checked. As in etcd, an expiry closes no connection.
    opened: UnixTime,
    /// The end of the grace period, and the reason for it.
    untrusted: Option<(Instant, rustls::Error)>,
}

impl Entry {
    /// Returns whether the connection stays open.
    fn review(&mut self, state: &Arc<State>, now: Instant) -> bool {
        let Some(session) = self.session.upgrade() else { return false };
        if !Arc::ptr_eq(&self.state, state) {
            self.verify(&session, state, now);
            self.state = state.clone();
        }
        if let Some((deadline, error)) = &self.untrusted
            && *deadline <= now
        {
            session.close(error);
            return false;
        }
        true
    }

    fn verify(&mut self, session: &Session, state: &State, now: Instant) {
        let (old, new) = (&self.state.material, &state.material);
        if new.trust.is_revoked(&session.chain) {
            self.untrusted = Some((now, CertificateError::Revoked.into()));
            return;
        }
        if !session.chain.is_empty() && old.trust.roots != new.trust.roots {
            let deadline = self.untrusted.as_ref().map_or(now + GRACE_PERIOD, |(end, _)| *end);
            let verified = new.trust.verify(&session.chain, session.remote, self.opened);
            self.untrusted = verified.err().map(|error| (deadline, error));
        }
        // If this side has moved to another CA, the other side will soon remove the old one.
        let [old_issuer, new_issuer] = [old, new].map(|material| {
            material.identity_for(session.remote).map(|own| &own.chain[0].issuer_der)
        });
        if self.untrusted.is_some() || old_issuer != new_issuer {
            session.is_outdated.send_replace(true);
        }
    }
}
