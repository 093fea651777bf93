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

use crate::error::VERSION_1;
use crate::{Certificate, Error};

const FILE_BYTES_MAX: u64 = 64 << 20;

/// The result of reading a file once.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Contents {
    pub(crate) path: PathBuf,
    bytes: Result<Vec<u8>, String>,
}

impl Contents {
    pub(crate) fn read(path: &Path) -> Self {
        let mut bytes = Vec::with_capacity(4096);
        let read =
            File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes));
        let bytes = match read {
            Ok(length) if (length as u64) < FILE_BYTES_MAX => Ok(bytes),
            Ok(_) => Err("the file is too large; check the path".to_owned()),
            Err(error) => Err(format!("cannot read the file: {error}; check its path and owner")),
        };
        Self { path: path.to_owned(), bytes }
    }

    /// Returns at least one certificate.
    pub(crate) fn certificates(&self) -> Result<Vec<Certificate>, Error> {
        let sections = self.sections::<CertificateDer<'_>>()?;
        if sections.is_empty() {
            return Err(self.error("the file has no certificate; use a certificate in PEM format"));
        }
        let parsed: Result<_, _> = sections.iter().map(|der| Certificate::parse(der)).collect();
        parsed
            .map_err(|error| self.error(&format!("a certificate is invalid ({error}); replace it")))
    }

    pub(crate) fn key(&self) -> Result<PrivateKeyDer<'static>, Error> {
        PrivateKeyDer::from_pem_slice(self.bytes()?).map_err(|_| {
            self.error("the file has no usable private key; use a PEM key without a passphrase")
        })
    }

    /// Returns the serial numbers in all revocation lists.
    pub(crate) fn revoked_serials(&self) -> Result<Vec<Vec<u8>>, Error> {
        let mut lists = self.sections::<CertificateRevocationListDer<'_>>()?;
        if lists.is_empty() {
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

    fn sections<T: PemObject>(&self) -> Result<Vec<T>, Error> {
        let sections: Result<_, _> = T::pem_slice_iter(self.bytes()?).collect();
        sections.map_err(|_| self.error("a PEM section is incomplete or damaged; replace the file"))
    }

    fn bytes(&self) -> Result<&[u8], Error> {
        self.bytes.as_deref().map_err(|problem| self.error(problem))
    }

    fn error(&self, problem: &str) -> Error {
        Error::file(&self.path, problem)
    }
}

/// A certificate chain with its key.
#[derive(Clone)]
pub(crate) struct Identity {
    /// The certificate, followed by its intermediate CAs.
    pub(crate) chain: Vec<Certificate>,
    pub(crate) key: Arc<CertifiedKey>,
}

impl Identity {
    pub(crate) fn parse(cert: &Contents, key: &Contents) -> Result<Self, Error> {
        let chain = cert.certificates()?;
        if chain[0].is_version_1 {
            return Err(cert.error(&format!("the certificate {VERSION_1}")));
        }
        let signer = any_supported_type(&key.key()?).map_err(|_| {
            key.error("the key is not supported; use ECDSA, Ed25519, or RSA with 2048 to 8192 bits")
        })?;
        let pair = CertifiedKey::new(chain.iter().map(|link| link.der.clone()).collect(), signer);
        match pair.keys_match() {
            Ok(()) => Ok(Self { chain, key: Arc::new(pair) }),
            Err(rustls::Error::InconsistentKeys(_)) => Err(key.error(&format!(
                "the key does not match the first certificate in {}; use a matching pair",
                cert.path.display()
            ))),
            Err(error) => Err(cert.error(&format!("{error}; issue the certificate again"))),
        }
    }
}
