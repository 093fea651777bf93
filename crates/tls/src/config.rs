//! The settings of one port or client.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use crate::Error;

/// The TLS settings of one port or client. Begin with [`Self::mutual`] or the default, and then
/// change single fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsConfig {
    /// The PEM file with this side's certificate, followed by any intermediate CAs.
    pub cert_file: Option<PathBuf>,
    /// The PEM file with the key of `cert_file`, in PKCS #1, PKCS #8 or SEC1.
    pub key_file: Option<PathBuf>,
    /// The certificate for outgoing connections, if it differs from `cert_file`.
    pub client_cert_file: Option<PathBuf>,
    /// The key of `client_cert_file`.
    pub client_key_file: Option<PathBuf>,
    /// The PEM file with the trusted CAs. If it is set, a server requires client certificates.
    /// Otherwise, outgoing connections trust the CAs of the operating system.
    pub trusted_ca_file: Option<PathBuf>,
    /// The file with revocation lists, in PEM or DER.
    pub crl_file: Option<PathBuf>,
    /// True if certificates identify clients. It needs `trusted_ca_file`.
    pub client_cert_auth: bool,
    /// The common names that the other side may have. An empty list allows all.
    pub allowed_cns: Vec<String>,
    /// The hosts of which the other side's certificate must match one. An empty list allows all.
    pub allowed_hostnames: Vec<String>,
    /// The oldest version. The default is TLS 1.2.
    pub min_version: Option<Version>,
    /// The newest version. The default is TLS 1.3.
    pub max_version: Option<Version>,
    /// The cipher suites for TLS 1.2, with Go's names. An empty list allows all.
    pub cipher_suites: Vec<String>,
    /// True if outgoing connections accept any certificate, including an attacker's.
    pub insecure_skip_verify: bool,
    /// The name that a server's certificate must have, instead of the host of its URL.
    pub server_name: Option<String>,
}

impl TlsConfig {
    /// Returns settings with which both sides need a certificate of the CA.
    pub fn mutual(
        ca: impl Into<PathBuf>,
        cert: impl Into<PathBuf>,
        key: impl Into<PathBuf>,
    ) -> Self {
        Self {
            trusted_ca_file: Some(ca.into()),
            cert_file: Some(cert.into()),
            key_file: Some(key.into()),
            client_cert_auth: true,
            ..Self::default()
        }
    }

    /// Checks that the settings agree with each other, without reading a file.
    pub fn check(&self) -> Result<(), Error> {
        let has_half_pair = self.cert_file.is_some() != self.key_file.is_some()
            || self.client_cert_file.is_some() != self.client_key_file.is_some();
        let has_common_names = !self.allowed_cns.is_empty();
        let has_hostnames = !self.allowed_hostnames.is_empty();
        let needs_ca = self.client_cert_auth || has_common_names || has_hostnames;

        let problem = if has_half_pair {
            "a certificate file and its key file belong together; set both"
        } else if needs_ca && self.trusted_ca_file.is_none() {
            "client certificates cannot be verified without a CA; set the trusted CA file"
        } else if has_common_names && has_hostnames {
            "allowed common names and allowed host names exclude each other; set only one list"
        } else if !self.has_version(Version::Tls12) && !self.has_version(Version::Tls13) {
            "the minimum TLS version is above the maximum; change one of them"
        } else if !self.has_version(Version::Tls12) && !self.cipher_suites.is_empty() {
            "the cipher suites of TLS 1.3 cannot be configured; remove the list, or allow TLS1.2"
        } else {
            return Ok(());
        };
        Err(Error::invalid(problem))
    }

    pub(crate) fn has_version(&self, version: Version) -> bool {
        self.min_version.is_none_or(|min| min <= version)
            && self.max_version.is_none_or(|max| version <= max)
    }
}

/// A version of TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Version {
    /// TLS 1.2.
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl FromStr for Version {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        match text {
            "TLS1.2" => Ok(Self::Tls12),
            "TLS1.3" => Ok(Self::Tls13),
            _ => Err(Error::Invalid(format!(
                "'{text}' is not a supported TLS version; use TLS1.2 or TLS1.3"
            ))),
        }
    }
}

impl fmt::Display for Version {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Self::Tls12 => "TLS1.2",
            Self::Tls13 => "TLS1.3",
        })
    }
}
