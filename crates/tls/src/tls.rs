//! The loaded settings.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fmt, thread};

use parking_lot::Mutex;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::ServerName;
use rustls::server::NoServerSessionStorage;
use rustls::sign::SingleCertAndKey;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, ServerConfig, SupportedCipherSuite, SupportedProtocolVersion};

use crate::connection::server_name::server_provider;
use crate::connection::{HTTP1, HTTP2};
use crate::key_exchange::P521;
use crate::reload::{Material, Reloader};
use crate::session::Sessions;
use crate::trust::{ClientVerifier, Remote, ServerVerifier};
use crate::{Certificate, Error, Expiry, TlsConfig, Version};

/// Loaded TLS settings, for incoming and outgoing connections. Clones share one thread, which
/// reloads changed files. The methods for handshakes are in `connection/handshake.rs`.
#[derive(Clone)]
pub struct Tls(pub(crate) Arc<Shared>);

/// The state that all clones of a [`Tls`] share with the reloading thread.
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

        // The weak reference lets the thread end with the last clone.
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
    #[doc(hidden)]
    pub fn client_config(&self, host: &str) -> ClientConfig {
        self.0.state().client_for(host)
    }

    /// Returns whether incoming connections need a certificate.
    #[doc(hidden)]
    pub fn requires_client_certificate(&self) -> bool {
        self.config().trusted_ca_file.is_some()
    }

    /// Returns the loaded certificate of `cert_file`.
    #[doc(hidden)]
    pub fn certificate(&self) -> Option<Arc<Certificate>> {
        let state = self.0.state();
        let identity = state.material.identity.as_ref()?;
        Some(Arc::new(identity.chain[0].clone()))
    }

    /// Returns the earliest expiry in each loaded file.
    #[doc(hidden)]
    pub fn expiries(&self) -> Vec<Expiry> {
        let config = self.config();
        let state = self.0.state();
        let Material { identity, client_identity, trust } = &state.material;

        let mut expiries = Vec::new();
        if let (Some(file), Some(identity)) = (&config.cert_file, identity) {
            expiries.extend(earliest_expiry("certificate", file, &identity.chain));
        }
        if let (Some(file), Some(identity)) = (&config.client_cert_file, client_identity) {
            expiries.extend(earliest_expiry("client_certificate", file, &identity.chain));
        }
        if let Some(file) = &config.trusted_ca_file {
            expiries.extend(earliest_expiry("ca", file, &trust.roots));
        }
        expiries
    }

    /// Returns the number of applied changes. A certificate and its key are one change.
    #[doc(hidden)]
    pub fn reloads(&self) -> u64 {
        self.0.reloads.load(Ordering::Acquire)
    }

    /// Returns the number of rejected changes.
    #[doc(hidden)]
    pub fn reload_failures(&self) -> u64 {
        self.0.reload_failures.load(Ordering::Acquire)
    }

    /// Reads the files, and leaves it to the caller to poll them.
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

fn earliest_expiry(kind: &'static str, file: &Path, contents: &[Certificate]) -> Option<Expiry> {
    let earliest = contents.iter().min_by_key(|certificate| certificate.not_after())?;
    Some(Expiry {
        file: file.to_owned(),
        kind,
        subject: earliest.subject.clone(),
        not_after: earliest.not_after(),
    })
}

impl fmt::Debug for Tls {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Tls").field(self.config()).finish()
    }
}

impl Shared {
    pub(crate) fn state(&self) -> Arc<State> {
        self.state.lock().clone()
    }
}

/// The configurations of rustls for one version of the files.
pub(crate) struct State {
    pub(crate) material: Material,
    /// The configuration for incoming connections, if there is a certificate for them.
    pub(crate) server: Option<Arc<ServerConfig>>,
    client: ClientConfig,
}

impl State {
    pub(crate) fn new(material: Material) -> Result<Self, Error> {
        let server = server_config(&material)?.map(Arc::new);
        let client = client_config(&material)?;
        Ok(Self { material, server, client })
    }

    /// Returns the configuration for a connection to `host`.
    pub(crate) fn client_for(&self, host: &str) -> ClientConfig {
        let verifier = ServerVerifier {
            trust: self.material.trust.clone(),
            host: self.expected_host(host).to_owned(),
        };

        let mut client = self.client.clone();
        client.dangerous().set_certificate_verifier(Arc::new(verifier));
        client
    }

    /// Returns the server name that a connection to `host` sends.
    pub(crate) fn server_name_for(&self, host: &str) -> ServerName<'static> {
        // For an address, rustls sends no name. So an address replaces a name that rustls refuses.
        let name = ServerName::try_from(self.expected_host(host).to_owned());
        name.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    }

    /// Returns the name that the certificate of the server at `host` must have.
    fn expected_host<'a>(&'a self, host: &'a str) -> &'a str {
        self.material.trust.config.server_name.as_deref().unwrap_or(host)
    }
}

/// Returns the configuration for incoming connections, if there is a certificate for them.
fn server_config(material: &Material) -> Result<Option<ServerConfig>, Error> {
    let trust = &material.trust;
    let builder = ServerConfig::builder_with_provider(server_provider(&trust.provider).into())
        .with_protocol_versions(&trust.config.protocol_versions())
        .map_err(no_usable_suite)?
        .with_client_cert_verifier(Arc::new(ClientVerifier::new(trust.clone())));

    let Some(resolver) = resolver(material, Remote::Client) else { return Ok(None) };
    let mut server = builder.with_cert_resolver(resolver);
    server.alpn_protocols = vec![HTTP2.to_vec(), HTTP1.to_vec(), b"http/1.0".to_vec()];

    // A resumed session would skip the verification with the current files.
    server.session_storage = Arc::new(NoServerSessionStorage {});
    server.send_tls13_tickets = 0;
    Ok(Some(server))
}

/// Returns the configuration that each outgoing connection copies.
fn client_config(material: &Material) -> Result<ClientConfig, Error> {
    let trust = &material.trust;

    // No certificate is valid for an empty host. Each connection has its own verifier.
    let verifier = ServerVerifier { trust: trust.clone(), host: String::new() };
    let builder = ClientConfig::builder_with_provider(trust.provider.clone())
        .with_protocol_versions(&trust.config.protocol_versions())
        .map_err(no_usable_suite)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));

    let mut client = match resolver(material, Remote::Server) {
        Some(resolver) => builder.with_client_cert_resolver(resolver),
        None => builder.with_no_client_auth(),
    };
    client.resumption = Resumption::disabled();
    Ok(client)
}

/// Returns the source of the certificate that this side presents to `remote`.
fn resolver(material: &Material, remote: Remote) -> Option<Arc<SingleCertAndKey>> {
    let identity = material.identity_for(remote)?;
    Some(Arc::new(SingleCertAndKey::from(identity.key.clone())))
}

fn no_usable_suite(_: rustls::Error) -> Error {
    Error::invalid("no listed cipher suite works with TLS 1.2; add one, or allow TLS1.3")
}

impl TlsConfig {
    /// Returns the cryptography with the configured cipher suites.
    pub(crate) fn provider(&self) -> Result<CryptoProvider, Error> {
        let mut provider = aws_lc_rs::default_provider();
        provider.kx_groups.push(&P521);

        // AES-128 is the fastest cipher, and etcd prefers it too.
        let suites = &mut provider.cipher_suites;
        suites.sort_by_key(|suite| !suite_name(suite).contains("AES_128"));

        // As in Go, the list does not restrict TLS 1.3.
        if !self.cipher_suites.is_empty() {
            let chosen = self.chosen_suites(suites)?;
            suites.retain(|suite| suite.tls13().is_some() || chosen.contains(&suite_name(suite)));
        }
        Ok(provider)
    }

    /// Returns the names of the listed suites that are supported. Fails if none is supported or a
    /// name is unknown.
    fn chosen_suites(&self, supported: &[SupportedCipherSuite]) -> Result<Vec<String>, Error> {
        let supported: Vec<_> = supported.iter().map(suite_name).collect();
        let fix = format!("use some of {}", supported.join(", "));

        let mut chosen = Vec::new();
        for name in &self.cipher_suites {
            // Go has a second name for the ChaCha20 suites, without the hash.
            let hash = if name.ends_with("_POLY1305") { "_SHA256" } else { "" };
            let name = format!("{name}{hash}");

            if supported.contains(&name) {
                chosen.push(name);
            } else if is_weak_suite(&name) {
                tracing::warn!("skipping the cipher suite {name}, which is weak and not supported");
            } else {
                return Err(Error::Invalid(format!("the cipher suite '{name}' is unknown; {fix}")));
            }
        }

        if chosen.is_empty() {
            return Err(Error::Invalid(format!("no listed cipher suite is supported; {fix}")));
        }
        Ok(chosen)
    }

    fn protocol_versions(&self) -> Vec<&'static SupportedProtocolVersion> {
        let mut versions = Vec::new();
        if self.has_version(Version::Tls13) {
            versions.push(&TLS13);
        }
        if self.has_version(Version::Tls12) {
            versions.push(&TLS12);
        }
        versions
    }
}

/// Returns whether `name` belongs to a family of suites that Go has, and rustls omits.
fn is_weak_suite(name: &str) -> bool {
    ["TLS_RSA_", "_CBC_", "_RC4_"].iter().any(|family| name.contains(family))
}

/// Returns Go's name of a suite.
fn suite_name(suite: &SupportedCipherSuite) -> String {
    suite.suite().as_str().unwrap_or_default().replace("TLS13_", "TLS_")
}
