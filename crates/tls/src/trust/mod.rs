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

use crate::net::server_name;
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
        let verified = path::verify(chain, roots, self, now);
        verified.map_err(|error| {
            crate::Error::Invalid(crate::net::explain::explain(&error, self.name()))
        })
    }
}

/// The rules for the other side's certificate.
#[derive(Clone, Debug)]
pub(crate) struct Trust {
    pub(crate) config: Arc<TlsConfig>,
    pub(crate) provider: Arc<CryptoProvider>,
    pub(crate) roots: Vec<Certificate>,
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
        let (names, hosts) = (&self.config.allowed_cns, &self.config.allowed_hostnames);
        let is_allowed = (names.is_empty() && hosts.is_empty())
            || names.iter().any(|name| leaf.common_name() == Some(name))
            || hosts.iter().any(|host| leaf.is_valid_for(host));
        if is_allowed {
            Ok(())
        } else {
            Err(CertificateError::ApplicationVerificationFailure.into())
        }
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
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.trust.config.insecure_skip_verify {
            let chain = parse_chain(iter::once(leaf).chain(intermediates))?;
            self.trust.verify(&chain, Remote::Server, now)?;
            if !chain[0].is_valid_for(&self.host) {
                return Err(unsupported(&format!(
                    "is not valid for the host {}; add that name to its subject alternative names",
                    self.host
                )));
            }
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
        let mut names = BTreeSet::from_iter(trust.roots.iter().map(|root| &root.subject_der));
        // A client withholds a certificate whose CA is not in the list, unless the list is empty.
        if names.iter().map(|name| 2 + name.len()).sum::<usize>() > CA_NAMES_BYTES_MAX {
            names.clear();
        }
        Self { ca_names: names.into_iter().map(|name| name.clone().into()).collect(), trust }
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
    let scheme = algorithms().mapping.iter().find(|(scheme, _)| *scheme == signature.scheme);
    if scheme.is_some_and(|(_, choices)| key.verifies(choices, message, signature.signature())) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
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
    leaf.key.defect.as_deref().map_or(Ok(()), |defect| Err(unsupported(defect)))?;
    Ok(leaf)
}

fn unsupported(defect: &str) -> Error {
    // The text can contain the names that the other side chose.
    let defect = crate::Error::Invalid(defect.replace(char::is_control, " "));
    CertificateError::Other(OtherError(Arc::new(defect))).into()
}
