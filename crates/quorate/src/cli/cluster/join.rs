//! The client's side of `serve --join`: `member add`, repeated until the cluster lists the member.
//!
//! The peer URL identifies the member, and a cluster accepts each URL once. A repeated or late
//! request therefore adds no second member. The leader promotes the member once it has caught up.
//!
//! **Invariants**
//! - The system's CAs are trusted only if neither the client's variables nor the member name a CA.
//! - A password or a token is sent in clear text only if all of the member's client URLs are clear.

use std::net::IpAddr;
use std::time::Duration;

use quorate_client::message::Member;
use quorate_client::{
    Client, Code, Endpoint, Error, ErrorKind, MemberAddOptions, MemberListOptions, Options, Tls,
    TlsConfig,
};
use quorate_net::{Url, is_tls_url};
use quorate_server::{Password, ServerConfig};
use tokio::time::sleep;

use crate::cli::credentials::Credentials;
use crate::cli::failure::Failure;

/// The pause after all URLs have failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// The refusals that end by themselves, for example once another new member has caught up.
const TEMPORARY: [ErrorKind; 4] = [
    ErrorKind::PeerUrlExists,
    ErrorKind::TooManyLearners,
    ErrorKind::TooManyRequests,
    ErrorKind::Unhealthy,
];

const ONLY_OWN_URL: &str = "it names only this member; use the client URL of a running one";

const CREDENTIALS_HINT: &str = "a join needs the role root; set QUORATE_USER and QUORATE_PASSWORD, \
    or QUORATE_CLIENT_CERTS to a client's folder such as certs/root. QUORATE_CACERT selects other \
    CAs than the member's";

/// Adds the member of `config` to the cluster at these client URLs, unless the cluster lists it.
/// Returns all members in the format of `--initial-cluster`. Waits for an unavailable cluster.
pub(crate) async fn join(urls: &[String], config: &ServerConfig) -> Result<String, String> {
    let newcomer = Newcomer { name: &config.name, peer_urls: &config.node.urls };

    let urls = without_own(urls, config);
    newcomer.check_reachable(&urls)?;

    let access = Access::of(config).map_err(|failure| failure.to_string())?;
    let mut logged = vec![String::new(); urls.len()];

    loop {
        for (url, last_reason) in urls.iter().zip(&mut logged) {
            let error = match access.call(url, |options| newcomer.add(url, options)).await {
                Ok(members) => return Ok(newcomer.initial_cluster(&members)),
                Err(Obstacle::Conflict(text)) => return Err(text),
                Err(Obstacle::Starting) => continue,
                Err(Obstacle::Call(error)) => error,
            };
            check_temporary(&error)?;

            let reason = error.to_string();
            if reason != *last_reason {
                tracing::warn!(reason, "cannot add this member yet; retrying");
                *last_reason = reason;
            }
        }

        sleep(RETRY_PAUSE).await;
    }
}

/// Returns the peer URLs of the other members, as the cluster at these client URLs lists them.
pub(crate) async fn peer_urls_at(
    urls: &[String],
    config: &ServerConfig,
) -> Result<Vec<String>, String> {
    let access = Access::of(config).map_err(|failure| failure.to_string())?;
    let mut reason = ONLY_OWN_URL.to_owned();

    for url in without_own(urls, config) {
        match access.call(url, |options| list_members(url, options)).await {
            Ok(members) => {
                let peer_urls = members.into_iter().flat_map(|member| member.peer_ur_ls);
                let others = peer_urls.filter(|url| !config.node.urls.contains(url));
                return Ok(others.collect());
            }
            Err(Obstacle::Call(error)) => reason = error.to_string(),
            Err(Obstacle::Conflict(text)) => reason = text,
            Err(Obstacle::Starting) => {}
        }
    }
    Err(reason)
}

async fn list_members(url: &str, options: Options) -> Result<Vec<Member>, Obstacle> {
    let client = Client::connect([url], options)?;
    Ok(client.member_list(MemberListOptions::new()).await?.members)
}

/// Omits this member's client URLs. All members may share one list, but this one does not answer
/// before it has joined.
fn without_own<'a>(urls: &'a [String], config: &ServerConfig) -> Vec<&'a String> {
    urls.iter().filter(|url| !config.clients.advertise_urls.contains(url)).collect()
}

/// The CAs and the credentials with which a member calls the cluster.
struct Access<'a> {
    /// The options with the user or the token from the client's variables.
    login: Options,
    root_password: Option<&'a Password>,
    /// `None` if nothing names a CA or requests TLS.
    tls: Option<Tls>,
    /// True if the client's variables request TLS. The client then refuses a URL without it.
    requires_tls: bool,
    /// True if credentials may be sent in clear text.
    allows_clear_text: bool,
}

impl<'a> Access<'a> {
    /// Combines the client's variables with the member's settings.
    fn of(config: &'a ServerConfig) -> Result<Self, Failure> {
        let credentials = Credentials::default().or_variables()?;
        let mut tls_config = credentials.tls_config()?;
        let requires_tls = tls_config.is_some();

        let has_ca = tls_config.as_ref().is_some_and(|client| client.trusted_ca_file.is_some());
        if !has_ca && let Some(port) = port_with_ca(config) {
            let client = tls_config.get_or_insert_default();
            client.trusted_ca_file.clone_from(&port.trusted_ca_file);
            client.crl_file.clone_from(&port.crl_file);
        }

        Ok(Self {
            tls: tls_config.map(Tls::load).transpose().map_err(Failure::new)?,
            login: credentials.add_login(Options::new())?,
            root_password: config.auth.root_password.as_ref(),
            requires_tls,
            allows_clear_text: !config.clients.advertise_urls.iter().any(|url| is_tls_url(url)),
        })
    }

    /// Runs `attempt` with the options for `url`. If the cluster demands a user and none is set,
    /// repeats it with root's password.
    async fn call<T, F>(&self, url: &str, attempt: impl Fn(Options) -> F) -> Result<T, Obstacle>
    where
        F: Future<Output = Result<T, Obstacle>>,
    {
        let may_log_in = is_tls_url(url) || self.allows_clear_text;
        let mut options = if may_log_in { self.login.clone() } else { Options::new() };
        if let Some(tls) = &self.tls
            && (is_tls_url(url) || self.requires_tls)
        {
            options = options.tls(tls.clone());
        }

        let demand = match attempt(options.clone()).await {
            Err(Obstacle::Call(error)) if error.kind() == Some(ErrorKind::UserEmpty) => error,
            result => return result,
        };

        if !may_log_in {
            return Err(Obstacle::Conflict(format!(
                "{url} requires a user, but a member with TLS sends no credentials in clear text; \
                 use an https URL"
            )));
        }
        let Some(password) = self.root_password else { return Err(demand.into()) };
        attempt(options.user("root", password.expose())).await
    }
}

/// Returns the TLS settings of the member's client port if they name a CA, or else of its peer
/// port. A cluster whose clients need no certificates names its CA only for the peers.
fn port_with_ca(config: &ServerConfig) -> Option<&TlsConfig> {
    let ports = config.clients.http.tls.iter().chain(&config.node.tls);
    ports.map(Tls::config).find(|port| port.trusted_ca_file.is_some())
}

/// Fails unless a later attempt may succeed.
fn check_temporary(error: &Error) -> Result<(), String> {
    if error.is_access_denied() {
        return Err(format!("{error}; {CREDENTIALS_HINT}"));
    }

    let is_unanswered = matches!(error, Error::NoAnswer { .. } | Error::OutcomeUnknown { .. });
    let is_temporary = error.code() == Some(Code::Unavailable)
        || error.kind().is_some_and(|kind| TEMPORARY.contains(&kind));
    if is_unanswered || is_temporary { Ok(()) } else { Err(error.to_string()) }
}

/// The reason why one attempt has failed.
enum Obstacle {
    Call(Error),
    /// The member that has responded has not published its name yet.
    Starting,
    /// The cluster contradicts this member's settings.
    Conflict(String),
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        Self::Call(error)
    }
}

/// The member that joins.
#[derive(Clone, Copy)]
struct Newcomer<'a> {
    name: &'a str,
    peer_urls: &'a [String],
}

impl Newcomer<'_> {
    /// Fails if the members at `urls` could not dial this one. They would keep it as a learner.
    fn check_reachable(self, urls: &[&String]) -> Result<(), String> {
        if urls.is_empty() {
            return Err(ONLY_OWN_URL.into());
        }

        let is_cluster_local = urls.iter().any(|url| is_local(url));
        if !is_cluster_local && self.peer_urls.iter().all(|url| is_local(url)) {
            return Err(format!(
                "other hosts cannot reach this member at {}; set --listen-peer-urls or \
                 --initial-advertise-peer-urls to an address that they can reach",
                self.peer_urls.join(",")
            ));
        }

        Ok(())
    }

    /// Adds the member through the one at `url`, unless it is listed. Returns all members.
    async fn add(self, url: &str, options: Options) -> Result<Vec<Member>, Obstacle> {
        let endpoint: Endpoint = url.parse().map_err(Error::from)?;
        let client = Client::connect([url], options)?;

        // etcd would gain a voter that can never start, which may cost it its quorum.
        let status = client.status(&endpoint).await?;
        if status.quorate_version.is_empty() {
            return Err(Obstacle::Conflict(format!(
                "{url} runs etcd, which cannot form a cluster with quorate; see \
                 docs/operating/from-etcd.md"
            )));
        }

        let list = client.member_list(MemberListOptions::new()).await?;
        let responder = list.header.unwrap_or_default().member_id;
        if list.members.iter().any(|member| member.id == responder && member.name.is_empty()) {
            return Err(Obstacle::Starting);
        }
        if self.is_listed(&list.members, responder).map_err(Obstacle::Conflict)? {
            tracing::info!("the cluster at {url} already lists this member");
            return Ok(list.members);
        }

        let added = client.member_add(self.peer_urls, MemberAddOptions::new()).await?;
        tracing::info!("added this member to the cluster at {url}; it votes once it has caught up");
        Ok(added.members)
    }

    fn has_url_of(self, member: &Member) -> bool {
        member.peer_ur_ls.iter().any(|url| self.peer_urls.contains(url))
    }

    /// Returns whether `members` has this one. Fails if another has its name or its URL.
    /// `responder` is the id of the member that has sent the list.
    fn is_listed(self, members: &[Member], responder: u64) -> Result<bool, String> {
        for member in members {
            let Member { id, name, .. } = member;
            let urls = member.peer_ur_ls.join(",");

            // A member has no name before it has caught up.
            let is_other = *id == responder || !(name.is_empty() || name == self.name);
            if self.has_url_of(member) && is_other {
                return Err(format!(
                    "{urls} is the peer URL of the member {name}; use another peer URL, or first \
                     run 'quorate member remove {id:x}'"
                ));
            }

            if name == self.name && !self.has_url_of(member) {
                return Err(format!(
                    "the cluster has a member {name} at {urls}; use another --name, or first run \
                     'quorate member remove {id:x}'. If that member has moved here, run 'quorate \
                     member update {id:x} --peer-urls {}' instead",
                    self.peer_urls.join(",")
                ));
            }
        }

        Ok(members.iter().any(|member| self.has_url_of(member)))
    }

    /// Formats the members as `--initial-cluster`. It omits those without a name, because a peer's
    /// certificate must match the name in that list.
    fn initial_cluster(self, members: &[Member]) -> String {
        let mut pairs: Vec<_> =
            self.peer_urls.iter().map(|url| format!("{}={url}", self.name)).collect();

        let named = members.iter().filter(|member| !member.name.is_empty());
        for member in named.filter(|member| !self.has_url_of(member)) {
            pairs.extend(member.peer_ur_ls.iter().map(|url| format!("{}={url}", member.name)));
        }

        pairs.join(",")
    }
}

/// Returns whether a URL leads each caller to its own host.
fn is_local(url: &str) -> bool {
    let Ok(parsed) = Url::parse(url) else { return false };

    match parsed.host().parse::<IpAddr>() {
        Ok(address) => address.is_loopback() || address.is_unspecified(),
        Err(_) => parsed.host() == "localhost" || url.starts_with("unix"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_newcomer_never_becomes_another_member() {
        let peer_urls = ["http://own:1".to_owned()];
        let newcomer = Newcomer { name: "own", peer_urls: &peer_urls };
        let is_listed = |name: &str, url: &str, responder| {
            let peer_ur_ls = vec![url.to_owned()];
            let member = Member { id: 7, name: name.to_owned(), peer_ur_ls, ..Member::default() };
            newcomer.is_listed(&[member], responder).ok()
        };

        assert_eq!(is_listed("other", "http://other:1", 7), Some(false));
        assert_eq!(is_listed("", "http://own:1", 1), Some(true), "an interrupted join");
        assert_eq!(is_listed("own", "http://own:1", 1), Some(true), "a lost disk");
        assert_eq!(is_listed("own", "http://own:1", 7), None, "that member runs");
        assert_eq!(is_listed("other", "http://own:1", 1), None);
        assert_eq!(is_listed("own", "http://other:1", 1), None);
    }

    #[test]
    fn a_local_peer_url_joins_only_a_local_cluster() {
        let peer_urls = ["http://0.0.0.0:2380".to_owned()];
        let newcomer = Newcomer { name: "own", peer_urls: &peer_urls };

        assert!(newcomer.check_reachable(&[&"http://localhost:2379".to_owned()]).is_ok());
        assert!(newcomer.check_reachable(&[&"http://n1:2379".to_owned()]).is_err());
        assert!(newcomer.check_reachable(&[]).is_err());
    }
}
