//! Hides the client's server name from rustls, which refuses names such as `n1:2379` or `etcd.0`.
//!
//! The server never uses that name. So the socket swaps the type of its extension with a reserved
//! type, which rustls skips. The transcript swaps the two types back. Both sides thus authenticate
//! the bytes that the client sent, and any mistake in this module makes the handshake fail.
//!
//! rustls 0.24 has the setting `InvalidSniPolicy`, which will replace this module.

use std::sync::LazyLock;

use rustls::crypto::hash::{Context, Hash, HashAlgorithm, Output};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider, aws_lc_rs};
use rustls::{SupportedCipherSuite, Tls12CipherSuite, Tls13CipherSuite};

use super::HANDSHAKE_RECORD;

const CLIENT_HELLO: usize = 1;
const VERSION_AND_RANDOM_BYTES: usize = 34;
const SERVER_NAME: u8 = 0;
/// An extension type that IANA never assigns.
const RESERVED: u8 = 46;

/// The position in the records that a client sends.
#[derive(Default)]
pub(super) struct Records {
    header: Vec<u8>,
    remaining: usize,
    is_handshake: bool,
    messages: Messages,
}

impl Records {
    /// Swaps the types in the next bytes. Only the first messages matter; later ones are encrypted.
    pub(super) fn swap(&mut self, bytes: &mut [u8]) {
        for byte in bytes {
            if self.remaining > 0 {
                self.remaining -= 1;
                if self.is_handshake && !self.messages.is_past_hello {
                    *byte = self.messages.swap(*byte);
                }
            } else if let [kind, _, _, high] = self.header[..] {
                self.is_handshake = kind == HANDSHAKE_RECORD;
                self.remaining = u16::from_be_bytes([high, *byte]).into();
                self.header.clear();
            } else {
                self.header.push(*byte);
            }
        }
    }
}

/// Returns the original bytes of a server's transcript.
pub(crate) fn restore(transcript: &[u8]) -> Vec<u8> {
    Messages::default().swap_all(transcript)
}

/// Returns the cryptography for a server, whose transcripts undo the swap.
pub(crate) fn server_provider(provider: &CryptoProvider) -> CryptoProvider {
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| aws_lc_rs::ALL_CIPHER_SUITES.iter().copied().map(restoring).collect());
    let suites = provider.cipher_suites.iter();
    let suites = suites.filter_map(|old| SUITES.iter().find(|new| new.suite() == old.suite()));
    CryptoProvider { cipher_suites: suites.copied().collect(), ..provider.clone() }
}

fn restoring(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let common = |old: &CipherSuiteCommon| CipherSuiteCommon {
        hash_provider: Box::leak(Box::new(Restoring(old.hash_provider))),
        ..*old
    };
    match suite {
        SupportedCipherSuite::Tls12(old) => {
            let new = Tls12CipherSuite { common: common(&old.common), ..*old };
            SupportedCipherSuite::Tls12(Box::leak(Box::new(new)))
        }
        SupportedCipherSuite::Tls13(old) => {
            let new = Tls13CipherSuite { common: common(&old.common), ..*old };
            SupportedCipherSuite::Tls13(Box::leak(Box::new(new)))
        }
    }
}

/// The position in a series of handshake messages (RFC 8446, section 4.1.2).
#[derive(Clone, Copy, Default)]
struct Messages {
    /// The next field, the number of its bytes that were read, and their value.
    field: Field,
    digits: usize,
    value: usize,
    /// The bytes before that number.
    skipped: usize,
    /// The bytes until the end of the message.
    remaining: usize,
    is_past_hello: bool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Field {
    #[default]
    Header,
    SessionLength,
    SuitesLength,
    CompressionLength,
    ExtensionsLength,
    ExtensionType,
    ExtensionLength,
}

impl Messages {
    fn swap_all(&mut self, bytes: &[u8]) -> Vec<u8> {
        bytes.iter().map(|byte| self.swap(*byte)).collect()
    }

    fn swap(&mut self, byte: u8) -> u8 {
        let is_type = (self.field, self.digits, self.value) == (Field::ExtensionType, 1, 0);
        if self.field != Field::Header {
            self.remaining -= 1;
        }
        if self.skipped > 0 {
            self.skipped -= 1;
        } else {
            self.read(byte);
        }
        if self.field != Field::Header && self.remaining == 0 {
            *self = Self { is_past_hello: self.is_past_hello, ..Self::default() };
        }
        match byte {
            SERVER_NAME if is_type => RESERVED,
            RESERVED if is_type => SERVER_NAME,
            _ => byte,
        }
    }

    fn read(&mut self, byte: u8) {
        (self.digits, self.value) = (self.digits + 1, self.value << 8 | usize::from(byte));
        (self.field, self.skipped) = match (self.field, self.digits) {
            (Field::Header, 4) if self.value >> 24 == CLIENT_HELLO => {
                self.remaining = self.value & 0xff_ffff;
                (Field::SessionLength, VERSION_AND_RANDOM_BYTES)
            }
            (Field::Header, 4) => {
                self.is_past_hello = true;
                (Field::Header, self.value & 0xff_ffff)
            }
            (Field::SessionLength, 1) => (Field::SuitesLength, self.value),
            (Field::SuitesLength, 2) => (Field::CompressionLength, self.value),
            (Field::CompressionLength, 1) => (Field::ExtensionsLength, self.value),
            (Field::ExtensionsLength, 2) => (Field::ExtensionType, 0),
            (Field::ExtensionType, 2) => (Field::ExtensionLength, 0),
            (Field::ExtensionLength, 2) => (Field::ExtensionType, self.value),
            _ => return,
        };
        (self.digits, self.value) = (0, 0);
    }
}

/// A hash function for transcripts.
struct Restoring(&'static dyn Hash);

impl Hash for Restoring {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Transcript(self.0.start(), Messages::default()))
    }

    fn hash(&self, bytes: &[u8]) -> Output {
        self.0.hash(bytes)
    }

    fn output_len(&self) -> usize {
        self.0.output_len()
    }

    fn algorithm(&self) -> HashAlgorithm {
        self.0.algorithm()
    }
}

struct Transcript(Box<dyn Context>, Messages);

impl Context for Transcript {
    fn fork_finish(&self) -> Output {
        self.0.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self(self.0.fork(), self.1))
    }

    fn finish(self: Box<Self>) -> Output {
        self.0.finish()
    }

    fn update(&mut self, bytes: &[u8]) {
        self.0.update(&self.1.swap_all(bytes));
    }
}
