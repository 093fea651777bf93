//! The `--initial-cluster` setting. Member and cluster ids are derived from it as in etcd, so users
//! see the ids that they expect.

use std::collections::BTreeMap;

use quorate_net::Url;
use sha1::{Digest, Sha1};

/// The initial membership of a cluster, which is configured identically on all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// The cluster's id.
    pub id: u64,
    /// A hash of the token.
    pub token: u64,
    /// The members, sorted by name.
    pub members: Vec<InitialMember>,
}

/// A member in `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitialMember {
    /// The member's id.
    pub id: u64,
    /// The member's name.
    pub name: String,
    /// The URLs that other members connect to.
    pub peer_urls: Vec<String>,
}

/// An error in `--initial-cluster`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClusterError {
    /// An item does not have the form `name=URL`.
    #[error("'{0}' in the initial cluster is not name=URL; use n1=http://host:2380,n2=…")]
    NotAPair(String),
    /// A URL is invalid.
    #[error("'{url}' is not a URL that others can connect to: {reason}; use http://host:port")]
    BadUrl {
        /// The URL.
        url: String,
        /// A description of the problem.
        reason: &'static str,
    },
    /// A URL appears more than once.
    #[error("{0} appears twice in the initial cluster; each member needs its own peer URL")]
    DuplicateUrl(String),
    /// A member's name is not in the list.
    #[error(
        "'{name}' is not in the initial cluster ({known}); add it there, or set the name to one of \
         these"
    )]
    UnknownName {
        /// The name.
        name: String,
        /// The names in the list.
        known: String,
    },
    /// The list is empty.
    #[error("the initial cluster has no members; use n1=http://host:2380,…")]
    Empty,
}

impl Cluster {
    /// Parses `n1=http://host:port,n2=…`. Repeating a name adds another URL to that member.
    ///
    /// # Errors
    /// Fails if the list is empty or malformed, or has a duplicate URL.
    pub fn parse(text: &str, token: &str) -> Result<Self, ClusterError> {
        let mut members = Vec::new();
        for (name, mut peer_urls) in parse_urls(text)? {
            peer_urls.sort();
            let id = member_id(&peer_urls, token);
            members.push(InitialMember { id, name, peer_urls });
        }

        if members.is_empty() {
            return Err(ClusterError::Empty);
        }

        // The id of a member without URLs is a hash of only the token.
        let token = member_id(&[], token);
        Ok(Self { id: cluster_id(&members), token, members })
    }

    /// Formats the members for [`Self::parse`].
    pub fn list(&self) -> String {
        let mut pairs: Vec<String> = Vec::new();
        for InitialMember { name, peer_urls, .. } in &self.members {
            pairs.extend(peer_urls.iter().map(|url| format!("{name}={url}")));
        }
        pairs.join(",")
    }

    /// Returns the member with this name.
    #[must_use]
    pub fn member(&self, name: &str) -> Option<&InitialMember> {
        self.members.iter().find(|member| member.name == name)
    }

    /// Returns the member with this name, or an error that lists the known names.
    pub fn require(&self, name: &str) -> Result<&InitialMember, ClusterError> {
        self.member(name).ok_or_else(|| {
            let known: Vec<_> = self.members.iter().map(|member| member.name.as_str()).collect();
            ClusterError::UnknownName { name: name.to_owned(), known: known.join(", ") }
        })
    }
}

/// Parses the URL of a listener or a member.
///
/// # Errors
/// Fails if the URL names neither a host and a port, nor a Unix socket.
pub fn check_url(url: &str) -> Result<Url<'_>, ClusterError> {
    Url::parse(url).map_err(|reason| ClusterError::BadUrl { url: url.to_owned(), reason })
}

/// Parses a list of `name=URL`, and returns the URLs of each name.
fn parse_urls(text: &str) -> Result<BTreeMap<String, Vec<String>>, ClusterError> {
    let mut urls: BTreeMap<String, Vec<String>> = BTreeMap::new();

    for pair in text.split(',').map(str::trim).filter(|pair| !pair.is_empty()) {
        let (name, url) = match pair.split_once('=') {
            Some((name, url)) if !name.is_empty() => (name, url),
            Some(_) | None => return Err(ClusterError::NotAPair(pair.to_owned())),
        };

        let url = url.trim_end_matches('/').to_owned();
        check_url(&url)?;
        if urls.values().flatten().any(|known| *known == url) {
            return Err(ClusterError::DuplicateUrl(url));
        }

        urls.entry(name.to_owned()).or_default().push(url);
    }

    Ok(urls)
}

fn member_id(sorted_urls: &[String], token: &str) -> u64 {
    let mut hash = Sha1::new();
    for url in sorted_urls {
        hash.update(url);
    }
    hash.update(token);
    head(&hash.finalize())
}

fn cluster_id(members: &[InitialMember]) -> u64 {
    let mut ids: Vec<_> = members.iter().map(|member| member.id).collect();
    ids.sort_unstable();

    let mut hash = Sha1::new();
    for id in ids {
        hash.update(id.to_be_bytes());
    }
    head(&hash.finalize())
}

/// Returns the first eight bytes of a hash as a big-endian number.
fn head(hash: &[u8]) -> u64 {
    let head = hash.first_chunk::<8>().expect("SHA-1 has twenty bytes");
    u64::from_be_bytes(*head)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_those_that_etcd_computes() {
        // As printed by etcd 3.5 for its default member: --name default, token etcd-cluster.
        let cluster = Cluster::parse("default=http://localhost:2380", "etcd-cluster").unwrap();
        assert_eq!(cluster.members[0].id, 0x8e9e_05c5_2164_694d);
        assert_eq!(cluster.id, 0xcdf8_1819_4e3a_8c32);
    }

    #[test]
    fn invalid_clusters_are_rejected_with_a_reason() {
        let parse = |text| Cluster::parse(text, "t");
        assert_eq!(parse(""), Err(ClusterError::Empty));
        assert_eq!(parse("n1"), Err(ClusterError::NotAPair("n1".into())));
        assert_eq!(
            parse("a=http://h:1,b=http://h:1"),
            Err(ClusterError::DuplicateUrl("http://h:1".into()))
        );

        for (text, reason) in [
            ("a=h:1", "it does not begin with https:// or http://"),
            ("a=http://h", "it has no port"),
            ("a=http://:1", "it has no host"),
            ("a=http://h:99999", "its port is not a number from 0 to 65535"),
            ("a=http://h:1/x", "it has a path"),
            ("a=http://::1:2380", "its IPv6 address is not in brackets"),
            ("a=http://h :1", "it contains whitespace"),
        ] {
            let url = text.trim_start_matches("a=").to_owned();
            assert_eq!(parse(text), Err(ClusterError::BadUrl { url, reason }), "{text}");
        }

        assert!(parse("a=http://[::1]:2380,b=https://h:0,c=unix://h:1,d=unixs:///s").is_ok());
    }
}
