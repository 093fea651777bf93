//! Verifies open connections again after a reload. The work runs on the thread `quorate-tls`.

use std::mem;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use futures_util::task::AtomicWaker;
use parking_lot::Mutex;
use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use tokio::sync::watch;

use crate::Certificate;
use crate::connection::explain::explain;
use crate::reload::Material;
use crate::tls::State;
use crate::trust::Remote;

/// The time for which a connection outlives the removal of its CA. Its requests can complete, and
/// a CA file that was only half written can become complete.
pub(crate) const GRACE_PERIOD: Duration = Duration::from_secs(5);

/// The part of a connection that its stream shares with the reloading thread.
#[derive(Debug)]
pub(crate) struct Session {
    pub(crate) remote: Remote,
    /// The other side's certificates. The list is empty unless they were verified.
    pub(crate) chain: Vec<Arc<Certificate>>,
    /// The error of all reads and writes, once the connection is closed.
    pub(crate) close_reason: OnceLock<String>,
    /// True once the owner should move to a new connection.
    pub(crate) is_outdated: watch::Sender<bool>,
    /// The task that waits for a read, which a close must wake.
    pub(crate) reader: AtomicWaker,
    /// The task that waits for a write, which a close must wake.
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
pub(crate) struct Sessions {
    entries: Mutex<Vec<Entry>>,
}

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

        let entry = Entry {
            session: Arc::downgrade(&session),
            state,
            opened: UnixTime::now(),
            distrust: None,
        };
        self.entries.lock().push(entry);
        session
    }

    /// Closes the connections that `state` no longer trusts, and forgets those that have ended.
    pub(crate) fn review(&self, state: &Arc<State>, now: Instant) {
        // Handshakes must not wait for the verification of thousands of connections.
        let mut reviewed = mem::take(&mut *self.entries.lock());
        reviewed.retain_mut(|entry| entry.review(state, now));

        // Handshakes may have added connections in the meantime.
        let mut entries = self.entries.lock();
        reviewed.append(&mut entries);
        *entries = reviewed;
    }
}

struct Entry {
    session: Weak<Session>,
    /// The state with which the connection was last verified.
    state: Arc<State>,
    /// The time for which dates are checked. As in etcd, an expiry closes no connection.
    opened: UnixTime,
    distrust: Option<Distrust>,
}

/// A failed verification, which closes the connection unless a later one succeeds in time.
struct Distrust {
    deadline: Instant,
    error: rustls::Error,
}

impl Entry {
    /// Returns whether the connection stays open.
    fn review(&mut self, state: &Arc<State>, now: Instant) -> bool {
        let Some(session) = self.session.upgrade() else { return false };

        if !Arc::ptr_eq(&self.state, state) {
            self.verify(&session, state, now);
            self.state = state.clone();
        }

        if let Some(distrust) = &self.distrust
            && distrust.deadline <= now
        {
            session.close(&distrust.error);
            return false;
        }
        true
    }

    /// Verifies the connection with a newer state.
    fn verify(&mut self, session: &Session, state: &State, now: Instant) {
        let old = &self.state.material;
        let new = &state.material;

        // A revocation has no grace period.
        if new.trust.is_revoked(&session.chain) {
            let error = CertificateError::Revoked.into();
            self.distrust = Some(Distrust { deadline: now, error });
            return;
        }

        if !session.chain.is_empty() && old.trust.roots != new.trust.roots {
            // A further change of the CA file does not extend a running grace period.
            let deadline = match &self.distrust {
                Some(distrust) => distrust.deadline,
                None => now + GRACE_PERIOD,
            };
            let verified = new.trust.verify(&session.chain, session.remote, self.opened);
            self.distrust = verified.err().map(|error| Distrust { deadline, error });
        }

        // If this side has moved to another CA, the other side will soon remove the old one.
        let has_new_issuer = own_issuer(old, session.remote) != own_issuer(new, session.remote);
        if self.distrust.is_some() || has_new_issuer {
            session.is_outdated.send_replace(true);
        }
    }
}

/// Returns the issuer's name in the certificate that this side presents to `remote`.
fn own_issuer(material: &Material, remote: Remote) -> Option<&[u8]> {
    Some(&material.identity_for(remote)?.chain[0].issuer_der)
}
