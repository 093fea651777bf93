//! The encodings that a certificate may have (RFC 5280, section 4 and appendix A).
//!
//! `x509-parser` is laxer than Go. It ignores the class of most tags, accepts padded lengths and
//! numbers, and silently drops a malformed name constraint. So it receives only bytes that match
//! one of these rules.
//!
//! No rule refers to itself. A check therefore has a fixed depth, and takes linear time.

use x509_parser::asn1_rs::{self, FromDer};

use self::Rule::{Any, End, Nested, OneOf, Optional, Part, Repeated, Value};

/// A rule for the next bytes of an encoding in DER (X.690).
pub(super) enum Rule {
    /// One element with any tag and contents.
    Any,
    /// An element with this tag, whose contents pass the test.
    Value(u8, fn(&[u8]) -> bool),
    /// An element with this tag, whose contents begin with these fields. As in Go, further bytes
    /// are ignored, unless the last field is [`End`].
    Nested(u8, &'static [Self]),
    /// The alternative that has the next tag.
    OneOf(&'static [Self]),
    /// An element that is absent if another tag follows.
    Optional(&'static Self),
    /// Any number of elements, up to the end of the contents.
    Repeated(&'static Self),
    /// The end of the contents.
    End,
    /// A rule with the name that its errors report.
    Part(&'static str, &'static Self),
}

/// The name of the part of a certificate that is malformed.
pub(super) type Malformed = &'static str;

/// The name of all bytes outside of a [`Part`].
pub(super) const ENCODING: Malformed = "encoding";

/// Checks that `input` begins with elements that match `rules`.
pub(super) fn check(rules: &[Rule], mut input: &[u8]) -> Result<(), Malformed> {
    for rule in rules {
        rule.consume(&mut input)?;
    }
    Ok(())
}

impl Rule {
    /// Removes the bytes that match this rule from the start of `input`.
    fn consume(&self, input: &mut &[u8]) -> Result<(), Malformed> {
        match self {
            Any => next_contents(input).map(drop),
            Value(_, is_valid) => {
                require(self.has_next_tag(input))?;
                require(is_valid(next_contents(input)?))
            }
            Nested(_, fields) => {
                require(self.has_next_tag(input))?;
                check(fields, next_contents(input)?)
            }
            OneOf(alternatives) => {
                let chosen = alternatives.iter().find(|rule| rule.has_next_tag(input));
                chosen.ok_or(ENCODING)?.consume(input)
            }
            Optional(rule) if rule.has_next_tag(input) => rule.consume(input),
            Optional(_) => Ok(()),
            Repeated(rule) => {
                while !input.is_empty() {
                    rule.consume(input)?;
                }
                Ok(())
            }
            End => require(input.is_empty()),
            Part(name, rule) => rule.consume(input).map_err(|_| *name),
        }
    }

    /// Returns whether the next element has a tag with which this rule can begin.
    fn has_next_tag(&self, input: &[u8]) -> bool {
        match self {
            Any => !input.is_empty(),
            Value(tag, _) | Nested(tag, _) => input.first() == Some(tag),
            OneOf(alternatives) => alternatives.iter().any(|rule| rule.has_next_tag(input)),
            Optional(rule) | Repeated(rule) | Part(_, rule) => rule.has_next_tag(input),
            End => false,
        }
    }
}

/// Removes the next element from `input`, and returns its contents, which are below 64 KiB.
fn next_contents<'a>(input: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let (rest, element) = asn1_rs::Any::from_der(input).map_err(|_| ENCODING)?;

    // Go demands a tag of one byte, and the shortest form of the length.
    let header_bytes = input.len() - element.data.len() - rest.len();
    let header_bytes_min = match element.data.len() {
        0..=0x7f => 2,
        0x80..=0xff => 3,
        0x100..=0xffff => 4,
        _ => return Err(ENCODING),
    };
    require(header_bytes == header_bytes_min)?;

    *input = rest;
    Ok(element.data)
}

fn require(is_valid: bool) -> Result<(), Malformed> {
    if is_valid { Ok(()) } else { Err(ENCODING) }
}

/// The first byte of an element, which includes its class and whether it is constructed.
mod tag {
    pub(super) const BOOLEAN: u8 = 1;
    pub(super) const INTEGER: u8 = 2;
    pub(super) const BIT_STRING: u8 = 3;
    pub(super) const OCTET_STRING: u8 = 4;
    pub(super) const OID: u8 = 6;
    pub(super) const UTC_TIME: u8 = 23;
    pub(super) const GENERALIZED_TIME: u8 = 24;
    pub(super) const SEQUENCE: u8 = 0x30;
    pub(super) const SET: u8 = 0x31;

    /// Returns the tag `[number]` of a simple value.
    pub(super) const fn primitive(number: u8) -> u8 {
        0x80 | number
    }

    /// Returns the tag `[number]` of a value that consists of further elements.
    pub(super) const fn constructed(number: u8) -> u8 {
        0xa0 | number
    }
}

const BOOLEAN: Rule = Value(tag::BOOLEAN, |bytes| matches!(bytes, [0 | 0xff]));
const NATURAL: Rule = Value(tag::INTEGER, is_natural);
const COUNT: Rule = Value(tag::INTEGER, is_count);
const OCTET_STRING: Rule = Value(tag::OCTET_STRING, is_anything);
/// A bit string without unused bits.
const WHOLE_BYTES: Rule = Value(tag::BIT_STRING, |bytes| bytes.first() == Some(&0));
const OID: Rule = Value(tag::OID, is_oid);
const LONG_OID: Rule = Value(tag::OID, is_long_oid);

const TIME: Rule = OneOf(&[
    Value(tag::UTC_TIME, |text| is_time(text, "YYMMDDHHMMSS".len())),
    Value(tag::GENERALIZED_TIME, |text| is_time(text, "YYYYMMDDHHMMSS".len())),
]);

const ALGORITHM: Rule = Nested(tag::SEQUENCE, &[OID, Optional(&Any), End]);

const ATTRIBUTE: Rule = Nested(tag::SEQUENCE, &[OID, Any]);
/// A set of attributes. It must not be empty, or the library would drop the rest of the name.
const ATTRIBUTE_SET: Rule = Nested(tag::SET, &[ATTRIBUTE, Repeated(&ATTRIBUTE)]);
const NAME: Rule = Nested(tag::SEQUENCE, &[Repeated(&ATTRIBUTE_SET)]);

const EXTENSION: Rule = Nested(tag::SEQUENCE, &[LONG_OID, Optional(&BOOLEAN), OCTET_STRING]);
const EXTENSIONS: Rule = Nested(tag::SEQUENCE, &[Repeated(&EXTENSION)]);

// The parts that are checked further after the library has decoded them.
pub(super) const VERSION_PART: Malformed = "version";
pub(super) const ALGORITHM_PART: Malformed = "signature algorithm";
pub(super) const ISSUER_PART: Malformed = "issuer";
pub(super) const SUBJECT_PART: Malformed = "subject";
pub(super) const VALIDITY_PART: Malformed = "validity";
pub(super) const KEY_PART: Malformed = "public key";
pub(super) const EXTENSION_PART: Malformed = "or repeated extension";

/// The signed part of a certificate.
const BODY: Rule = Nested(
    tag::SEQUENCE,
    &[
        Part(VERSION_PART, &Optional(&Nested(tag::constructed(0), &[COUNT, End]))),
        Part("or negative serial number", &NATURAL),
        Part(ALGORITHM_PART, &ALGORITHM),
        Part(ISSUER_PART, &NAME),
        Part(VALIDITY_PART, &Nested(tag::SEQUENCE, &[TIME, TIME])),
        Part(SUBJECT_PART, &NAME),
        Part(KEY_PART, &Nested(tag::SEQUENCE, &[ALGORITHM, WHOLE_BYTES, End])),
        Part("unique identifier", &Optional(&Value(tag::primitive(1), is_anything))),
        Part("unique identifier", &Optional(&Value(tag::primitive(2), is_anything))),
        Part(EXTENSION_PART, &Optional(&Nested(tag::constructed(3), &[EXTENSIONS]))),
        // Go would ignore a further element, but the library could read extensions from it.
        End,
    ],
);

pub(super) const CERTIFICATE: &[Rule] =
    &[Nested(tag::SEQUENCE, &[BODY, ALGORITHM, WHOLE_BYTES, End]), End];

/// The modulus and the exponent.
pub(super) const RSA_KEY: &[Rule] = &[Nested(tag::SEQUENCE, &[NATURAL, COUNT])];

const URI_TAG: u8 = tag::primitive(6);
const GENERAL_NAME: Rule = OneOf(&[
    Value(tag::constructed(0), is_anything),    // otherName
    Value(tag::primitive(1), <[u8]>::is_ascii), // rfc822Name
    Value(tag::primitive(2), <[u8]>::is_ascii), // dNSName
    Value(tag::constructed(3), is_anything),    // x400Address
    Value(tag::constructed(4), is_anything),    // directoryName
    Value(tag::constructed(5), is_anything),    // ediPartyName
    Value(URI_TAG, <[u8]>::is_ascii),           // uniformResourceIdentifier
    Value(tag::primitive(7), is_anything),      // iPAddress
    Value(tag::primitive(8), is_anything),      // registeredID
]);

pub(super) const SUBJECT_KEY_IDENTIFIER: &[Rule] = &[OCTET_STRING];

pub(super) const AUTHORITY_KEY_IDENTIFIER: &[Rule] =
    &[Nested(tag::SEQUENCE, &[Optional(&Value(tag::primitive(0), is_anything))])];

const ACCESS: Rule = Nested(tag::SEQUENCE, &[OID, Optional(&Value(URI_TAG, is_anything))]);
pub(super) const AUTHORITY_INFO_ACCESS: &[Rule] = &[Nested(tag::SEQUENCE, &[Repeated(&ACCESS)])];

pub(super) const KEY_USAGE: &[Rule] = &[Value(tag::BIT_STRING, is_bit_string)];

pub(super) const EXTENDED_KEY_USAGE: &[Rule] = &[Nested(tag::SEQUENCE, &[Repeated(&OID)])];

pub(super) const SUBJECT_ALT_NAME: &[Rule] = &[Nested(tag::SEQUENCE, &[Repeated(&GENERAL_NAME)])];

pub(super) const BASIC_CONSTRAINTS: &[Rule] =
    &[Nested(tag::SEQUENCE, &[Optional(&BOOLEAN), Optional(&COUNT), End])];

const SUBTREE: Rule = Nested(tag::SEQUENCE, &[GENERAL_NAME]);
const PERMITTED: Rule = Nested(tag::constructed(0), &[SUBTREE, Repeated(&SUBTREE)]);
const EXCLUDED: Rule = Nested(tag::constructed(1), &[Repeated(&SUBTREE)]);
pub(super) const NAME_CONSTRAINTS: &[Rule] =
    &[Nested(tag::SEQUENCE, &[Optional(&PERMITTED), Optional(&EXCLUDED), End]), End];

const FULL_NAME: Rule = Nested(tag::constructed(0), &[Repeated(&Any)]);
const DISTRIBUTION_POINT: Rule =
    Nested(tag::SEQUENCE, &[Optional(&Nested(tag::constructed(0), &[FULL_NAME]))]);
pub(super) const CRL_DISTRIBUTION_POINTS: &[Rule] =
    &[Nested(tag::SEQUENCE, &[Repeated(&DISTRIBUTION_POINT)])];

const POLICY: Rule = Nested(tag::SEQUENCE, &[LONG_OID]);
pub(super) const CERTIFICATE_POLICIES: &[Rule] = &[Nested(tag::SEQUENCE, &[Repeated(&POLICY)])];

const MAPPING: Rule = Nested(tag::SEQUENCE, &[LONG_OID, LONG_OID]);
pub(super) const POLICY_MAPPINGS: &[Rule] = &[Nested(tag::SEQUENCE, &[Repeated(&MAPPING)])];

const REQUIRE_POLICY: Rule = Value(tag::primitive(0), is_count);
const INHIBIT_MAPPING: Rule = Value(tag::primitive(1), is_count);
pub(super) const POLICY_CONSTRAINTS: &[Rule] =
    &[Nested(tag::SEQUENCE, &[Optional(&REQUIRE_POLICY), Optional(&INHIBIT_MAPPING), End])];

pub(super) const INHIBIT_ANY_POLICY: &[Rule] = &[COUNT];

fn is_anything(_: &[u8]) -> bool {
    true
}

/// Returns whether an integer is neither negative nor padded.
fn is_natural(bytes: &[u8]) -> bool {
    !matches!(bytes, [] | [0x80..=0xff, ..] | [0, 0..=0x7f, ..])
}

/// Returns whether an integer is a natural number below 2^31.
fn is_count(bytes: &[u8]) -> bool {
    is_natural(bytes) && bytes.len() <= size_of::<i32>()
}

/// Returns whether a bit string has at most seven unused bits, all of which are zero.
pub(super) fn is_bit_string(bytes: &[u8]) -> bool {
    match *bytes {
        [] => false,
        [unused] => unused == 0,
        [unused, .., last] => unused < 8 && u32::from(unused) <= last.trailing_zeros(),
    }
}

/// Returns whether a time has exactly this many digits, and is in UTC.
fn is_time(text: &[u8], digit_count: usize) -> bool {
    let Some(digits) = text.strip_suffix(b"Z") else { return false };
    digits.len() == digit_count && digits.iter().all(u8::is_ascii_digit)
}

/// The bit in an object identifier that continues a number in the next byte.
const CONTINUES: u8 = 0x80;

/// Returns whether an object identifier is valid, and all its numbers are below 2^31.
pub(super) fn is_oid(bytes: &[u8]) -> bool {
    // Each byte holds seven bits, so the first of five bytes may use only three.
    let is_small = |arc: &[u8]| arc.len() < 5 || (arc.len() == 5 && arc[0] & !CONTINUES < 1 << 3);
    is_long_oid(bytes) && arcs(bytes).all(is_small)
}

/// Returns whether an object identifier is complete, and none of its numbers is padded.
fn is_long_oid(bytes: &[u8]) -> bool {
    let is_complete = bytes.last().is_some_and(|last| last & CONTINUES == 0);
    is_complete && arcs(bytes).all(|arc| arc[0] != CONTINUES)
}

/// Splits an object identifier into its numbers, none of which is empty.
fn arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| byte & CONTINUES == 0)
}
