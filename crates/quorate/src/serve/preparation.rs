//! The parts of a start that only the program has: the client of `--join`, and checks of its host.

use std::fmt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use futures_util::future::BoxFuture;
use quorate_backup::Consent;
use quorate_backup::data_dir::files;
use quorate_backup::initial_cluster::Cluster;
use quorate_config::{Settings, address_of};
use quorate_server::{Host, InitialRestore, JoinClient, Server, ServerConfig};
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;

use crate::account::user_name;
use crate::cli::{self, Moment};

/// A refused start. The member's data is intact, so the failure is not fatal.
#[derive(Debug)]
pub(crate) struct Refusal(String);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

/// The validated settings that the server's configuration still lacks.
pub(super) struct Preparation {
    pub(super) settings: Settings,
    pub(super) join_urls: Vec<String>,
}

impl Preparation {
    /// Completes the configuration, and starts the member.
    pub(super) async fn start(self, mut config: ServerConfig, host: Host) -> Result<Server> {
        config.start.initial_restore = self.initial_restore()?;
        if !self.join_urls.is_empty() {
            let token = self.settings.initial_cluster_token;
            let token = token.unwrap_or(Settings::CLUSTER_TOKEN_DEFAULT.to_owned());
            config.start.join_client = Some(Arc::new(Join { urls: self.join_urls, token }));
        }

        let advertised = config.node.urls.clone();
        let server = Server::start(config, host).await?;

        if self.settings.strict_peer_scheme == Some(true)
            && let Err(refusal) = check_scheme(&server.listed_peer_urls().await, &advertised)
        {
            server.stop().await;
            return Err(refusal.into());
        }

        Ok(server)
    }

    fn initial_restore(&self) -> Result<Option<InitialRestore>, Refusal> {
        let Some(source) = self.settings.initial_restore.clone() else { return Ok(None) };

        let at = self.settings.initial_restore_at.as_deref().map(str::parse::<Moment>).transpose();
        let at = at.map_err(|fix| Refusal(format!("--initial-restore-at is invalid; {fix}")))?;

        let key_file = self.settings.backup_key_file.clone();
        let consent = Consent::of_flag(self.settings.initial_restore_allow_partial == Some(true));
        Ok(Some(InitialRestore { source, at: at.map(Moment::in_archive), key_file, consent }))
    }
}

/// The client of `--join`.
#[derive(Debug)]
struct Join {
    urls: Vec<String>,
    /// The value of `--initial-cluster-token`.
    token: String,
}

impl JoinClient for Join {
    fn add<'a>(&'a self, config: &'a ServerConfig) -> BoxFuture<'a, Result<Cluster, String>> {
        Box::pin(async {
            let members = cli::join(&self.urls, config).await?;
            Cluster::parse(&members, &self.token).map_err(|error| error.to_string())
        })
    }

    fn peer_urls<'a>(
        &'a self,
        config: &'a ServerConfig,
    ) -> BoxFuture<'a, Result<Vec<String>, String>> {
        Box::pin(cli::peer_urls_at(&self.urls, config))
    }
}

/// Fails if this process may not write to the data directory, or to the parent that would get it.
pub(super) fn check_writable(data_dir: &Path) -> Result<(), Refusal> {
    let directory = files(data_dir);
    let Some(nearest) = directory.ancestors().find(|path| path.is_dir()) else { return Ok(()) };

    // The start reports any other error.
    let is_denied = access(nearest, Access::WRITE_OK | Access::EXEC_OK) == Err(Errno::ACCESS);
    let Ok(metadata) = nearest.metadata() else { return Ok(()) };
    if !is_denied {
        return Ok(());
    }

    let user = user_name(geteuid().as_raw());
    let owner = user_name(metadata.uid());
    let exists = nearest.starts_with(data_dir);
    let path = data_dir.display();

    // A parent may be shared, like `/var/lib`, so it must keep its owner.
    let remedy = if owner == user {
        format!("run 'chmod -R u+rwX {}'", if exists { data_dir } else { nearest }.display())
    } else if exists {
        format!("run 'chown -R {user} {path}' as root, or run the member as user {owner}")
    } else {
        format!("run 'mkdir -p {path} && chown {user} {path}' as root, or choose another directory")
    };

    Err(Refusal(format!(
        "the data directory {path} cannot be used: the member runs as user {user}, and may not \
         write to {}, which belongs to user {owner}; {remedy}",
        nearest.display(),
    )))
}

/// Fails if the peers would dial an advertised address, but only with another scheme.
fn check_scheme(listed: &[String], advertised: &[String]) -> Result<(), Refusal> {
    if listed.iter().any(|url| advertised.contains(url)) {
        return Ok(());
    }

    for url in listed {
        if let Some(own) = advertised.iter().find(|own| address_of(own) == address_of(url)) {
            return Err(Refusal(format!(
                "the data lists this member at {url}, but it advertises {own}; use the scheme of \
                 the data for the peer URLs"
            )));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_other_scheme_at_the_same_address_is_refused() {
        let is_refused = |listed: &[&str]| {
            let listed: Vec<_> = listed.iter().map(ToString::to_string).collect();
            check_scheme(&listed, &["https://n1:2380".to_owned()]).is_err()
        };

        assert!(is_refused(&["http://n1:2380"]));
        assert!(!is_refused(&["http://n1:2380", "https://n1:2380"]));
        assert!(!is_refused(&["http://other:2380"]));
        assert!(!is_refused(&[]));
    }
}
