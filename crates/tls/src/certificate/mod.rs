//! The contents of a certificate.

mod extensions;
mod grammar;
mod key;
mod names;
mod parse;

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use rustls::pki_types::CertificateDer;

use self::extensions::Extensions;
pub(crate) use self::key::UNCOMPRESSED_POINT;
use self::key::{Key, Signature};
use self::names::Name;
pub(crate) use self::names::ip;
#[cfg(feature = "certs")]
pub(crate) use self::names::is_hostname;
use crate::Error;
use crate::files::Contents;

/// The time before its expiry from which a certificate causes warnings.
pub const EXPIRY_WARNING: Duration = Duration::from_hours(30 * 24);

/// The prefix of the subject alternative name that names a member.
pub(crate) const MEMBER_URI: &str = "quorate://member/";

/// A parsed X.509 certificate.
#[derive(Clone, PartialEq, Eq)]
pub struct Certificate {
    pub(crate) der: CertificateDer<'static>,
    /// The serial number in big-endian order, without leading zeros.
    pub(crate) serial: Vec<u8>,
    /// The subject for messages, such as `CN=n1`.
    pub(crate) subject: String,
    pub(crate) subject_der: Vec<u8>,
    pub(crate) issuer_der: Vec<u8>,
    pub(crate) not_before: SystemTime,
    pub(crate) has_version_3: bool,
    pub(crate) key: Key,
    pub(crate) signature: Signature,
    pub(crate) extensions: Extensions,
    not_after: SystemTime,
    common_name: String,
}

impl Certificate {
    /// Reads the first certificate of a PEM file, without verifying it.
    pub fn read(path: &Path) -> Result<Self, Error> {
        Ok(Contents::read(path).certificates()?.swap_remove(0))
    }

    /// Returns the subject's common name, unless it is missing or empty.
    pub fn common_name(&self) -> Option<&str> {
        Some(self.common_name.as_str()).filter(|name| !name.is_empty())
    }

    /// Returns `NAME` of the first subject alternative name `quorate://member/NAME`.
    pub fn member_name(&self) -> Option<&str> {
        self.extensions.names.iter().find_map(|name| match name {
            Name::Uri(uri) => uri.strip_prefix(MEMBER_URI),
            Name::Dns(_) | Name::Email(_) | Name::Ip { .. } => None,
        })
    }

    /// Returns the DNS names, followed by the IP addresses.
    pub fn hosts(&self) -> Vec<String> {
        let mut hosts = Vec::new();
        for name in &self.extensions.names {
            match name {
                Name::Dns(domain) => hosts.push(domain.clone()),
                Name::Ip { address, .. } => hosts.push(address.to_string()),
                Name::Email(_) | Name::Uri(_) => {}
            }
        }

        hosts.sort_by_key(|host| ip(host).is_some());
        hosts
    }

    /// Returns whether a subject alternative name matches a DNS name or an IP address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        self.extensions.names.iter().any(|name| name.matches(host))
    }

    /// Returns the time at which the certificate expires, limited to the years 1970 to 9999.
    pub fn not_after(&self) -> SystemTime {
        self.not_after
    }

    /// Returns the serial number in hexadecimal.
    pub fn serial(&self) -> String {
        hex(&self.serial)
    }

    /// Parses a certificate in DER, without verifying it.
    pub fn parse(der: &[u8]) -> Result<Self, Error> {
        parse::certificate(der).map_err(|part| Error::Invalid(format!("malformed {part}")))
    }

    /// Returns the reason for which this certificate is refused in every role.
    pub(crate) fn defect(&self) -> Option<String> {
        if let Some(defect) = &self.key.defect {
            Some(defect.clone())
        } else if self.extensions.has_unknown_critical {
            Some("has an unsupported critical extension; issue it again without it".to_owned())
        } else {
            None
        }
    }
}

impl fmt::Debug for Certificate {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Certificate({:?}, serial {})", self.subject, self.serial())
    }
}

/// The certificate of a file that expires first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    /// The path of the file.
    pub file: PathBuf,
    /// The file's purpose: `certificate`, `client_certificate` or `ca`.
    pub kind: &'static str,
    /// The certificate's subject, such as `CN=n1`.
    pub subject: String,
    /// The time at which the certificate expires.
    pub not_after: SystemTime,
}

impl Expiry {
    /// Returns a warning if the certificate has expired, or expires within [`EXPIRY_WARNING`].
    pub fn warning(&self, now: SystemTime) -> Option<String> {
        if now + EXPIRY_WARNING < self.not_after {
            return None;
        }

        let verb = if self.not_after < now { "expired" } else { "expires" };
        let file = self.file.display();
        let time = humantime::format_rfc3339_seconds(self.not_after);
        Some(format!("the certificate '{}' in {file} {verb} at {time}; renew it", self.subject))
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
