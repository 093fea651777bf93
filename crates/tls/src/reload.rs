//! Loads the files, and follows their changes.
//!
//! Each [`Source`] reloads separately, so a broken key does not delay a revocation. A change
//! applies once two consecutive reads agree, which skips most files that are still being written.
//! Comparing contents works for renames, symbolic links and network file systems alike.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use crate::files::{Contents, Identity};
use crate::tls::{Shared, State};
use crate::trust::{Remote, Trust};
use crate::{Certificate, Error, TlsConfig};

/// The time between two reads while no file changes. A change is confirmed within a second.
const POLL_INTERVAL: Duration = Duration::from_millis(750);

/// The time between a read that has found a change, and the one that confirms it.
const CONFIRM_INTERVAL: Duration = Duration::from_millis(250);

/// The parsed contents of all files.
#[derive(Clone)]
pub(crate) struct Material {
    pub(crate) identity: Option<Identity>,
    pub(crate) client_identity: Option<Identity>,
    pub(crate) trust: Arc<Trust>,
}

impl Material {
    /// Returns the certificate that this side presents to `remote`.
    pub(crate) fn identity_for(&self, remote: Remote) -> Option<&Identity> {
        match remote {
            Remote::Client => self.identity.as_ref(),
            Remote::Server => self.client_identity.as_ref().or(self.identity.as_ref()),
        }
    }
}

/// Files that change together.
#[derive(Clone, PartialEq, Eq)]
enum Source {
    Identity { cert: Contents, key: Contents },
    ClientIdentity { cert: Contents, key: Contents },
    Roots(Contents),
    Revocations(Contents),
}

impl Source {
    /// Reads all configured files. The order is the same in every call.
    fn read_all(config: &TlsConfig) -> Vec<Self> {
        let read = |path: &Option<PathBuf>| path.as_deref().map(Contents::read);

        let mut sources = Vec::new();
        if let Some(file) = read(&config.trusted_ca_file) {
            sources.push(Self::Roots(file));
        }
        if let Some(cert) = read(&config.cert_file)
            && let Some(key) = read(&config.key_file)
        {
            sources.push(Self::Identity { cert, key });
        }
        if let Some(cert) = read(&config.client_cert_file)
            && let Some(key) = read(&config.client_key_file)
        {
            sources.push(Self::ClientIdentity { cert, key });
        }
        if let Some(file) = read(&config.crl_file) {
            sources.push(Self::Revocations(file));
        }
        sources
    }

    /// Parses the files, and updates their part of `material`.
    fn apply(&self, material: &mut Material) -> Result<(), Error> {
        match self {
            Self::Identity { cert, key } => material.identity = Some(Identity::parse(cert, key)?),
            Self::ClientIdentity { cert, key } => {
                material.client_identity = Some(Identity::parse(cert, key)?);
            }
            Self::Roots(file) => Arc::make_mut(&mut material.trust).roots = file.authorities()?,
            // The set only grows, so neither a partial nor a stale file undoes a revocation.
            Self::Revocations(file) => {
                Arc::make_mut(&mut material.trust).revoked.extend(file.revoked_serials()?);
            }
        }
        Ok(())
    }

    fn path(&self) -> &Path {
        match self {
            Self::Identity { cert: file, .. }
            | Self::ClientIdentity { cert: file, .. }
            | Self::Roots(file)
            | Self::Revocations(file) => &file.path,
        }
    }
}

/// The state of the thread `quorate-tls`.
pub(crate) struct Reloader {
    /// The contents at the previous poll.
    seen: Vec<Source>,
    /// The contents that were last applied or rejected.
    handled: Vec<Source>,
}

impl Reloader {
    /// Reads the files for the first time. Unlike in a reload, any unusable file is an error.
    pub(crate) fn load(config: Arc<TlsConfig>) -> Result<(Self, Material), Error> {
        config.check()?;
        let sources = Source::read_all(&config);

        let needs_system_roots = config.trusted_ca_file.is_none() && !config.insecure_skip_verify;
        let roots = if needs_system_roots { system_roots() } else { Vec::new() };
        let provider = Arc::new(config.provider()?);
        let trust = Arc::new(Trust { config, provider, roots, revoked: BTreeSet::new() });

        let mut material = Material { identity: None, client_identity: None, trust };
        for source in &sources {
            source.apply(&mut material)?;
        }

        Ok((Self { seen: sources.clone(), handled: sources }, material))
    }

    /// Polls until the last `Tls` and its last stream are dropped.
    pub(crate) fn run(mut self, shared: &Weak<Shared>) {
        loop {
            let is_settled = self.seen == self.handled;
            thread::sleep(if is_settled { POLL_INTERVAL } else { CONFIRM_INTERVAL });

            let Some(shared) = shared.upgrade() else { return };
            self.poll(&shared, Instant::now());
        }
    }

    /// Applies the changes that are stable, and then verifies the open connections.
    pub(crate) fn poll(&mut self, shared: &Shared, now: Instant) {
        let sources = Source::read_all(&shared.config);
        for (index, source) in sources.iter().enumerate() {
            let is_stable = *source == self.seen[index];
            if is_stable && *source != self.handled[index] {
                self.handled[index] = source.clone();
                reload(source, shared);
            }
        }
        self.seen = sources;

        // Grace periods also end while no file changes.
        shared.sessions.review(&shared.state(), now);
    }
}

/// Returns the CAs of the operating system, without those that are malformed.
fn system_roots() -> Vec<Certificate> {
    let system = rustls_native_certs::load_native_certs().certs;
    system.iter().filter_map(|der| Certificate::parse(der).ok()).collect()
}

/// Replaces the state with one that includes `source`, unless its files are unusable.
fn reload(source: &Source, shared: &Shared) {
    let mut material = shared.state().material.clone();
    let reloaded = source.apply(&mut material).and_then(|()| State::new(material));

    match reloaded {
        Ok(state) => {
            *shared.state.lock() = Arc::new(state);
            shared.reloads.fetch_add(1, Ordering::Release);
            tracing::info!(file = %source.path().display(), "reloaded TLS files");
        }
        Err(error) => {
            shared.reload_failures.fetch_add(1, Ordering::Release);
            tracing::warn!(%error, "cannot reload a TLS file; its previous contents stay in use");
        }
    }
}
