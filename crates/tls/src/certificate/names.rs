//! Subject alternative names, and their comparison with hosts and name constraints.
//!
//! The rules are those of Go. If a constraint's effect on a name is unclear, the name is refused.

use std::mem::discriminant;
use std::net::{IpAddr, Ipv6Addr};

/// The characters that end the scheme or the authority of a URI.
const URI_DELIMITERS: [char; 3] = ['/', '?', '#'];

/// The length of a text that takes about as long to compare as a whole short name.
const BYTES_PER_COMPARISON: usize = 64;

/// A subject alternative name, or the base of a name constraint.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum Name {
    Dns(String),
    Email(String),
    Uri(String),
    Ip {
        address: IpAddr,
        /// The number of leading bits that a constraint compares.
        prefix: u32,
    },
}

/// The names that a CA may issue.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Constraints {
    pub(super) permitted: Vec<Name>,
    pub(super) excluded: Vec<Name>,
}

impl Constraints {
    /// Returns whether the CA may issue `name`.
    pub(crate) fn allow(&self, name: &Name) -> bool {
        name.is_comparable() && self.permit(name) && !self.exclude(name)
    }

    /// Returns a bound on the work of [`Self::allow`] for `names`, in comparisons of short names.
    pub(crate) fn comparisons<'a>(&self, names: impl Iterator<Item = &'a Name>) -> usize {
        let name_weights: usize = names.map(Name::weight).sum();
        let base_weights: usize =
            self.permitted.iter().chain(&self.excluded).map(Name::weight).sum();

        // The form of each name is checked too, even if no constraint has a supported kind.
        name_weights.saturating_mul(1 + base_weights)
    }

    fn permit(&self, name: &Name) -> bool {
        // A constraint limits only the names of its own kind.
        let has_same_kind = |base: &&Name| discriminant(*base) == discriminant(name);
        let bases: Vec<_> = self.permitted.iter().filter(has_same_kind).collect();

        match bases[..] {
            [] => true,
            [base] => name.is_within(base, Subtree::Permitted),
            // Among several networks, Go can miss an address below one that has host bits.
            _ => bases
                .iter()
                .any(|base| name.is_within(base, Subtree::Permitted) && !name.is_lower_than(base)),
        }
    }

    fn exclude(&self, name: &Name) -> bool {
        self.excluded.iter().any(|base| name.is_within(base, Subtree::Excluded))
    }
}

/// The effect of a constraint. A permission must cover a name, but an exclusion only overlap it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Subtree {
    Permitted,
    Excluded,
}

impl Name {
    /// Returns whether this name matches a DNS name or an IP address.
    pub(super) fn matches(&self, host: &str) -> bool {
        match (self, ip(host)) {
            (Self::Ip { address, .. }, Some(host)) => *address == host.to_canonical(),
            (Self::Dns(pattern), None) => matches_pattern(pattern, host),
            _ => false,
        }
    }

    /// Returns the factor by which the length of this name slows a comparison.
    fn weight(&self) -> usize {
        match self {
            Self::Dns(text) | Self::Email(text) | Self::Uri(text) => {
                1 + text.len() / BYTES_PER_COMPARISON
            }
            Self::Ip { .. } => 1,
        }
    }

    /// Returns whether this name has a form for which constraints are defined.
    fn is_comparable(&self) -> bool {
        match self {
            Self::Dns(domain) => is_domain(domain),
            Self::Email(address) => mailbox(address).is_some(),
            Self::Uri(uri) => {
                uri_host(uri).is_some_and(|host| !host.is_empty() && ip(host).is_none())
            }
            Self::Ip { .. } => true,
        }
    }

    /// Returns whether both names are IP addresses, and this one is the lower.
    fn is_lower_than(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Ip { address: own, .. }, Self::Ip { address: other, .. }) => own < other,
            _ => false,
        }
    }

    /// Returns whether the constraint `base` applies to this name.
    fn is_within(&self, base: &Self, subtree: Subtree) -> bool {
        match (self, base) {
            (Self::Dns(domain), Self::Dns(base)) => is_in_domain(domain, base, subtree),
            (Self::Uri(uri), Self::Uri(base)) => {
                uri_host(uri).is_some_and(|host| is_in_domain(host, base, subtree))
            }
            (Self::Email(address), Self::Email(base)) => is_email_within(address, base, subtree),
            (Self::Ip { address, .. }, Self::Ip { address: network, prefix }) => {
                is_in_network(*address, *network, *prefix)
            }
            _ => false,
        }
    }
}

/// Returns whether a DNS name, whose first label may be a wildcard, matches `host`.
fn matches_pattern(pattern: &str, host: &str) -> bool {
    let relative_host = host.strip_suffix('.').unwrap_or(host);
    let wildcard_domain = pattern.strip_prefix("*.");

    // Go compares invalid names literally, so that their wildcards have no effect.
    if !is_hostname(relative_host) || !is_hostname(wildcard_domain.unwrap_or(pattern)) {
        return !matches!(host, "" | ".") && pattern.eq_ignore_ascii_case(host);
    }

    if wildcard_domain.is_some() {
        parent(pattern).eq_ignore_ascii_case(parent(relative_host))
    } else {
        pattern.eq_ignore_ascii_case(relative_host)
    }
}

fn is_in_domain(domain: &str, base: &str, subtree: Subtree) -> bool {
    let domain = domain.to_ascii_lowercase();
    let base = base.to_ascii_lowercase();

    // The suffix must begin at a label: `a.test` covers `b.a.test`, but not `ba.test`.
    if let Some(rest) = domain.strip_suffix(&base) {
        let is_whole = base.is_empty() || rest.is_empty();
        if is_whole || base.starts_with('.') || rest.ends_with('.') {
            return true;
        }
    }

    // The wildcard `*.test` would also be valid for an excluded `a.test`.
    let is_wildcard = domain.starts_with('*') && domain.contains('.');
    subtree == Subtree::Excluded && is_wildcard && parent(&domain) == parent(&base)
}

/// Returns whether `address` is the mailbox `base`, or is in the domain `base`.
fn is_email_within(address: &str, base: &str, subtree: Subtree) -> bool {
    let Some(own) = mailbox(address) else { return false };
    match mailbox(base) {
        Some(base) => own.local == base.local && own.domain.eq_ignore_ascii_case(base.domain),
        None => is_in_domain(own.domain, base, subtree),
    }
}

fn is_in_network(address: IpAddr, network: IpAddr, prefix: u32) -> bool {
    let common_bits = match (address, network) {
        (IpAddr::V4(own), IpAddr::V4(base)) => (own.to_bits() ^ base.to_bits()).leading_zeros(),
        (IpAddr::V6(own), IpAddr::V6(base)) => (own.to_bits() ^ base.to_bits()).leading_zeros(),
        _ => return false,
    };
    common_bits >= prefix
}

/// Parses an IP address, which may have the brackets of a URL.
pub(crate) fn ip(host: &str) -> Option<IpAddr> {
    strip_brackets(host).unwrap_or(host).parse().ok()
}

/// Returns whether `host` is a DNS name. Unlike in rustls, its last label may be a number.
pub(crate) fn is_hostname(host: &str) -> bool {
    host.split('.').all(|label| !label.starts_with('-') && is_word(label, "-_"))
}

/// Returns whether `name` is empty, or consists of labels with any visible characters.
pub(super) fn is_domain(name: &str) -> bool {
    let is_label =
        |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// The two parts of an email address.
pub(super) struct Mailbox<'a> {
    local: &'a str,
    domain: &'a str,
}

/// Parses an email address without quotes.
pub(super) fn mailbox(address: &str) -> Option<Mailbox<'_>> {
    let (local, domain) = address.split_once('@')?;
    let has_valid_atoms = local.split('.').all(|atom| is_word(atom, "!#$%&'*+-/=?^_`{|}~"));
    if has_valid_atoms && is_hostname(domain) { Some(Mailbox { local, domain }) } else { None }
}

/// Returns the host of a URI, which is empty if the URI has none. Returns `None` if it is invalid.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(uri) {
        return None;
    }

    // Only two slashes introduce an authority, so `urn:uuid:1` has none.
    let after_slashes = strip_scheme(uri)?.strip_prefix("//").unwrap_or_default();
    let authority = after_slashes.split(URI_DELIMITERS).next()?;

    // An authority has the form `user@host:port`, where the user and the port are optional.
    let address = match authority.split_once('@') {
        Some((user, address)) if is_word(user, "-._~:") => address,
        Some(_) => return None,
        None => authority,
    };
    let host = match address.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => address,
    };

    let is_name = host.split('.').all(|label| is_word(label, "-_~*"));
    let is_valid = host.is_empty() || is_name || is_ipv6_literal(host);
    is_valid.then_some(host)
}

/// Returns whether two hexadecimal digits follow each percent sign.
fn has_valid_escapes(uri: &str) -> bool {
    let mut escapes = uri.split('%').skip(1);
    escapes.all(|escape| escape.bytes().take_while(u8::is_ascii_hexdigit).count() >= 2)
}

/// Removes the scheme of a URI, if it has one. Returns `None` if the scheme is invalid.
fn strip_scheme(uri: &str) -> Option<&str> {
    match uri.split_once(':') {
        Some((scheme, rest)) if !scheme.contains(URI_DELIMITERS) => {
            let is_valid = scheme.starts_with(char::is_alphabetic) && is_word(scheme, "+-.");
            is_valid.then_some(rest)
        }
        _ => Some(uri),
    }
}

/// Returns whether `host` is an IPv6 address in brackets, without a dotted part.
fn is_ipv6_literal(host: &str) -> bool {
    strip_brackets(host).is_some_and(|text| !text.contains('.') && text.parse::<Ipv6Addr>().is_ok())
}

fn strip_brackets(host: &str) -> Option<&str> {
    host.strip_prefix('[')?.strip_suffix(']')
}

/// Returns whether `text` is not empty, and has only ASCII letters, digits and `symbols`.
fn is_word(text: &str, symbols: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || symbols.contains(letter);
    !text.is_empty() && text.chars().all(is_allowed)
}

/// Returns a name from its first dot.
fn parent(name: &str) -> &str {
    name.find('.').map_or("", |dot| &name[dot..])
}
