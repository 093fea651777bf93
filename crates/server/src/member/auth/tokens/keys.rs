//! The algorithms and key files of JSON Web Tokens (RFC 7518 §3).

use std::fs;

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self as named, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey,
    RsaEncoding, RsaKeyPair, RsaParameters,
};
use x509_parser::pem::Pem;

/// The minimum size of a shared secret. One token is enough to guess a short secret offline.
const SECRET_BYTES_MIN: usize = 32;

/// The message whose signature shows that a private and a public key belong together.
const PROBE: &[u8] = b"probe";

/// The keys for one algorithm.
pub(super) enum Keys {
    Shared(Box<hmac::Key>),
    Pair { public: ParsedPublicKey, private: Option<PrivateKey> },
}

impl Keys {
    /// Reads the key files. Without a private key, the keys only verify.
    pub(super) fn load(
        method: &str,
        public_path: Option<&str>,
        private_path: Option<&str>,
    ) -> Result<Self, String> {
        if let Some(algorithm) = hmac_algorithm(method) {
            return Self::shared(algorithm, private_path);
        }

        match Algorithm::of(method) {
            Some(algorithm) => Self::pair(algorithm, public_path, private_path),
            None => Err(format!(
                "sign-method '{method}' is unknown; use EdDSA, or one of HS, RS, PS and ES \
                 followed by 256, 384 or 512"
            )),
        }
    }

    /// Reads a pair of keys. Without its own file, the public key is derived from the private one.
    fn pair(
        algorithm: Algorithm,
        public_path: Option<&str>,
        private_path: Option<&str>,
    ) -> Result<Self, String> {
        let private = match private_path {
            Some(path) => Some(find(path, "private", |pem| algorithm.private_key(pem))?),
            None => None,
        };
        let public = match public_path {
            Some(path) => find(path, "public", |pem| algorithm.public_key_in(pem))?,
            None => private
                .as_ref()
                .and_then(|key| algorithm.public_key(key.public_key()))
                .ok_or("no key is given; add priv-key=FILE, or pub-key=FILE to only verify")?,
        };

        // With keys that do not match, the member would reject every token that it issues.
        let keys = Self::Pair { public, private };
        if let Some(signature) = keys.sign(PROBE)
            && !keys.is_valid(PROBE, &signature)
        {
            return Err("pub-key does not match priv-key; correct it, or omit it".into());
        }
        Ok(keys)
    }

    /// Reads a shared secret, which is the whole content of its file.
    fn shared(algorithm: hmac::Algorithm, path: Option<&str>) -> Result<Self, String> {
        let secret = match path {
            Some(path) => read(path)?,
            None => Vec::new(),
        };
        if secret.len() < SECRET_BYTES_MIN {
            return Err(format!(
                "the secret is missing or too short; set priv-key to a file of at least \
                 {SECRET_BYTES_MIN} random bytes"
            ));
        }

        Ok(Self::Shared(Box::new(hmac::Key::new(algorithm, &secret))))
    }

    /// Returns the signature, or `None` without a private key.
    pub(super) fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Shared(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Self::Pair { private, .. } => private.as_ref()?.sign(message),
        }
    }

    pub(super) fn is_valid(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Self::Shared(key) => hmac::verify(key, message, signature).is_ok(),
            Self::Pair { public, .. } => public.verify_sig(message, signature).is_ok(),
        }
    }
}

/// Returns the algorithm of a `sign-method` that uses a shared secret.
fn hmac_algorithm(method: &str) -> Option<hmac::Algorithm> {
    match method {
        "HS256" => Some(hmac::HMAC_SHA256),
        "HS384" => Some(hmac::HMAC_SHA384),
        "HS512" => Some(hmac::HMAC_SHA512),
        _ => None,
    }
}

/// An algorithm that uses a pair of keys.
#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static dyn RsaEncoding, &'static RsaParameters),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

impl Algorithm {
    /// Returns the algorithm that a `sign-method` names.
    fn of(method: &str) -> Option<Self> {
        Some(match method {
            "RS256" => Self::Rsa(&named::RSA_PKCS1_SHA256, &named::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&named::RSA_PKCS1_SHA384, &named::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&named::RSA_PKCS1_SHA512, &named::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&named::RSA_PSS_SHA256, &named::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&named::RSA_PSS_SHA384, &named::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&named::RSA_PSS_SHA512, &named::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Ecdsa(&named::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => Self::Ecdsa(&named::ECDSA_P384_SHA384_FIXED_SIGNING),
            "ES512" => Self::Ecdsa(&named::ECDSA_P521_SHA512_FIXED_SIGNING),
            "EdDSA" => Self::Ed25519,
            _ => return None,
        })
    }

    /// Parses PKCS #8, PKCS #1 or SEC 1.
    fn private_key(self, pem: &Pem) -> Option<PrivateKey> {
        let der = &pem.contents;
        let key = match self {
            Self::Rsa(encoding, _) => RsaKeyPair::from_pkcs8(der)
                .or_else(|_| RsaKeyPair::from_der(der))
                .map(|key| PrivateKey::Rsa(key, encoding)),
            Self::Ecdsa(curve) => {
                EcdsaKeyPair::from_private_key_der(curve, der).map(PrivateKey::Ecdsa)
            }
            Self::Ed25519 => Ed25519KeyPair::from_pkcs8(der).map(PrivateKey::Ed25519),
        };
        key.ok()
    }

    /// Parses the public key in a PEM block, which holds either a certificate or only the key.
    fn public_key_in(self, pem: &Pem) -> Option<ParsedPublicKey> {
        match pem.parse_x509() {
            Ok(certificate) => self.public_key(certificate.public_key().raw),
            Err(_) => self.public_key(&pem.contents),
        }
    }

    fn public_key(self, der: &[u8]) -> Option<ParsedPublicKey> {
        match self {
            Self::Rsa(_, parameters) => ParsedPublicKey::new(parameters, der).ok(),
            Self::Ecdsa(curve) => ParsedPublicKey::new(&**curve, der).ok(),
            Self::Ed25519 => ParsedPublicKey::new(&named::ED25519, der).ok(),
        }
    }
}

pub(super) enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl PrivateKey {
    fn public_key(&self) -> &[u8] {
        match self {
            Self::Rsa(key, _) => key.public_key().as_ref(),
            Self::Ecdsa(key) => key.public_key().as_ref(),
            Self::Ed25519(key) => key.public_key().as_ref(),
        }
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        match self {
            Self::Rsa(key, encoding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*encoding, &random, message, &mut signature).ok()?;
                Some(signature)
            }
            Self::Ecdsa(key) => Some(key.sign(&random, message).ok()?.as_ref().to_vec()),
            Self::Ed25519(key) => Some(key.try_sign(message).ok()?.as_ref().to_vec()),
        }
    }
}

fn read(path: &str) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("{path} cannot be read: {error}"))
}

/// Returns the first key in a PEM file that `parse` accepts.
fn find<T>(path: &str, kind: &str, parse: impl Fn(&Pem) -> Option<T>) -> Result<T, String> {
    let text = read(path)?;

    let mut blocks = Pem::iter_from_buffer(&text).map_while(Result::ok);
    blocks.find_map(|pem| parse(&pem)).ok_or_else(|| {
        format!(
            "{path} has no {kind} key for this sign-method; use an unencrypted PEM file with the \
             method's curve, or with an RSA key of at least 2048 bits"
        )
    })
}
