//! Creates CAs, certificates and revocation lists. All new keys are ECDSA keys on P-256.

mod directory;
mod disk;
mod folders;
mod rotation;

use std::fmt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SanType,
};
use time::OffsetDateTime;

// These serve only `quorate certs`, whose commands their errors name.
#[doc(hidden)]
pub use self::directory::{Directory, Listing, ROOT};
pub use self::folders::Port;
#[doc(hidden)]
pub use self::rotation::Step;
use crate::certificate::{MEMBER_URI, hex, ip, is_hostname};
use crate::files::{Contents, Identity};
use crate::{Certificate, Error};

/// The default lifetime of a certificate.
pub const LIFETIME: Duration = Duration::from_hours(365 * 24);
/// The lifetime of the CAs of a [`Directory`].
pub const CA_LIFETIME: Duration = LIFETIME.saturating_mul(10);

/// The longest lifetime, which keeps every date within the four digits of a year.
const LIFETIME_MAX: Duration = LIFETIME.saturating_mul(1000);

/// The period in which a certificate is valid.
#[derive(Clone, Copy, Debug)]
pub struct Validity {
    /// The start of the period.
    pub not_before: SystemTime,
    /// The end of the period.
    pub not_after: SystemTime,
}

impl Validity {
    /// Returns a period that ends after `lifetime`, and after at most 1,000 years. It began an hour
    /// ago, because clocks differ.
    pub fn from_now(lifetime: Duration) -> Self {
        let now = SystemTime::now();
        let lifetime = lifetime.min(LIFETIME_MAX);
        Self { not_before: now - Duration::from_hours(1), not_after: now + lifetime }
    }
}

/// The names and purposes of a certificate.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The common name.
    pub common_name: String,
    /// The DNS names and IP addresses.
    pub hosts: Vec<String>,
    /// The only member that may use the certificate.
    pub member_name: Option<String>,
    /// The roles in a handshake.
    pub usage: Usage,
}

/// The roles that a certificate may have in a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Usage {
    /// Only the client's role.
    Client,
    /// Only the server's role.
    Server,
    /// Both roles.
    Peer,
}

impl Subject {
    /// Describes the certificate of a user.
    pub fn client(name: &str) -> Self {
        Self { common_name: name.into(), hosts: vec![], member_name: None, usage: Usage::Client }
    }

    /// Describes the certificate of a client port. It cannot act as a user.
    pub fn server(name: &str, hosts: &[impl AsRef<str>]) -> Self {
        let hosts = hosts.iter().map(|host| host.as_ref().to_owned()).collect();
        Self { hosts, usage: Usage::Server, ..Self::client(name) }
    }

    /// Describes the certificate with which the member `name` talks to other members.
    pub fn peer(name: &str, hosts: &[impl AsRef<str>]) -> Self {
        Self { member_name: Some(name.into()), usage: Usage::Peer, ..Self::server(name, hosts) }
    }

    /// Returns the contents of a leaf certificate for this subject. Fails if a name is invalid.
    fn params(&self, validity: Validity) -> Result<CertificateParams, Error> {
        let mut params = params(&self.common_name, validity)?;

        for host in &self.hosts {
            let name = alternative_name(host)?;
            if !params.subject_alt_names.contains(&name) {
                params.subject_alt_names.push(name);
            }
        }
        if let Some(member) = &self.member_name {
            let uri = format!("{MEMBER_URI}{member}").try_into().map_err(failed)?;
            params.subject_alt_names.push(SanType::URI(uri));
        }

        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match self.usage {
            Usage::Client => vec![ClientAuth],
            Usage::Server => vec![ServerAuth],
            // A member both accepts and dials its peers with this certificate.
            Usage::Peer => vec![ServerAuth, ClientAuth],
        };
        Ok(params)
    }
}

/// Returns the subject alternative name for an IP address, a DNS name or a wildcard.
fn alternative_name(host: &str) -> Result<SanType, Error> {
    if let Some(address) = ip(host) {
        return Ok(SanType::IpAddress(address.to_canonical()));
    }

    // A name that has only numbers is a mistyped address.
    let domain = host.strip_prefix("*.").unwrap_or(host);
    let is_number = domain.split('.').all(|label| label.parse::<u64>().is_ok());
    if is_number || !is_hostname(domain.strip_suffix('.').unwrap_or(domain)) {
        return Err(Error::Invalid(format!(
            "'{host}' is not a host; use a DNS name or an IP address, without a scheme or a port"
        )));
    }

    Ok(SanType::DnsName(host.try_into().map_err(failed)?))
}

/// A certificate with its key.
#[derive(Clone)]
pub struct Issued {
    /// The certificate in PEM format.
    pub cert_pem: String,
    /// The private key in PEM format.
    pub key_pem: String,
    /// The parsed certificate.
    pub certificate: Certificate,
}

impl Issued {
    /// Replaces each of the two files atomically. Only the owner can read the key.
    pub fn write(&self, cert_file: &Path, key_file: &Path) -> Result<(), Error> {
        disk::write(key_file, &self.key_pem, disk::PRIVATE)?;
        disk::write(cert_file, &self.cert_pem, disk::PUBLIC)
    }

    fn new(signed: &rcgen::Certificate, key: &KeyPair) -> Result<Self, Error> {
        let certificate = Certificate::parse(signed.der()).map_err(failed)?;
        Ok(Self { cert_pem: signed.pem(), key_pem: key.serialize_pem(), certificate })
    }

    fn self_signed(params: &CertificateParams) -> Result<Self, Error> {
        let key = new_key()?;
        Self::new(&params.self_signed(&key).map_err(failed)?, &key)
    }

    fn read(cert_file: &Path, key_file: &Path) -> Result<Self, Error> {
        let mut identity = Identity::parse(&Contents::read(cert_file), &Contents::read(key_file))?;
        Ok(Self {
            cert_pem: disk::read(cert_file)?,
            key_pem: disk::read(key_file)?,
            certificate: identity.chain.swap_remove(0),
        })
    }

    fn key(&self) -> Result<KeyPair, Error> {
        KeyPair::from_pem(&self.key_pem).map_err(failed)
    }
}

impl fmt::Debug for Issued {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.certificate.fmt(formatter)
    }
}

/// A certificate authority with its key.
#[derive(Clone, Debug)]
pub struct Authority {
    issued: Issued,
}

impl Authority {
    /// Creates a CA. Its name gets a random suffix, which distinguishes it from its successors.
    pub fn new(name: &str, validity: Validity) -> Result<Self, Error> {
        let suffix = hex(&random::<4>()?);
        let mut params = params(&format!("{name} {suffix}"), validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        Ok(Self { issued: Issued::self_signed(&params)? })
    }

    /// Returns the CA's certificate in PEM format.
    pub fn cert_pem(&self) -> &str {
        &self.issued.cert_pem
    }

    /// Issues a certificate for a new key.
    pub fn issue(&self, subject: &Subject, validity: Validity) -> Result<Issued, Error> {
        self.sign(subject, validity, &new_key()?)
    }

    /// Returns a revocation list in PEM format, with the certificates in `revoked` of this CA.
    pub fn revocation_list(&self, revoked: &[Certificate]) -> Result<String, Error> {
        let now = OffsetDateTime::now_utc();
        let entry = |certificate: &Certificate| RevokedCertParams {
            serial_number: certificate.serial.clone().into(),
            revocation_time: now,
            reason_code: None,
            invalidity_date: None,
        };

        let own = revoked.iter().filter(|certificate| self.has_issued(certificate));
        let list = CertificateRevocationListParams {
            this_update: now,
            next_update: now + CA_LIFETIME,
            // The number must grow with each list, and the time needs no stored counter.
            crl_number: now.unix_timestamp_nanos().to_be_bytes().to_vec().into(),
            issuing_distribution_point: None,
            revoked_certs: own.map(entry).collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };

        let signed = list.signed_by(&self.issuer()?).map_err(failed)?;
        signed.pem().map_err(failed)
    }

    fn has_issued(&self, certificate: &Certificate) -> bool {
        certificate.issuer_der == self.issued.certificate.subject_der
    }

    fn sign(&self, subject: &Subject, validity: Validity, key: &KeyPair) -> Result<Issued, Error> {
        let signed = subject.params(validity)?.signed_by(key, &self.issuer()?).map_err(failed)?;
        Issued::new(&signed, key)
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>, Error> {
        Issuer::from_ca_cert_der(&self.issued.certificate.der, self.issued.key()?).map_err(failed)
    }
}

/// Returns the fields that every certificate has, with a random serial number.
fn params(common_name: &str, validity: Validity) -> Result<CertificateParams, Error> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.serial_number = Some(random::<16>()?.to_vec().into());
    params.not_before = validity.not_before.into();
    params.not_after = validity.not_after.into();
    Ok(params)
}

fn new_key() -> Result<KeyPair, Error> {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn random<const N: usize>() -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    aws_lc_rs::rand::fill(&mut bytes).map_err(failed)?;
    Ok(bytes)
}

fn failed(error: impl fmt::Display) -> Error {
    Error::Invalid(format!("cannot create a certificate: {error}"))
}
