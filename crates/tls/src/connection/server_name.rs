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

use crate::HANDSHAKE_RECORD;

/// The type of the first handshake message.
const CLIENT_HELLO: usize = 1;
/// The size of the length that follows the type in a message's header.
const MESSAGE_LENGTH_BITS: u32 = 24;
const VERSION_AND_RANDOM_BYTES: usize = 34;
/// The type of the extension with the server name.
const SERVER_NAME: u8 = 0;
/// An extension type that IANA never assigns.
const RESERVED: u8 = 46;

/// The position in the records that a client sends.
#[derive(Default)]
pub(super) struct Records {
    /// The bytes of an incomplete header.
    header: Vec<u8>,
    /// The bytes until the end of the record.
    remaining: usize,
    is_handshake: bool,
    messages: Messages,
}

impl Records {
    /// Swaps the types in the next bytes. Only the first messages matter; later ones are encrypted.
    pub(super) fn swap(&mut self, bytes: &mut [u8]) {
        for byte in bytes {
            if self.remaining == 0 {
                self.read_header(*byte);
                continue;
            }

            self.remaining -= 1;
            if self.is_handshake && !self.messages.is_past_hello {
                *byte = self.messages.swap(*byte);
            }
        }
    }

    /// Reads one byte of a header, which has a type, a version of two bytes, and a length.
    fn read_header(&mut self, byte: u8) {
        self.header.push(byte);

        if let [kind, _, _, length_high, length_low] = self.header[..] {
            self.is_handshake = kind == HANDSHAKE_RECORD;
            self.remaining = u16::from_be_bytes([length_high, length_low]).into();
            self.header.clear();
        }
    }
}

/// Returns the original bytes of a server's transcript.
pub(crate) fn restore(transcript: &[u8]) -> Vec<u8> {
    Messages::default().swap_all(transcript)
}

/// Returns the cryptography for a server, whose transcripts undo the swap.
pub(crate) fn server_provider(provider: &CryptoProvider) -> CryptoProvider {
    // rustls needs static suites. They are leaked, so they are created only once.
    static SUITES: LazyLock<Vec<SupportedCipherSuite>> =
        LazyLock::new(|| aws_lc_rs::ALL_CIPHER_SUITES.iter().copied().map(restoring).collect());

    let mut cipher_suites = Vec::new();
    for original in &provider.cipher_suites {
        cipher_suites.extend(SUITES.iter().find(|suite| suite.suite() == original.suite()));
    }
    CryptoProvider { cipher_suites, ..provider.clone() }
}

/// Returns a copy of a suite that hashes its transcripts with [`Restoring`].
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
    /// The next field that matters.
    field: Field,
    /// The number of its bytes that were read.
    digits: usize,
    /// The value of those bytes.
    value: usize,
    /// The bytes to skip before that field.
    skipped: usize,
    /// The bytes until the end of the message.
    remaining: usize,
    is_past_hello: bool,
}

/// A number in a `ClientHello` that determines the position of the extensions.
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

impl Field {
    /// Returns the size in bytes.
    fn size(self) -> usize {
        match self {
            Self::Header => 4,
            Self::SessionLength | Self::CompressionLength => 1,
            Self::SuitesLength
            | Self::ExtensionsLength
            | Self::ExtensionType
            | Self::ExtensionLength => 2,
        }
    }
}

impl Messages {
    fn swap_all(&mut self, bytes: &[u8]) -> Vec<u8> {
        bytes.iter().map(|byte| self.swap(*byte)).collect()
    }

    /// Advances by one byte, and returns its replacement.
    fn swap(&mut self, byte: u8) -> u8 {
        // Both types begin with a zero byte, so only the second byte changes.
        let ends_small_type =
            self.field == Field::ExtensionType && self.digits == 1 && self.value == 0;
        self.advance(byte);

        match byte {
            SERVER_NAME if ends_small_type => RESERVED,
            RESERVED if ends_small_type => SERVER_NAME,
            _ => byte,
        }
    }

    fn advance(&mut self, byte: u8) {
        if self.is_in_hello() {
            self.remaining -= 1;
        }

        if self.skipped > 0 {
            self.skipped -= 1;
        } else {
            self.value = self.value << u8::BITS | usize::from(byte);
            self.digits += 1;
            if self.digits == self.field.size() {
                self.complete_field();
            }
        }

        // The message ends where its header says, even in the middle of a field.
        if self.is_in_hello() && self.remaining == 0 {
            *self = Self { is_past_hello: self.is_past_hello, ..Self::default() };
        }
    }

    fn is_in_hello(&self) -> bool {
        self.field != Field::Header
    }

    /// Moves to the next field. Most fields are the length of the bytes before the next one.
    fn complete_field(&mut self) {
        let value = self.value;
        match self.field {
            Field::Header => self.start_message(value),
            Field::SessionLength => self.skip_to(Field::SuitesLength, value),
            Field::SuitesLength => self.skip_to(Field::CompressionLength, value),
            Field::CompressionLength => self.skip_to(Field::ExtensionsLength, value),
            Field::ExtensionsLength => self.skip_to(Field::ExtensionType, 0),
            Field::ExtensionType => self.skip_to(Field::ExtensionLength, 0),
            Field::ExtensionLength => self.skip_to(Field::ExtensionType, value),
        }
    }

    /// Enters a `ClientHello`, or skips any other message.
    fn start_message(&mut self, header: usize) {
        let kind = header >> MESSAGE_LENGTH_BITS;
        let length = header & ((1 << MESSAGE_LENGTH_BITS) - 1);

        if kind == CLIENT_HELLO {
            self.remaining = length;
            self.skip_to(Field::SessionLength, VERSION_AND_RANDOM_BYTES);
        } else {
            self.is_past_hello = true;
            self.skip_to(Field::Header, length);
        }
    }

    fn skip_to(&mut self, field: Field, skipped: usize) {
        self.field = field;
        self.skipped = skipped;
        self.digits = 0;
        self.value = 0;
    }
}

/// A hash function for transcripts.
struct Restoring(&'static dyn Hash);

impl Hash for Restoring {
    fn start(&self) -> Box<dyn Context> {
        Box::new(Transcript { hash: self.0.start(), messages: Messages::default() })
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

/// A running hash that undoes the swap in its input.
struct Transcript {
    hash: Box<dyn Context>,
    messages: Messages,
}

impl Context for Transcript {
    fn fork_finish(&self) -> Output {
        self.hash.fork_finish()
    }

    fn fork(&self) -> Box<dyn Context> {
        Box::new(Self { hash: self.hash.fork(), messages: self.messages })
    }

    fn finish(self: Box<Self>) -> Output {
        self.hash.finish()
    }

    fn update(&mut self, bytes: &[u8]) {
        self.hash.update(&self.messages.swap_all(bytes));
    }
}
