//! The conversion of DER into a [`Certificate`]. It refuses all that Go's parser refuses.
//!
//! [`grammar`] checks the encoding, `x509-parser` decodes it, and this module checks the values.
//! The exception is a key of an unsupported type. It stays unchecked, and is refused in every path.

use std::time::{Duration, SystemTime};

use x509_parser::asn1_rs::{Any, Tag};
use x509_parser::nom::{self, Parser};
use x509_parser::oid_registry::OID_X509_COMMON_NAME;
use x509_parser::prelude::{
    X509Certificate, X509CertificateParser, X509Error, X509Name, X509Version,
};

use super::Certificate;
use super::extensions::Extensions;
use super::grammar::{
    self, ALGORITHM_PART, ENCODING, EXTENSION_PART, ISSUER_PART, KEY_PART, Malformed, SUBJECT_PART,
    VALIDITY_PART, VERSION_PART,
};
use super::key::{Key, Signature};

/// Returns a certificate, or the name of its malformed part.
pub(super) fn certificate(der: &[u8]) -> Result<Certificate, Malformed> {
    let decoded = decode(der)?;
    let body = &decoded.tbs_certificate;

    // Older versions have no extensions. Go ignores any that they contain.
    let extensions = match body.version {
        X509Version::V1 | X509Version::V2 => Extensions::default(),
        X509Version::V3 => Extensions::parse(body.extensions()).ok_or(EXTENSION_PART)?,
        _ => return Err(VERSION_PART),
    };

    // The signature covers only the inner copy of the algorithm.
    if body.signature != decoded.signature_algorithm {
        return Err(ALGORITHM_PART);
    }

    // The issuer's name is only compared as bytes, but Go also refuses its invalid strings.
    common_name(&body.issuer).ok_or(ISSUER_PART)?;

    Ok(Certificate {
        der: der.to_vec().into(),
        serial: body.serial.to_bytes_be(),
        common_name: common_name(&body.subject).ok_or(SUBJECT_PART)?,
        subject: body.subject.to_string(),
        subject_der: body.subject.as_raw().to_vec(),
        issuer_der: body.issuer.as_raw().to_vec(),
        not_before: body.validity.not_before.to_datetime().into(),
        not_after: printable(body.validity.not_after.to_datetime().into()),
        has_version_3: body.version == X509Version::V3,
        key: Key::parse(&body.subject_pki).ok_or(KEY_PART)?,
        signature: Signature::new(&decoded).ok_or(ALGORITHM_PART)?,
        extensions,
    })
}

/// Decodes everything but the values of the extensions, which have grammars of their own.
fn decode(der: &[u8]) -> Result<X509Certificate<'_>, Malformed> {
    grammar::check(grammar::CERTIFICATE, der)?;

    let mut parser = X509CertificateParser::new().with_deep_parse_extensions(false);
    match parser.parse(der) {
        Ok((_, certificate)) => Ok(certificate),
        Err(nom::Err::Error(X509Error::InvalidDate)) => Err(VALIDITY_PART),
        Err(_) => Err(ENCODING),
    }
}

/// Returns the common name, which is empty if it is missing, or `None` if any string is invalid.
/// Like etcd, it returns the last of several common names.
fn common_name(name: &X509Name<'_>) -> Option<String> {
    let mut common_name = String::new();
    for attribute in name.iter_attributes() {
        if is_ignored(attribute.attr_value()) {
            continue;
        }

        let value = text(attribute.attr_value())?;
        if *attribute.attr_type() == OID_X509_COMMON_NAME {
            common_name = value;
        }
    }
    Some(common_name)
}

/// Returns whether Go accepts an attribute with this value, but does not decode it as a string.
fn is_ignored(value: &Any<'_>) -> bool {
    // Go also checks numbers, identifiers and times. No usual name has one, so they are refused.
    const CHECKED: [Tag; 11] = [
        Tag::Utf8String,
        Tag::NumericString,
        Tag::PrintableString,
        Tag::TeletexString,
        Tag::Ia5String,
        Tag::BmpString,
        Tag::Boolean,
        Tag::Integer,
        Tag::Oid,
        Tag::UtcTime,
        Tag::GeneralizedTime,
    ];

    if !value.header.is_universal() || value.header.is_constructed() {
        return true;
    }
    if value.tag() == Tag::BitString {
        return grammar::is_bit_string(value.data);
    }
    !CHECKED.contains(&value.tag())
}

/// Decodes a string with Go's types and alphabets, which differ from those of the library.
fn text(value: &Any<'_>) -> Option<String> {
    let bytes = value.data;
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::NumericString => latin_1(bytes, |byte| byte.is_ascii_digit() || *byte == b' '),
        Tag::PrintableString => latin_1(bytes, is_printable),
        Tag::TeletexString => latin_1(bytes, |_| true),
        Tag::Ia5String => latin_1(bytes, u8::is_ascii),
        Tag::BmpString => ucs_2(bytes),
        _ => None,
    }
}

/// Returns whether a `PrintableString` may contain `byte`. Go also tolerates `&` and `*`.
fn is_printable(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || b" &'()*+,-./:=?".contains(byte)
}

/// Decodes a string with one byte for each character.
fn latin_1(bytes: &[u8], is_allowed: fn(&u8) -> bool) -> Option<String> {
    if !bytes.iter().all(is_allowed) {
        return None;
    }
    Some(bytes.iter().copied().map(char::from).collect())
}

/// Decodes a string with two bytes for each character, and drops a terminating zero.
fn ucs_2(bytes: &[u8]) -> Option<String> {
    let (pairs, []) = bytes.as_chunks() else { return None };
    let pairs = pairs.strip_suffix(&[[0, 0]]).unwrap_or(pairs);

    let character = |pair: &[u8; 2]| match u16::from_be_bytes(*pair) {
        // Unicode reserves these values as noncharacters.
        0xfdd0..=0xfdef | 0xfffe..=0xffff => None,
        unit => char::from_u32(unit.into()),
    };
    pairs.iter().map(character).collect()
}

/// Limits a time to the years 1970 to 9999, because `humantime` panics if it formats another.
fn printable(time: SystemTime) -> SystemTime {
    const END_OF_9999: Duration = Duration::from_secs(253_402_300_799);
    time.clamp(SystemTime::UNIX_EPOCH, SystemTime::UNIX_EPOCH + END_OF_9999)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SEQUENCE: u8 = 0x30;
    const ED25519: &[u8] = b"\x30\x05\x06\x03\x2b\x65\x70";

    /// The alternative name `::ffff:10.0.0.1`.
    const MAPPED_NAME: &[u8] = b"\x87\x10\0\0\0\0\0\0\0\0\0\0\xff\xff\x0a\0\0\x01";

    // The last numbers of the extensions' identifiers, which begin with 2.5.29.
    const ALTERNATIVE_NAMES: u8 = 17;
    const BASIC_CONSTRAINTS: u8 = 19;
    const NAME_CONSTRAINTS: u8 = 30;

    // The positions in the result of `fields`.
    const VERSION: usize = 0;
    const SERIAL: usize = 1;
    const VALIDITY: usize = 4;
    const SUBJECT: usize = 5;
    const EXTENSIONS: usize = 7;

    fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let contents = parts.concat();
        let header = match u8::try_from(contents.len()).unwrap() {
            length @ 0..=0x7f => vec![tag, length],
            length => vec![tag, 0x81, length],
        };
        [header, contents].concat()
    }

    fn name(value: &[u8]) -> Vec<u8> {
        let attribute = element(SEQUENCE, &[b"\x06\x03\x55\x04\x03", value]);
        element(SEQUENCE, &[&element(0x31, &[&attribute])])
    }

    fn validity(not_before: &[u8]) -> Vec<u8> {
        element(SEQUENCE, &[not_before, b"\x17\x0d400101000000Z"])
    }

    /// Returns a list with `count` copies of an extension whose value is a sequence.
    fn extensions(id: u8, count: usize, contents: &[u8]) -> Vec<u8> {
        let value = element(4, &[&element(SEQUENCE, &[contents])]);
        let extension = element(SEQUENCE, &[b"\x06\x03\x55\x1d", &[id], &value]);
        element(0xa3, &[&element(SEQUENCE, &[&extension.repeat(count)])])
    }

    /// Returns the fields in the body of a valid CA.
    fn fields() -> [Vec<u8>; 8] {
        [
            b"\xa0\x03\x02\x01\x02".to_vec(),
            b"\x02\x01\x01".to_vec(),
            ED25519.to_vec(),
            name(b"\x0c\x02ca"),
            validity(b"\x17\x0d200101000000Z"),
            name(b"\x0c\x02n1"),
            element(SEQUENCE, &[ED25519, &element(3, &[&[0; 33]])]),
            extensions(BASIC_CONSTRAINTS, 1, b"\x01\x01\xff"),
        ]
    }

    fn encode(fields: &[Vec<u8>]) -> Vec<u8> {
        element(SEQUENCE, &[&element(SEQUENCE, &[&fields.concat()]), ED25519, b"\x03\x01\x00"])
    }

    fn with_field(position: usize, field: &[u8]) -> Vec<u8> {
        let mut fields = fields();
        fields[position] = field.to_vec();
        encode(&fields)
    }

    #[test]
    fn encodings_that_only_the_library_accepts_are_refused() {
        let with_extensions =
            |id, count, contents: &[u8]| with_field(EXTENSIONS, &extensions(id, count, contents));
        let samples = [
            ("trailing data", [encode(&fields()), vec![0]].concat()),
            ("version 4", with_field(VERSION, b"\xa0\x03\x02\x01\x03")),
            ("a negative serial", with_field(SERIAL, b"\x02\x01\xff")),
            ("a padded length", with_field(SERIAL, b"\x02\x81\x01\x01")),
            ("another class", with_field(SERIAL, b"\x82\x01\x01")),
            ("a fraction", with_field(VALIDITY, &validity(b"\x18\x1120200101000000.5Z"))),
            ("an unprintable name", with_field(SUBJECT, &name(b"\x13\x03a_b"))),
            ("a bit string with a stray bit", with_field(SUBJECT, &name(b"\x03\x02\x01\x01"))),
            ("a repetition", with_extensions(BASIC_CONSTRAINTS, 2, b"")),
            ("an empty boolean", with_extensions(BASIC_CONSTRAINTS, 1, b"\x01\x00")),
            ("an IPv4-mapped address", with_extensions(ALTERNATIVE_NAMES, 1, MAPPED_NAME)),
            ("a host in UTF-8", with_extensions(ALTERNATIVE_NAMES, 1, b"\x82\x02\xc3\xa9")),
            (
                "a broken exclusion after a permission",
                with_extensions(NAME_CONSTRAINTS, 1, b"\xa0\x05\x30\x03\x82\x01a\xa1\x01\x30"),
            ),
        ];

        for (defect, der) in samples {
            assert!(x509_parser::parse_x509_certificate(&der).is_ok(), "{defect}");
            assert!(certificate(&der).is_err(), "{defect}");
        }
    }

    #[test]
    fn an_attribute_that_go_does_not_decode_is_accepted_but_names_no_user() {
        for value in [&b"\x1a\x02n1"[..], b"\x03\x02\x00\x01", b"\x04\x02n1", b"\x8c\x02n1"] {
            let parsed = certificate(&with_field(SUBJECT, &name(value))).unwrap();
            assert_eq!(parsed.common_name, "", "{value:?}");
        }
    }

    #[test]
    fn version_1_ignores_its_extensions() {
        assert!(certificate(&encode(&fields())).unwrap().extensions.is_ca);
        assert!(!certificate(&with_field(VERSION, b"")).unwrap().extensions.is_ca);
    }

    #[test]
    fn the_zero_time_of_go_is_valid() {
        let der = with_field(VALIDITY, &validity(b"\x18\x0f00010101000000Z"));
        assert!(certificate(&der).unwrap().not_before < SystemTime::UNIX_EPOCH);
    }

    #[test]
    fn an_expiry_before_1970_can_be_printed() {
        let time = printable(SystemTime::UNIX_EPOCH - Duration::from_secs(1));
        assert_eq!(humantime::format_rfc3339_seconds(time).to_string(), "1970-01-01T00:00:00Z");
    }

    #[test]
    fn no_changed_byte_causes_a_panic() {
        let original = encode(&fields());
        for position in 0..original.len() {
            assert!(certificate(&original[..position]).is_err());

            for byte in [0, 1, 0x1f, 0x30, 0x80, 0x81, 0xa0, 0xff] {
                let mut changed = original.clone();
                changed[position] = byte;
                drop(certificate(&changed));
            }
        }
    }
}
