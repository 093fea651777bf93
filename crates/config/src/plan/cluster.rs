//! The initial cluster, and the member's own entry in it.

use std::path::Path;

use quorate_backup::initial_cluster::Cluster;
use quorate_net::{Url, is_tls_url};

use super::listen::{Urls, checked_urls, is_same_address, required_urls};
use crate::{ClusterState, Problem, Settings};

/// The settings by which the other members know this one.
pub(super) struct Identity {
    pub(super) name: String,
    pub(super) cluster: Cluster,
    /// The advertised peer URLs.
    pub(super) peer_urls: Vec<String>,
    /// The URLs in `--initial-advertise-peer-urls`, if `--initial-cluster` spells them differently.
    pub(super) peer_url_aliases: Vec<String>,
}

impl Identity {
    /// Parses the initial cluster, and chooses the peer URLs to advertise.
    pub(super) fn new(
        settings: &Settings,
        name: &str,
        listen_urls: &[String],
        is_first_start: bool,
    ) -> Result<Self, Problem> {
        let given_urls = settings.initial_advertise_peer_urls.as_deref();
        let mut peer_urls = match given_urls {
            Some(list) => checked_urls("initial-advertise-peer-urls", list)?,
            None => listen_urls.to_vec(),
        };

        let members = match &settings.initial_cluster {
            Some(members) => members.clone(),
            None => only_member(name, &peer_urls),
        };
        let token =
            settings.initial_cluster_token.as_deref().unwrap_or(Settings::CLUSTER_TOKEN_DEFAULT);
        let cluster = Cluster::parse(&members, token)
            .map_err(|error| Problem::from_error(error).of("initial-cluster"))?;

        let advertised = peer_urls.clone();

        // The server rejects a name that is not listed, if the start needs the list.
        if let Some(listed) = cluster.member(name) {
            // With etcd's defaults, the list replaces an omitted flag. Otherwise the two must
            // agree, but only at the first start: later starts use the stored members.
            if settings.has_etcd_defaults && given_urls.is_none() {
                peer_urls.clone_from(&listed.peer_urls);
            } else if is_first_start {
                check_advertised(name, &listed.peer_urls, &peer_urls)?;
                peer_urls.clone_from(&listed.peer_urls);
            } else if settings.initial_restore.is_some()
                && check_advertised(name, &listed.peer_urls, &peer_urls).is_ok()
            {
                // This member may still have to join, and the cluster knows it by the listed URLs.
                peer_urls.clone_from(&listed.peer_urls);
            }
        }

        let is_respelled = given_urls.is_some() && advertised != peer_urls;
        let peer_url_aliases = if is_respelled { advertised } else { Vec::new() };
        Ok(Self { name: name.to_owned(), cluster, peer_urls, peer_url_aliases })
    }

    fn has_other_members(&self) -> bool {
        self.cluster.members.iter().any(|member| member.name != self.name)
    }
}

/// Checks that an empty data directory allows the requested kind of start. `identity` is `None` if
/// the initial cluster is faulty.
pub(super) fn check_first_start(
    settings: &Settings,
    identity: Option<&Identity>,
    data_dir: &Path,
) -> Result<(), Problem> {
    let data_dir = data_dir.display();

    if settings.force_new_cluster == Some(true) {
        let cause = format!(
            "--force-new-cluster needs the data of a surviving member, but {data_dir} has no data"
        );
        let remedy = "check --data-dir and its mount. To rejoin a running cluster, or to bootstrap \
                      an empty one, remove this flag; otherwise restore a backup ('quorate \
                      snapshot restore')";
        return Err(Problem::new("force-new-cluster", cause, remedy));
    }

    let joins = settings.initial_cluster_state.unwrap_or_default() == ClusterState::Existing;
    let needs_list = joins && settings.join.is_none();
    if needs_list && identity.is_some_and(|identity| !identity.has_other_members()) {
        let cause = format!(
            "--initial-cluster-state is existing, but --initial-cluster lists no other member and \
             {data_dir} is empty"
        );
        let remedy = "list running members, as printed by 'quorate member add', or set --join, or \
                      use 'new' to start a new cluster";
        return Err(Problem::new("initial-cluster-state", cause, remedy));
    }

    Ok(())
}

/// Returns the URLs of `--join`, unless a setting that founds a cluster contradicts that flag.
/// `own_urls` is `None` if the member's URLs are faulty.
pub(super) fn join_urls(
    settings: &Settings,
    own_urls: Option<&Urls>,
) -> Result<Vec<String>, Problem> {
    let Some(list) = &settings.join else { return Ok(Vec::new()) };

    for (founding, is_set) in [
        ("initial-cluster-state", settings.initial_cluster_state == Some(ClusterState::New)),
        ("initial-restore", settings.initial_restore.is_some()),
    ] {
        if is_set {
            let cause =
                format!("--join needs a running cluster, but --{founding} starts a new one");
            return Err(Problem::new("join", cause, "remove one of them").involving(founding));
        }
    }

    // The members of a cluster usually share one scheme, so `host:port` gets this member's.
    let advertised = own_urls.map_or(&[][..], |urls| &urls.advertised_client);
    let scheme = if advertised.iter().any(|url| is_tls_url(url)) { "https" } else { "http" };

    let urls: Vec<_> = list.split(',').map(|item| with_scheme(item.trim(), scheme)).collect();
    required_urls("join", &urls.join(","))
}

/// Returns the URL of `host:port`. A URL or an empty text is returned unchanged.
fn with_scheme(item: &str, scheme: &str) -> String {
    let has_scheme = item.contains("://") || Url::parse(item).is_ok();
    if has_scheme || item.is_empty() { item.to_owned() } else { format!("{scheme}://{item}") }
}

/// Rejects the options of a restore without its backup.
pub(super) fn check_restore(settings: &Settings) -> Result<(), Problem> {
    if settings.initial_restore_at.is_some() && settings.initial_restore.is_none() {
        let cause = "--initial-restore-at has no effect";
        return Err(Problem::new("initial-restore-at", cause, "set --initial-restore too"));
    }
    if settings.initial_restore_allow_partial == Some(true) && settings.initial_restore.is_none() {
        let cause = "--initial-restore-allow-partial has no effect";
        let fix = "set --initial-restore too";
        return Err(Problem::new("initial-restore-allow-partial", cause, fix));
    }
    Ok(())
}

/// Rejects a `--bump-revision` that only `snapshot restore` would honour.
pub(super) fn check_bump(settings: &Settings, is_first_start: bool) -> Result<(), Problem> {
    let Some(bump) = settings.bump_revision else { return Ok(()) };

    if bump != 0 {
        let cause = format!("--bump-revision is {bump}, but a member accepts only 0");
        let remedy = "remove it; --force-new-cluster then raises the revision by itself";
        return Err(Problem::new("bump-revision", cause, remedy));
    }

    if is_first_start && settings.initial_restore.is_some() {
        let cause = "--bump-revision has no effect on --initial-restore";
        let remedy = "remove it, or use 'quorate snapshot restore --bump-revision 0'";
        return Err(Problem::new("bump-revision", cause, remedy));
    }

    Ok(())
}

/// Returns the `--initial-cluster` of a cluster with one member.
fn only_member(name: &str, peer_urls: &[String]) -> String {
    let pairs: Vec<_> = peer_urls.iter().map(|url| format!("{name}={url}")).collect();
    pairs.join(",")
}

/// Checks that the advertised peer URLs match `--initial-cluster`, because the member id is derived
/// from them.
fn check_advertised(name: &str, listed: &[String], advertised: &[String]) -> Result<(), Problem> {
    let is_match = advertised.iter().all(|url| has_equivalent(listed, url))
        && listed.iter().all(|url| has_equivalent(advertised, url));
    if is_match {
        return Ok(());
    }

    let cause = format!(
        "--initial-cluster lists {name} at {}, but --initial-advertise-peer-urls is {}",
        listed.join(","),
        advertised.join(","),
    );
    let remedy = "set both to the URL at which the other members reach this member";
    Err(Problem::new("initial-cluster", cause, remedy).involving("initial-advertise-peer-urls"))
}

/// Returns whether `urls` has `url`. As in etcd, a host name matches its address.
fn has_equivalent(urls: &[String], url: &String) -> bool {
    urls.contains(url) || urls.iter().any(|other| is_same_address(other, url))
}
