//! The rules that bind a verified certificate to a member and to an address.

use std::net::IpAddr;

use quorate_net::Url;
use quorate_raft::NodeId;
use quorate_tls::{Certificate, TlsConfig};
use tokio::net::lookup_host;
use tokio::task::JoinSet;

use crate::membership::PeerUrls;
use crate::settings::Names;

/// The maximum number of names that one address check resolves.
const LOOKUPS_MAX: usize = 32;

/// Returns whether the certificate names `member`. Fails if it names another member.
pub(super) fn check_name(
    certificate: &Certificate,
    member: NodeId,
    names: &Names,
) -> Result<bool, String> {
    match (certificate.member_name(), names.find(member)) {
        (Some(owner), Some(name)) if owner != name => Err(belongs_to(owner, &name)),
        (Some(_), Some(_)) => Ok(true),
        (None, _) | (_, None) => Ok(false),
    }
}

/// Fails if the certificate's name or hosts identify one of `members` other than `member`.
pub(super) fn check_owner(
    certificate: &Certificate,
    member: NodeId,
    members: &PeerUrls,
    names: &Names,
) -> Result<(), String> {
    match find_owner(certificate, member, members, names) {
        Some(owner) if owner != member => Err(belongs_to(&names.of(owner), &names.of(member))),
        Some(_) | None => Ok(()),
    }
}

/// Returns the member that the certificate names, or else one for whose host it is valid.
fn find_owner(
    certificate: &Certificate,
    claimed: NodeId,
    members: &PeerUrls,
    names: &Names,
) -> Option<NodeId> {
    if let Some(name) = certificate.member_name() {
        let named = members.keys().find(|id| names.find(**id).as_deref() == Some(name));
        if let Some(owner) = named {
            return Some(*owner);
        }
    }

    // Try the claimed member first. Several members may share a certificate with all their hosts,
    // and the caller must not be mistaken for another of them.
    let mut candidates = [claimed].into_iter().chain(members.keys().copied());
    candidates.find(|id| members.get(id).is_some_and(|urls| covers(certificate, urls)))
}

/// Checks that a peer with these URLs may use the certificate.
///
/// The certificate must be valid for the host of one of the URLs. That tells a member apart from a
/// client with a certificate of the same CA. The rule does not apply if the settings list the
/// allowed names, or have a separate certificate for outbound connections.
pub(super) fn check_hosts(
    certificate: &Certificate,
    urls: &[String],
    config: &TlsConfig,
) -> Result<(), String> {
    if !requires_host(config) || covers(certificate, urls) {
        return Ok(());
    }

    Err(format!(
        "the certificate is not valid for the caller's peer URL ({}); use a peer certificate with \
         that host, or add its common name to the allowed ones",
        urls.join(",")
    ))
}

/// Works like [`check_hosts`] for a caller that states no peer URL. Any host suffices, because a
/// caller that requests the member list may also state any URL.
pub(super) fn check_any_host(certificate: &Certificate, config: &TlsConfig) -> Result<(), String> {
    if requires_host(config) && certificate.hosts().is_empty() {
        return Err("the certificate has no host; use a peer certificate, or add its common name \
                    to the allowed ones"
            .to_owned());
    }
    Ok(())
}

fn requires_host(config: &TlsConfig) -> bool {
    let has_allowed_names = !config.allowed_cns.is_empty() || !config.allowed_hostnames.is_empty();
    !has_allowed_names && config.client_cert_file.is_none()
}

/// Checks that one of the certificate's hosts has the caller's address. A wildcard stands for the
/// hosts in `urls` that it matches. Certificates without hosts or with a member name are exempt.
pub(super) async fn check_address(
    certificate: &Certificate,
    address: IpAddr,
    urls: &[String],
) -> Result<(), String> {
    let address = address.to_canonical();
    let hosts = certificate.hosts();
    let is_exempt = hosts.is_empty() || certificate.member_name().is_some();
    if is_exempt || certificate.is_valid_for(&address.to_string()) {
        return Ok(());
    }

    // Collect the names to resolve. A wildcard cannot be resolved, so replace it with the hosts in
    // `urls` that it matches.
    let covered = urls.iter().map(|url| host(url)).filter(|host| certificate.is_valid_for(host));
    let listed = hosts.iter().map(String::as_str).filter(|host| !host.starts_with('*'));
    let names = covered.chain(listed).take(LOOKUPS_MAX).map(str::to_owned).collect();
    if any_resolves_to(names, address).await {
        return Ok(());
    }

    Err(format!(
        "the caller's address {address} matches no host of its certificate ({}); add the address \
         to the certificate, or skip the verification of the peers' addresses",
        hosts.join(", ")
    ))
}

/// Resolves all `names` concurrently, and returns whether one of them has the canonical `address`.
async fn any_resolves_to(names: Vec<String>, address: IpAddr) -> bool {
    let mut lookups = JoinSet::new();
    for name in names {
        lookups.spawn(lookup_host((name, 0)));
    }

    while let Some(lookup) = lookups.join_next().await {
        if let Ok(Ok(mut resolved)) = lookup
            && resolved.any(|socket| socket.ip().to_canonical() == address)
        {
            return true;
        }
    }
    false
}

/// Returns whether the certificate is valid for the host of one of the URLs.
fn covers(certificate: &Certificate, urls: &[String]) -> bool {
    urls.iter().any(|url| certificate.is_valid_for(host(url)))
}

/// Returns the host of a URL. It is empty if the URL is invalid.
fn host(url: &str) -> &str {
    Url::parse(url).map_or("", |url| url.host())
}

fn belongs_to(owner: &str, user: &str) -> String {
    format!(
        "the certificate belongs to member {owner}, not to member {user}; start each member with \
         its own peer certificate"
    )
}
