//! The parsers for certificates, keys and revocation lists. No error quotes a file's contents.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::parse_x509_crl;

use crate::trust::algorithms;
use crate::{Certificate, Error};

/// The size from which a file is refused, so that a wrong path cannot exhaust the memory.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The initial size of the buffer, which holds a usual file.
const USUAL_FILE_BYTES: usize = 4096;

/// The result of reading a file once.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) path: PathBuf,
    /// The bytes, or the reason for which they cannot be read.
    bytes: Result<Vec<u8>, String>,
}

impl Contents {
    /// Reads a file. An error is reported only once the contents are parsed.
    pub(crate) fn read(path: &Path) -> Self {
        Self { path: path.to_owned(), bytes: read_bounded(path) }
    }

    /// Returns at least one certificate.
    pub(crate) fn certificates(&self) -> Result<Vec<Certificate>, Error> {
        self.certificates_in(self.bytes()?)
    }

    /// Returns the certificates of a CA file, of which at least one is usable.
    pub(crate) fn authorities(&self) -> Result<Vec<Certificate>, Error> {
        let roots = self.certificates_in(&self.relabelled("CERTIFICATE")?)?;

        let mut defects = Vec::new();
        for root in &roots {
            if let Some(defect) = root.defect() {
                defects.push(self.refusal(root, &defect));
            }
        }
        if defects.len() == roots.len() {
            return Err(defects.swap_remove(0));
        }

        for error in defects {
            tracing::warn!(%error, "a CA is not trusted");
        }
        Ok(roots)
    }

    fn certificates_in(&self, pem: &[u8]) -> Result<Vec<Certificate>, Error> {
        let sections = self.sections::<CertificateDer<'_>>(pem)?;
        if sections.is_empty() {
            return Err(self.error("the file has no certificate; use a certificate in PEM format"));
        }

        let parsed: Result<_, _> = sections.iter().map(|der| Certificate::parse(der)).collect();
        parsed
            .map_err(|error| self.error(&format!("a certificate is invalid ({error}); replace it")))
    }

    /// Returns the first key. As in etcd, the format depends on the contents, not on the label.
    pub(crate) fn key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        let unusable =
            || self.error("the file has no usable private key; use a PEM key without a passphrase");

        let pem = self.relabelled("PRIVATE KEY")?;
        let section = PrivateKeyDer::from_pem_slice(&pem).map_err(|_| unusable())?;
        PrivateKeyDer::try_from(section.secret_der().to_vec()).map_err(|_| unusable())
    }

    /// Returns the serial numbers in all revocation lists.
    pub(crate) fn revoked_serials(&self) -> Result<Vec<Vec<u8>>, Error> {
        let mut lists = self.sections::<CertificateRevocationListDer<'_>>(self.bytes()?)?;
        if lists.is_empty() {
            // A file without PEM sections is one list in DER.
            lists.push(self.bytes()?.to_vec().into());
        }

        let mut serials = Vec::new();
        for der in &lists {
            let Ok(([], list)) = parse_x509_crl(der) else {
                return Err(self.error("the revocation list is invalid; use a CRL in PEM or DER"));
            };

            let revoked = list.iter_revoked_certificates();
            serials.extend(revoked.map(|revoked| revoked.serial().to_bytes_be()));
        }
        Ok(serials)
    }

    /// Returns the contents, in which each PEM label with the suffix `label` is reduced to it.
    fn relabelled(&self, label: &str) -> Result<Vec<u8>, Error> {
        let text = String::from_utf8_lossy(self.bytes()?);
        let suffix = format!(" {label}-----");

        let mut pem = String::new();
        for line in text.split(['\r', '\n']) {
            let trimmed = line.trim_end();
            match trimmed.split_once(' ') {
                Some((marker @ ("-----BEGIN" | "-----END"), _)) if trimmed.ends_with(&suffix) => {
                    pem.push_str(marker);
                    pem.push_str(&suffix);
                }
                _ => pem.push_str(line),
            }
            pem.push('\n');
        }
        Ok(pem.into_bytes())
    }

    fn sections<T: PemObject>(&self, pem: &[u8]) -> Result<Vec<T>, Error> {
        let sections: Result<_, _> = T::pem_slice_iter(pem).collect();
        sections.map_err(|_| self.error("a PEM section is incomplete or damaged; replace the file"))
    }

    fn bytes(&self) -> Result<&[u8], Error> {
        self.bytes.as_deref().map_err(|problem| self.error(problem))
    }

    fn refusal(&self, certificate: &Certificate, defect: &str) -> Error {
        self.error(&format!("the certificate '{}' {defect}", certificate.subject))
    }

    fn error(&self, problem: &str) -> Error {
        Error::file(&self.path, problem)
    }
}

fn read_bounded(path: &Path) -> Result<Vec<u8>, String> {
    let unreadable = |error| format!("cannot read the file: {error}; check its path and owner");

    let file = File::open(path).map_err(unreadable)?;
    let mut bytes = Vec::with_capacity(USUAL_FILE_BYTES);
    let length = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).map_err(unreadable)?;

    if length as u64 >= FILE_BYTES_MAX {
        return Err("the file is too large; check the path".to_owned());
    }
    Ok(bytes)
}

/// A certificate chain with its key.
#[derive(Clone)]
pub(crate) struct Identity {
    /// The certificate, followed by its intermediate CAs.
    pub(crate) chain: Vec<Certificate>,
    pub(crate) key: Arc<CertifiedKey>,
}

impl Identity {
    /// Parses a pair of files. Fails if they do not match, or if the first certificate is weak.
    pub(crate) fn parse(cert: &Contents, key: &Contents) -> Result<Self, Error> {
        let chain = cert.certificates()?;
        let leaf = &chain[0];
        if let Some(defect) = weakness(leaf) {
            return Err(cert.refusal(leaf, &defect));
        }

        // The other side may find a path without a weak intermediate CA.
        for intermediate in &chain[1..] {
            if let Some(defect) = weakness(intermediate) {
                let error = cert.refusal(intermediate, &defect);
                tracing::warn!(%error, "an intermediate CA is weak");
            }
        }

        let signer = any_supported_type(&key.key()?).map_err(|_| {
            key.error("the key is not supported; use ECDSA, Ed25519, or RSA with 2048 to 8192 bits")
        })?;
        if signer.public_key().is_none_or(|public| *public != *leaf.key.info) {
            return Err(key.error(&format!(
                "the key does not match the first certificate in {}; use a matching pair",
                cert.path.display()
            )));
        }

        let chain_der = chain.iter().map(|link| link.der.clone()).collect();
        Ok(Self { chain, key: Arc::new(CertifiedKey::new(chain_der, signer)) })
    }
}

/// Returns the reason for which the other side would refuse a certificate's key or signature.
fn weakness(certificate: &Certificate) -> Option<String> {
    if let Some(defect) = &certificate.key.defect {
        return Some(defect.clone());
    }

    // Nobody checks the signature of a self-signed certificate.
    if certificate.issuer_der == certificate.subject_der {
        return None;
    }
    certificate.signature.defect(algorithms().all)
}
