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

/// The keys for one algorithm.
pub(super) enum Keys {
    Shared(Box<hmac::Key>),
    Pair { public: ParsedPublicKey, private: Option<PrivateKey> },
}

impl Keys {
    /// Reads the key files. Without a private key, the keys only verify.
    pub(super) fn load(
        method: &str,
        public: Option<&str>,
        private: Option<&str>,
    ) -> Result<Self, String> {
        use Algorithm::{Ecdsa, Ed25519, Rsa};
        let algorithm = match method {
            "HS256" => return Self::shared(hmac::HMAC_SHA256, private),
            "HS384" => return Self::shared(hmac::HMAC_SHA384, private),
            "HS512" => return Self::shared(hmac::HMAC_SHA512, private),
            "RS256" => Rsa(&named::RSA_PKCS1_SHA256, &named::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Rsa(&named::RSA_PKCS1_SHA384, &named::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Rsa(&named::RSA_PKCS1_SHA512, &named::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Rsa(&named::RSA_PSS_SHA256, &named::RSA_PSS_2048_8192_SHA256),
            "PS384" => Rsa(&named::RSA_PSS_SHA384, &named::RSA_PSS_2048_8192_SHA384),
            "PS512" => Rsa(&named::RSA_PSS_SHA512, &named::RSA_PSS_2048_8192_SHA512),
            "ES256" => Ecdsa(&named::ECDSA_P256_SHA256_FIXED_SIGNING),
            "ES384" => Ecdsa(&named::ECDSA_P384_SHA384_FIXED_SIGNING),
            "ES512" => Ecdsa(&named::ECDSA_P521_SHA512_FIXED_SIGNING),
            "EdDSA" => Ed25519,
            _ => {
                return Err(format!(
                    "sign-method '{method}' is unknown; use EdDSA, or one of HS, RS, PS and ES \
                     followed by 256, 384 or 512"
                ));
            }
        };
        let private = private.map(|path| find(path, "private", |pem| algorithm.private_key(pem)));
        let private = private.transpose()?;
        let public = match public {
            Some(path) => find(path, "public", |pem| match pem.parse_x509() {
                Ok(certificate) => algorithm.public_key(certificate.public_key().raw),
                Err(_) => algorithm.public_key(&pem.contents),
            })?,
            None => (private.as_ref().and_then(|key| algorithm.public_key(key.public_key())))
                .ok_or("no key is given; add priv-key=FILE, or pub-key=FILE to only verify")?,
        };
        let keys = Self::Pair { public, private };
        if keys.sign(b"probe").is_some_and(|signature| !keys.is_valid(b"probe", &signature)) {
            return Err("pub-key does not match priv-key; correct it, or omit it".into());
        }
        Ok(keys)
    }

    fn shared(algorithm: hmac::Algorithm, path: Option<&str>) -> Result<Self, String> {
        let secret = path.map(read).transpose()?.unwrap_or_default();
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

#[derive(Clone, Copy)]
enum Algorithm {
    Rsa(&'static dyn RsaEncoding, &'static RsaParameters),
    Ecdsa(&'static EcdsaSigningAlgorithm),
    Ed25519,
}

impl Algorithm {
    /// Parses PKCS #8, PKCS #1 or SEC 1.
    fn private_key(self, Pem { contents: der, .. }: &Pem) -> Option<PrivateKey> {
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
    Pem::iter_from_buffer(&text).map_while(Result::ok).find_map(|pem| parse(&pem)).ok_or_else(|| {
        format!(
            "{path} has no {kind} key for this sign-method; use an unencrypted PEM file with the \
             method's curve, or with an RSA key of at least 2048 bits"
        )
    })
}
