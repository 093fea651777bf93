//! The loaded settings.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::{fmt, thread};

use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite};

use crate::net::p521::P521;
use crate::net::server_name::server_provider;
use crate::net::{HTTP1, HTTP2};
use crate::reload::{Material, Reloader};
use crate::session::Sessions;
use crate::trust::{ClientVerifier, Remote, ServerVerifier};
use crate::{Certificate, Error, Expiry, TlsConfig, Version, lock};

/// Loaded TLS settings, for incoming and outgoing connections. Clones share one thread, which
/// reloads changed files. The methods for handshakes are in `net/handshake.rs`.
#[derive(Clone)]
pub struct Tls(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    pub(crate) config: Arc<TlsConfig>,
    pub(crate) state: Mutex<Arc<State>>,
    pub(crate) sessions: Sessions,
    pub(crate) reloads: AtomicU64,
    pub(crate) reload_failures: AtomicU64,
}

impl Tls {
    /// Reads the files and starts to follow their changes.
    pub fn load(config: TlsConfig) -> Result<Self, Error> {
        let (tls, reloader) = Self::with_reloader(config)?;
        let shared = Arc::downgrade(&tls.0);
        let thread = thread::Builder::new().name("quorate-tls".into());
        thread.spawn(move || reloader.run(&shared)).map_err(|error| {
            Error::Invalid(format!("cannot start the thread that reloads TLS files: {error}"))
        })?;
        Ok(tls)
    }

    /// Returns the settings.
    pub fn config(&self) -> &TlsConfig {
        &self.0.config
    }

    /// Returns the current configuration for connections to `host`, for a library that opens them
    /// itself. It verifies that host, whichever name the library passes.
    pub fn client_config(&self, host: &str) -> ClientConfig {
        let (config, _) = self.0.state().client_for(host);
        Arc::unwrap_or_clone(config)
    }

    /// Returns whether incoming connections need a certificate.
    pub fn requires_client_certificate(&self) -> bool {
        self.config().trusted_ca_file.is_some()
    }

    /// Returns the loaded certificate of `cert_file`.
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        Some(Arc::new(self.0.state().material.identity.as_ref()?.chain[0].clone()))
    }

    /// Returns the earliest expiry in each loaded file.
    pub fn expiries(&self) -> Vec<Expiry> {
        let expiry = |kind, file: &Option<PathBuf>, chain: Option<&Vec<Certificate>>| {
            let first = chain?.iter().min_by_key(|link| link.not_after())?;
            let (subject, not_after) = (first.subject.clone(), first.not_after());
            Some(Expiry { file: file.clone()?, kind, subject, not_after })
        };
        let (config, state) = (self.config(), self.0.state());
        let Material { identity, client_identity, trust } = &state.material;
        let [own, client] = [identity, client_identity].map(|pair| Some(&pair.as_ref()?.chain));
        let expiries = [
            expiry("certificate", &config.cert_file, own),
            expiry("client_certificate", &config.client_cert_file, client),
            expiry("ca", &config.trusted_ca_file, Some(&trust.roots)),
        ];
        expiries.into_iter().flatten().collect()
    }

    /// Returns the number of applied changes. A certificate and its key are one change.
    pub fn reloads(&self) -> u64 {
        self.0.reloads.load(Ordering::Acquire)
    }

    /// Returns the number of rejected changes.
    pub fn reload_failures(&self) -> u64 {
        self.0.reload_failures.load(Ordering::Acquire)
    }

    pub(crate) fn with_reloader(config: TlsConfig) -> Result<(Self, Reloader), Error> {
        let config = Arc::new(config);
        let (reloader, material) = Reloader::load(config.clone())?;
        let shared = Shared {
            config,
            state: Mutex::new(Arc::new(State::new(material)?)),
            sessions: Sessions::default(),
            reloads: AtomicU64::new(0),
            reload_failures: AtomicU64::new(0),
        };
        Ok((Self(Arc::new(shared)), reloader))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Tls").field(self.config()).finish()
    }
}

impl Shared {
    pub(crate) fn state(&self) -> Arc<State> {
        lock(&self.state).clone()
    }
}

/// The configurations of rustls for one version of the files.
pub(crate) struct State {
    pub(crate) material: Material,
    pub(crate) server: Option<Arc<ServerConfig>>,
    client: ClientConfig,
}

impl State {
    pub(crate) fn new(material: Material) -> Result<Self, Error> {
        let trust = &material.trust;
        let versions: Vec<_> = [(Version::Tls13, &TLS13), (Version::Tls12, &TLS12)]
            .into_iter()
            .filter_map(|(version, protocol)| trust.config.has_version(version).then_some(protocol))
            .collect();
        let no_suite = |_| {
            Error::invalid("no listed cipher suite works with TLS 1.2; add one, or allow TLS1.3")
        };
        let resolver = |remote| {
            Some(Arc::new(SingleCertAndKey::from(material.identity_for(remote)?.key.clone())))
        };

        let builder = ServerConfig::builder_with_provider(server_provider(&trust.provider).into())
            .with_protocol_versions(&versions)
            .map_err(no_suite)?
            .with_client_cert_verifier(Arc::new(ClientVerifier::new(trust.clone())));
        let server = resolver(Remote::Client).map(|resolver| {
            let mut server = builder.with_cert_resolver(resolver);
            server.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec(), b"http/1.0".to_vec()];
            server.session_storage = Arc::new(NoServerSessionStorage {});
            server.send_tls13_tickets = 0;
            Arc::new(server)
        });

        // No certificate is valid for an empty host. Each connection has its own verifier.
        let verifier = ServerVerifier { trust: trust.clone(), host: String::new() };
        let builder = ClientConfig::builder_with_provider(trust.provider.clone())
            .with_protocol_versions(&versions)
            .map_err(no_suite)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut client = match resolver(Remote::Server) {
            Some(resolver) => builder.with_client_cert_resolver(resolver),
            None => builder.with_no_client_auth(),
        };
        client.resumption = Resumption::disabled();
        Ok(Self { material, server, client })
    }

    /// Returns the configuration for a connection to `host`, and the server name to send.
    pub(crate) fn client_for(&self, host: &str) -> (Arc<ClientConfig>, ServerName<'static>) {
        let (mut client, trust) = (self.client.clone(), self.material.trust.clone());
        let host = trust.config.server_name.as_deref().unwrap_or(host).to_owned();
        // For an address, rustls sends no name.
        let name = ServerName::try_from(host.clone()).unwrap_or(Ipv4Addr::UNSPECIFIED.into());
        client.dangerous().set_certificate_verifier(Arc::new(ServerVerifier { trust, host }));
        (Arc::new(client), name)
    }
}

impl TlsConfig {
    /// Returns the cryptography with the configured cipher suites.
    pub(crate) fn provider(&self) -> Result<CryptoProvider, Error> {
        let mut provider = aws_lc_rs::default_provider();
        provider.kx_groups.push(&P521);
        // AES-128 is the fastest cipher, and etcd prefers it too.
        provider.cipher_suites.sort_by_key(|suite| !suite_name(suite).contains("AES_128"));
        if self.cipher_suites.is_empty() {
            return Ok(provider);
        }
        let names: Vec<_> = provider.cipher_suites.iter().map(suite_name).collect();
        let fix = format!("use some of {}", names.join(", "));
        let mut chosen = Vec::new();
        for name in &self.cipher_suites {
            // Go has a second name for the ChaCha20 suites, without the hash.
            let hash = if name.ends_with("_POLY1305") { "_SHA256" } else { "" };
            let name = format!("{name}{hash}");
            if names.contains(&name) {
                chosen.push(name);
            } else if ["TLS_RSA_", "_CBC_", "_RC4_"].iter().any(|weak| name.contains(weak)) {
                tracing::warn!("skipping the cipher suite {name}, which is weak and not supported");
            } else {
                return Err(Error::Invalid(format!("the cipher suite '{name}' is unknown; {fix}")));
            }
        }
        if chosen.is_empty() {
            return Err(Error::Invalid(format!("no listed cipher suite is supported; {fix}")));
        }
        let suites = &mut provider.cipher_suites;
        suites.retain(|suite| suite.tls13().is_some() || chosen.contains(&suite_name(suite)));
        Ok(provider)
    }
}

fn suite_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}
