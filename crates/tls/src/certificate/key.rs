//! Public keys, and the signatures that they verify. AWS-LC does the cryptography.

use std::ops::RangeInclusive;

use aws_lc_rs::signature::{self, ED25519_PUBLIC_KEY_LEN, ParsedPublicKey, VerificationAlgorithm};
use rustls::pki_types::{SignatureVerificationAlgorithm, alg_id};
use x509_parser::asn1_rs::{Any, FromDer, Oid, Tag, ToDer, oid};
use x509_parser::num_bigint::BigUint;
use x509_parser::oid_registry::{OID_PKCS1_MD5WITHRSAENC, OID_PKCS1_SHA1WITHRSA};
use x509_parser::prelude::{SubjectPublicKeyInfo, X509Certificate};
use x509_parser::public_key::RSAPublicKey;

use super::grammar;

/// The signature algorithms that one check may use.
pub(crate) type Algorithms<'a> = &'a [&'static dyn SignatureVerificationAlgorithm];

/// The first byte of a point on a curve that has both of its coordinates (SEC 1, section 2.3.3).
pub(crate) const UNCOMPRESSED_POINT: u8 = 4;

const RSA_BITS: RangeInclusive<u64> = 2048..=8192;
const KEYS: &str = "use RSA with 2048 to 8192 bits, ECDSA on P-256, P-384 or P-521, or Ed25519";

const ECDSA_WITH_SHA1: Oid<'static> = oid!(1.2.840.10045.4.1);
/// The common prefix of ECDSA with SHA-256, SHA-384 and SHA-512.
const ECDSA_WITH_SHA2: Oid<'static> = oid!(1.2.840.10045.4.3);

/// The public key of a certificate.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key {
    /// The encoded `SubjectPublicKeyInfo`.
    pub(crate) info: Vec<u8>,
    /// The reason for which the key is refused.
    pub(crate) defect: Option<String>,
}

impl Key {
    /// Returns `None` if the key is malformed. A key that is merely weak gets a defect instead.
    pub(super) fn parse(info: &SubjectPublicKeyInfo<'_>) -> Option<Self> {
        let algorithm = key_algorithm(info)?;
        let bytes = &*info.subject_public_key.data;

        let refused_kind = if algorithm == *alg_id::RSA_ENCRYPTION {
            refused_rsa_size(rsa_bits(bytes)?)
        } else if let Some(curve) = curve(&algorithm) {
            if !is_point_on(curve, bytes) {
                return None;
            }
            None
        } else if algorithm == *alg_id::ED25519 {
            if bytes.len() != ED25519_PUBLIC_KEY_LEN {
                return None;
            }
            None
        } else {
            Some("a key of a weak or unsupported type".to_owned())
        };

        let defect = refused_kind.map(|kind| format!("has {kind}; {KEYS}"));
        Some(Self { info: info.raw.to_vec(), defect })
    }

    /// Returns whether one of the algorithms suits this key, and accepts the signature.
    pub(crate) fn verifies(
        &self,
        algorithms: Algorithms<'_>,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        if self.defect.is_some() {
            return false;
        }
        let Ok((_, info)) = SubjectPublicKeyInfo::from_der(&self.info) else { return false };
        let Some(kind) = key_algorithm(&info) else { return false };

        let key = &info.subject_public_key.data;
        let suitable = algorithms.iter().find(|algorithm| *algorithm.public_key_alg_id() == *kind);
        suitable
            .is_some_and(|algorithm| algorithm.verify_signature(key, message, signature).is_ok())
    }
}

/// Returns the size of the modulus of a valid RSA key.
fn rsa_bits(bytes: &[u8]) -> Option<u64> {
    grammar::check(grammar::RSA_KEY, bytes).ok()?;
    let (_, key) = RSAPublicKey::from_der(bytes).ok()?;
    if key.try_exponent().ok()? == 0 {
        return None;
    }

    // The library's `key_size` is wrong unless the modulus fills its first byte.
    Some(BigUint::from_bytes_be(key.modulus).bits())
}

/// Describes an RSA key if its size is refused.
fn refused_rsa_size(bits: u64) -> Option<String> {
    if RSA_BITS.contains(&bits) {
        None
    } else if bits < *RSA_BITS.start() {
        Some(format!("a weak RSA key of {bits} bits"))
    } else {
        Some(format!("an RSA key of {bits} bits"))
    }
}

/// Returns an algorithm on the curve of an ECDSA key, if that curve is supported.
fn curve(key_algorithm: &[u8]) -> Option<&'static dyn VerificationAlgorithm> {
    if key_algorithm == &*alg_id::ECDSA_P256 {
        Some(&signature::ECDSA_P256_SHA256_ASN1)
    } else if key_algorithm == &*alg_id::ECDSA_P384 {
        Some(&signature::ECDSA_P384_SHA384_ASN1)
    } else if key_algorithm == &*alg_id::ECDSA_P521 {
        Some(&signature::ECDSA_P521_SHA512_ASN1)
    } else {
        None
    }
}

fn is_point_on(curve: &'static dyn VerificationAlgorithm, bytes: &[u8]) -> bool {
    // AWS-LC also accepts compressed points, which Go refuses.
    bytes.first() == Some(&UNCOMPRESSED_POINT) && ParsedPublicKey::new(curve, bytes).is_ok()
}

/// The issuer's signature of a certificate.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Signature {
    /// The signed part of the certificate.
    body: Vec<u8>,
    /// The algorithm with its parameters, in the encoding of rustls.
    algorithm: Vec<u8>,
    /// The name of the algorithm's hash function, if that is known to be weak.
    weak_hash: Option<&'static str>,
    value: Vec<u8>,
}

impl Signature {
    pub(super) fn new(certificate: &X509Certificate<'_>) -> Option<Self> {
        let id = &certificate.signature_algorithm.algorithm;
        let mut parameters = certificate.signature_algorithm.parameters.as_ref();

        // Some versions of Java append a NULL to the identifiers of ECDSA.
        if id.starts_with(&ECDSA_WITH_SHA2) && parameters.is_some_and(is_null) {
            parameters = None;
        }

        Some(Self {
            body: certificate.tbs_certificate.as_ref().to_vec(),
            algorithm: encode_algorithm(id, parameters)?,
            weak_hash: weak_hash(id),
            value: certificate.signature_value.data.to_vec(),
        })
    }

    /// Returns whether `key` has made this signature, with a supported algorithm.
    pub(crate) fn is_by(&self, key: &Key, supported: Algorithms<'_>) -> bool {
        key.verifies(&self.algorithms(supported), &self.body, &self.value)
    }

    /// Returns the reason for which the signature's algorithm is refused.
    pub(crate) fn defect(&self, supported: Algorithms<'_>) -> Option<String> {
        if !self.algorithms(supported).is_empty() {
            return None;
        }

        let name = match self.weak_hash {
            Some(hash) => format!("{hash}, which is weak"),
            None => "an unsupported algorithm".to_owned(),
        };
        Some(format!("is signed with {name}; issue it again with SHA-256"))
    }

    /// Returns the implementations of this signature's algorithm, one for each type of key.
    fn algorithms(&self, all: Algorithms<'_>) -> Vec<&'static dyn SignatureVerificationAlgorithm> {
        let all = all.iter().copied();
        all.filter(|algorithm| *algorithm.signature_alg_id() == *self.algorithm).collect()
    }
}

fn weak_hash(algorithm: &Oid<'_>) -> Option<&'static str> {
    if *algorithm == OID_PKCS1_MD5WITHRSAENC {
        Some("MD5")
    } else if *algorithm == OID_PKCS1_SHA1WITHRSA || *algorithm == ECDSA_WITH_SHA1 {
        Some("SHA-1")
    } else {
        None
    }
}

fn is_null(value: &Any<'_>) -> bool {
    let is_simple = value.header.is_universal() && value.header.is_primitive();
    is_simple && value.tag() == Tag::Null && value.data.is_empty()
}

fn key_algorithm(info: &SubjectPublicKeyInfo<'_>) -> Option<Vec<u8>> {
    encode_algorithm(&info.algorithm.algorithm, info.algorithm.parameters.as_ref())
}

/// Returns the contents of an `AlgorithmIdentifier`, by which rustls identifies an algorithm.
fn encode_algorithm(id: &Oid<'_>, parameters: Option<&Any<'_>>) -> Option<Vec<u8>> {
    let mut der = id.to_der_vec().ok()?;
    if let Some(parameters) = parameters {
        parameters.write_der(&mut der).ok()?;
    }
    Some(der)
}
