//! The verification of the other side's certificate.
//!
//! [`path`] validates chains. This module adds etcd's rules for revocation and allowed names, and
//! verifies that the other side has the key.

mod path;

use std::collections::BTreeSet;
use std::iter;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, SystemTime};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};

use crate::connection::explain::explain;
use crate::connection::server_name;
use crate::{Certificate, TlsConfig};

/// The size of all CA names in a handshake. Java and quorate limit a handshake to 32 KiB.
const CA_NAMES_BYTES_MAX: usize = 16 << 10;

/// The role of the other side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Remote {
    /// The side that opens the connection.
    Client,
    /// The side that accepts it.
    Server,
}

impl Remote {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Server => "server",
        }
    }

    /// Verifies that `chain` leads to one of `roots`, and allows this role at the time `now`.
    pub fn verify(
        self,
        chain: &[Arc<Certificate>],
        roots: &[Certificate],
        now: SystemTime,
    ) -> Result<(), crate::Error> {
        path::verify(chain, roots, self, now)
            .map_err(|error| crate::Error::Invalid(explain(&error, self.name())))
    }
}

/// The rules for the other side's certificate.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    pub(crate) config: Arc<TlsConfig>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) roots: Vec<Certificate>,
    /// The serial numbers in all revocation lists since the start.
    pub(crate) revoked: BTreeSet<Vec<u8>>,
}

impl Trust {
    pub(crate) fn is_revoked(&self, chain: &[Arc<Certificate>]) -> bool {
        chain.iter().any(|link| self.revoked.contains(&link.serial))
    }

    /// Verifies everything but a server's host name.
    pub(crate) fn verify(
        &self,
        chain: &[Arc<Certificate>],
        remote: Remote,
        now: UnixTime,
    ) -> Result<(), Error> {
        let leaf = chain.first().ok_or(Error::NoCertificatesPresented)?;
        if self.is_revoked(chain) {
            return Err(CertificateError::Revoked.into());
        }

        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
        path::verify(chain, &self.roots, remote, now)?;

        if !self.has_allowed_name(leaf) {
            return Err(CertificateError::ApplicationVerificationFailure.into());
        }
        Ok(())
    }

    fn has_allowed_name(&self, leaf: &Certificate) -> bool {
        let names = &self.config.allowed_cns;
        let hosts = &self.config.allowed_hostnames;
        if names.is_empty() && hosts.is_empty() {
            return true;
        }

        names.iter().any(|name| leaf.common_name() == Some(name))
            || hosts.iter().any(|host| leaf.is_valid_for(host))
    }
}

/// The verifier of one outgoing connection.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: Arc<Trust>,
    /// The server's host. The type of rustls cannot hold every name, such as `etcd.0`.
    pub(crate) host: String,
}

impl ServerCertVerifier for ServerVerifier {
    /// Verifies the server's chain, and that its leaf is valid for the dialled host. That host is
    /// `self.host`, so the name from rustls is unused.
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.trust.config.insecure_skip_verify {
            return Ok(ServerCertVerified::assertion());
        }

        let chain = parse_chain(iter::once(leaf).chain(intermediates))?;
        self.trust.verify(&chain, Remote::Server, now)?;

        if !chain[0].is_valid_for(&self.host) {
            return Err(unsupported(&format!(
                "is not valid for the host {}; add that name to its subject alternative names",
                self.host
            )));
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

/// The verifier of incoming connections.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    trust: Arc<Trust>,
    /// The names with which a client chooses its certificate.
    ca_names: Vec<DistinguishedName>,
}

impl ClientVerifier {
    pub(crate) fn new(trust: Arc<Trust>) -> Self {
        let names: BTreeSet<_> = trust.roots.iter().map(|root| &root.subject_der).collect();

        // Each name follows its length.
        let list_bytes: usize = names.iter().map(|name| size_of::<u16>() + name.len()).sum();

        // A client withholds a certificate whose CA is not in the list, unless the list is empty.
        let ca_names = if list_bytes <= CA_NAMES_BYTES_MAX {
            names.into_iter().cloned().map(DistinguishedName::from).collect()
        } else {
            Vec::new()
        };
        Self { trust, ca_names }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.trust.config.trusted_ca_file.is_some()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.ca_names
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chain = parse_chain(iter::once(leaf).chain(intermediates))?;
        self.trust.verify(&chain, Remote::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        transcript: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        // In TLS 1.2, the client signs the messages themselves, with its server name in them.
        verify_tls12_signature(&server_name::restore(transcript), leaf, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

pub(crate) fn parse_chain<'a>(
    chain: impl IntoIterator<Item = &'a CertificateDer<'a>>,
) -> Result<Vec<Arc<Certificate>>, Error> {
    chain.into_iter().map(|der| parse(der).map(Arc::new)).collect()
}

/// Returns the algorithms of all signatures.
pub(crate) fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> =
        LazyLock::new(|| aws_lc_rs::default_provider().signature_verification_algorithms);
    &ALGORITHMS
}

fn parse(der: &[u8]) -> Result<Certificate, Error> {
    Certificate::parse(der).map_err(|error| unsupported(&format!("has a {error}; issue it again")))
}

fn verify_tls12_signature(
    message: &[u8],
    leaf: &[u8],
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = parse_signer(leaf)?.key;

    // In TLS 1.2, a scheme does not name the curve, so it can stand for several algorithms.
    let mapping = algorithms().mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
    match mapping {
        Some((_, choices)) if key.verifies(choices, message, signature.signature()) => {
            Ok(HandshakeSignatureValid::assertion())
        }
        Some(_) | None => Err(CertificateError::BadSignature.into()),
    }
}

fn verify_tls13_signature(
    message: &[u8],
    leaf: &[u8],
    signature: &DigitallySignedStruct,
) -> Result<HandshakeSignatureValid, Error> {
    let key = parse_signer(leaf)?.key.info.into();
    crypto::verify_tls13_signature_with_raw_key(message, &key, signature, algorithms())
}

/// Refuses a weak key even if the chain is not verified.
fn parse_signer(leaf: &[u8]) -> Result<Certificate, Error> {
    let leaf = parse(leaf)?;
    if let Some(defect) = &leaf.key.defect {
        return Err(unsupported(defect));
    }
    Ok(leaf)
}

/// Returns an error whose text continues the words "the client's certificate".
fn unsupported(defect: &str) -> Error {
    // The text can contain the names that the other side chose.
    let defect = crate::Error::Invalid(defect.replace(char::is_control, " "));
    CertificateError::Other(OtherError(Arc::new(defect))).into()
}
