//! The extensions that Go understands (RFC 5280, section 4.2).
//!
//! Every reader returns `None` if its extension is malformed.

use std::collections::BTreeSet;
use std::net::IpAddr;

use x509_parser::asn1_rs::{Any, FromDer, Oid, Sequence, oid};
use x509_parser::oid_registry as id;
use x509_parser::prelude::{
    BasicConstraints, GeneralName, GeneralSubtree, KeyUsage, NameConstraints, PolicyConstraints,
    PolicyMappings, SubjectAlternativeName, X509Extension,
};

use super::grammar::{self, Rule};
use super::names::{Constraints, Name, ip, is_domain, mailbox, uri_host};
use crate::Remote;

const ANY_POLICY: Oid<'static> = oid!(2.5.29.32.0);
const ANY_USAGE: Oid<'static> = oid!(2.5.29.37.0);
const SERVER_AUTH: Oid<'static> = oid!(1.3.6.1.5.5.7.3.1);
const CLIENT_AUTH: Oid<'static> = oid!(1.3.6.1.5.5.7.3.2);

/// The tag of the optional first field of an authority key identifier.
const KEY_ID_TAG: u8 = 0x80;

/// The meaning of a certificate's extensions. The default is that of version 1.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Extensions {
    pub(crate) is_ca: bool,
    /// The number of intermediate CAs that may follow.
    pub(crate) path_length: Option<usize>,
    /// True if the key usage omits `keyCertSign`.
    pub(crate) forbids_issuing: bool,
    /// The roles that the extended key usage omits.
    pub(crate) forbidden_roles: Vec<Remote>,
    /// The subject alternative names of the kinds that Go supports.
    pub(crate) names: Vec<Name>,
    /// The encoding of all subject alternative names.
    pub(crate) names_der: Vec<u8>,
    pub(crate) constraints: Option<Constraints>,
    /// The identifiers of all policies but `anyPolicy`.
    pub(crate) policies: BTreeSet<Vec<u8>>,
    pub(crate) requires_policy: bool,
    pub(crate) maps_policies: bool,
    /// The identifiers of the subject's and the issuer's key. A missing one is empty.
    pub(crate) subject_key_id: Vec<u8>,
    pub(crate) authority_key_id: Vec<u8>,
    pub(crate) has_unknown_critical: bool,
}

/// A kind of extension.
struct Kind {
    id: Oid<'static>,
    grammar: &'static [Rule],
    /// The function that records the meaning of a value that matches `grammar`.
    read: fn(&mut Extensions, &X509Extension<'_>) -> Option<()>,
}

static KINDS: [Kind; 13] = [
    Kind {
        id: id::OID_X509_EXT_BASIC_CONSTRAINTS,
        grammar: grammar::BASIC_CONSTRAINTS,
        read: Extensions::read_basic_constraints,
    },
    Kind {
        id: id::OID_X509_EXT_KEY_USAGE,
        grammar: grammar::KEY_USAGE,
        read: Extensions::read_key_usage,
    },
    Kind {
        id: id::OID_X509_EXT_EXTENDED_KEY_USAGE,
        grammar: grammar::EXTENDED_KEY_USAGE,
        read: Extensions::read_extended_key_usage,
    },
    Kind {
        id: id::OID_X509_EXT_SUBJECT_ALT_NAME,
        grammar: grammar::SUBJECT_ALT_NAME,
        read: Extensions::read_alternative_names,
    },
    Kind {
        id: id::OID_X509_EXT_NAME_CONSTRAINTS,
        grammar: grammar::NAME_CONSTRAINTS,
        read: Extensions::read_name_constraints,
    },
    Kind {
        id: id::OID_X509_EXT_CERTIFICATE_POLICIES,
        grammar: grammar::CERTIFICATE_POLICIES,
        read: Extensions::read_policies,
    },
    Kind {
        id: id::OID_X509_EXT_POLICY_MAPPINGS,
        grammar: grammar::POLICY_MAPPINGS,
        read: Extensions::read_policy_mappings,
    },
    Kind {
        id: id::OID_X509_EXT_POLICY_CONSTRAINTS,
        grammar: grammar::POLICY_CONSTRAINTS,
        read: Extensions::read_policy_constraints,
    },
    Kind {
        id: id::OID_X509_EXT_INHIBIT_ANY_POLICY,
        grammar: grammar::INHIBIT_ANY_POLICY,
        read: ignore,
    },
    Kind {
        id: id::OID_X509_EXT_CRL_DISTRIBUTION_POINTS,
        grammar: grammar::CRL_DISTRIBUTION_POINTS,
        read: ignore,
    },
    Kind {
        id: id::OID_X509_EXT_SUBJECT_KEY_IDENTIFIER,
        grammar: grammar::SUBJECT_KEY_IDENTIFIER,
        read: Extensions::read_subject_key_id,
    },
    Kind {
        id: id::OID_X509_EXT_AUTHORITY_KEY_IDENTIFIER,
        grammar: grammar::AUTHORITY_KEY_IDENTIFIER,
        read: Extensions::read_authority_key_id,
    },
    Kind {
        id: id::OID_PKIX_AUTHORITY_INFO_ACCESS,
        grammar: grammar::AUTHORITY_INFO_ACCESS,
        read: refuse_if_critical,
    },
];

impl Extensions {
    /// Returns the meaning of all extensions, or `None` if one is malformed or repeated.
    pub(super) fn parse(extensions: &[X509Extension<'_>]) -> Option<Self> {
        let mut meaning = Self::default();
        let mut seen = BTreeSet::new();

        for extension in extensions {
            let id = extension.oid.as_bytes();
            let is_first = seen.insert(id);
            if !is_first || !grammar::is_oid(id) {
                return None;
            }

            if let Some(kind) = KINDS.iter().find(|kind| kind.id == extension.oid) {
                grammar::check(kind.grammar, extension.value).ok()?;
                (kind.read)(&mut meaning, extension)?;
            } else {
                meaning.has_unknown_critical |= extension.critical;
            }
        }

        Some(meaning)
    }

    fn read_basic_constraints(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let constraints: BasicConstraints = decode(extension.value)?;
        self.is_ca = constraints.ca;
        self.path_length = constraints.path_len_constraint.map(|length| length as usize);
        Some(())
    }

    fn read_key_usage(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let usage: KeyUsage = decode(extension.value)?;

        // Go treats a usage without any bits like a missing one.
        self.forbids_issuing = usage.flags != 0 && !usage.key_cert_sign();
        Some(())
    }

    fn read_extended_key_usage(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let usages: Vec<Oid<'_>> = decode(extension.value)?;
        if usages.is_empty() || usages.contains(&ANY_USAGE) {
            return Some(());
        }

        if !usages.contains(&SERVER_AUTH) {
            self.forbidden_roles.push(Remote::Server);
        }
        if !usages.contains(&CLIENT_AUTH) {
            self.forbidden_roles.push(Remote::Client);
        }
        Some(())
    }

    fn read_alternative_names(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let list: SubjectAlternativeName<'_> = decode(extension.value)?;
        for name in list.general_names.iter().filter(|name| is_supported(name)) {
            self.names.push(alternative_name(name)?);
        }
        self.names_der = extension.value.to_vec();

        // For Go, one supported name suffices to understand the extension.
        self.has_unknown_critical |= extension.critical && self.names.is_empty();
        Some(())
    }

    fn read_name_constraints(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let lists: NameConstraints<'_> = decode(extension.value)?;
        let permitted = lists.permitted_subtrees.unwrap_or_default();
        let excluded = lists.excluded_subtrees.unwrap_or_default();
        if permitted.is_empty() && excluded.is_empty() {
            return None;
        }

        // A constraint of another kind cannot be enforced.
        let is_known = permitted.iter().chain(&excluded).all(|subtree| is_supported(&subtree.base));
        self.has_unknown_critical |= extension.critical && !is_known;

        self.constraints = Some(Constraints {
            permitted: supported_bases(&permitted)?,
            excluded: supported_bases(&excluded)?,
        });
        Some(())
    }

    fn read_policies(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let policies: Vec<Sequence<'_>> = decode(extension.value)?;
        let mut seen = BTreeSet::new();

        for policy in &policies {
            // Only the identifier matters, so the qualifiers after it stay undecoded.
            let id: Oid<'_> = decode(&policy.content)?;
            let is_first = seen.insert(id.as_bytes().to_vec());
            if !is_first {
                return None;
            }

            if id != ANY_POLICY {
                self.policies.insert(id.as_bytes().to_vec());
            }
        }
        Some(())
    }

    fn read_policy_mappings(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let list: PolicyMappings<'_> = decode(extension.value)?;
        self.maps_policies = true;

        // A mapping of `anyPolicy` is invalid. With both flags set, every path is refused.
        self.requires_policy |= list.mappings.iter().any(|mapping| {
            mapping.issuer_domain_policy == ANY_POLICY
                || mapping.subject_domain_policy == ANY_POLICY
        });
        Some(())
    }

    fn read_policy_constraints(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let constraints: PolicyConstraints = decode(extension.value)?;
        self.requires_policy |= constraints.require_explicit_policy.is_some();
        Some(())
    }

    fn read_subject_key_id(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        let key_id: Any<'_> = decode(extension.value)?;
        self.subject_key_id = key_id.data.to_vec();
        refuse_if_critical(self, extension)
    }

    fn read_authority_key_id(&mut self, extension: &X509Extension<'_>) -> Option<()> {
        // Go ignores the other fields, so they stay undecoded.
        let fields: Sequence<'_> = decode(extension.value)?;
        if fields.content.first() == Some(&KEY_ID_TAG) {
            let key_id: Any<'_> = decode(&fields.content)?;
            self.authority_key_id = key_id.data.to_vec();
        }
        refuse_if_critical(self, extension)
    }
}

/// Accepts an extension that changes no verdict.
fn ignore(_: &mut Extensions, _: &X509Extension<'_>) -> Option<()> {
    Some(())
}

/// Refuses a critical extension of a kind that RFC 5280 forbids to be critical.
fn refuse_if_critical(_: &mut Extensions, extension: &X509Extension<'_>) -> Option<()> {
    if extension.critical { None } else { Some(()) }
}

/// Decodes the first element of `der`. Like Go, it ignores further bytes.
fn decode<'a, T: FromDer<'a, E>, E>(der: &'a [u8]) -> Option<T> {
    let (_, value) = T::from_der(der).ok()?;
    Some(value)
}

/// Returns whether Go interprets names of this kind.
fn is_supported(name: &GeneralName<'_>) -> bool {
    use GeneralName::{DNSName, IPAddress, RFC822Name, URI};
    matches!(name, DNSName(_) | RFC822Name(_) | URI(_) | IPAddress(_))
}

/// Converts a subject alternative name, if it is supported and valid.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other names are refused")]
fn alternative_name(name: &GeneralName<'_>) -> Option<Name> {
    match *name {
        GeneralName::DNSName(domain) => Some(Name::Dns(domain.to_owned())),
        GeneralName::RFC822Name(email) => Some(Name::Email(email.to_owned())),
        GeneralName::URI(uri) if uri_host(uri).is_some() => Some(Name::Uri(uri.to_owned())),
        GeneralName::IPAddress(bytes) => Some(Name::Ip { address: address(bytes)?, prefix: 0 }),
        _ => None,
    }
}

/// Converts the constraints of the supported kinds, if all of them are valid.
fn supported_bases(subtrees: &[GeneralSubtree<'_>]) -> Option<Vec<Name>> {
    let bases = subtrees.iter().map(|subtree| &subtree.base);
    bases.filter(|base| is_supported(base)).map(constraint).collect()
}

/// Converts the base of a name constraint, if it is supported and valid.
#[expect(clippy::wildcard_enum_match_arm, reason = "all other names are refused")]
fn constraint(base: &GeneralName<'_>) -> Option<Name> {
    match *base {
        GeneralName::DNSName(domain) if is_domain_base(domain) => {
            Some(Name::Dns(domain.to_owned()))
        }
        GeneralName::RFC822Name(email) if is_email_base(email) => {
            Some(Name::Email(email.to_owned()))
        }
        GeneralName::URI(host) if is_domain_base(host) && ip(host).is_none() => {
            Some(Name::Uri(host.to_owned()))
        }
        GeneralName::IPAddress(bytes) => network(bytes),
        _ => None,
    }
}

/// Returns whether a constraint is a domain. A leading dot limits it to the subdomains.
fn is_domain_base(base: &str) -> bool {
    base != "." && is_domain(base.strip_prefix('.').unwrap_or(base))
}

/// Returns whether a constraint is an email address or a domain.
fn is_email_base(base: &str) -> bool {
    if base.contains('@') { mailbox(base).is_some() } else { is_domain_base(base) }
}

/// Converts an address that is followed by its mask.
fn network(bytes: &[u8]) -> Option<Name> {
    let (base, mask) = bytes.split_at(bytes.len() / 2);
    if base.len() != mask.len() {
        return None;
    }

    // Both kinds of masks begin at the highest bit, so that one test finds a gap in either.
    let mask = match address(mask)? {
        IpAddr::V4(mask) => u128::from(mask.to_bits()) << (u128::BITS - u32::BITS),
        IpAddr::V6(mask) => mask.to_bits(),
    };
    let prefix = mask.leading_ones();
    if prefix != mask.count_ones() {
        return None;
    }

    Some(Name::Ip { address: address(base)?, prefix })
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    if let Ok(v4) = <[u8; 4]>::try_from(bytes) {
        return Some(v4.into());
    }

    // An IPv4-mapped address could belong to either family, and so evade a constraint.
    let address = IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?);
    (address.to_canonical() == address).then_some(address)
}
