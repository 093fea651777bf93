//! The check of flags and certificates: a restore without data, and the first steps of a start.

use std::path::Path;
use std::time::SystemTime;

use quorate_backup::initial_cluster::Cluster;
use quorate_backup::{Backup, Consent, RestoreOptions, restore_member};
use quorate_config::{Configuration, Problem, Settings};
use quorate_net::{Url, is_tls_url};
use quorate_server::ServerConfig;
use quorate_tls::Tls;

use super::Level::{Differs, Refused, Unchecked};
use super::data::Running;
use super::process::Etcd;
use super::{Check, Report};

/// The buffer between the sides of a handshake in memory.
const HANDSHAKE_BYTES: usize = 1 << 20;

/// The remedy for a certificate that a member would reject.
const REPLACE_CERTIFICATE: &str = "replace the certificate, or correct the TLS flags";

/// The member that would replace etcd.
pub(super) struct Member {
    pub(super) config: ServerConfig,
    /// True if the tokens are JWTs, and false for simple tokens.
    pub(super) has_jwt: bool,
}

/// Checks etcd's flags and certificates. Fails if the check cannot be completed.
pub(super) async fn check(
    check: &Check,
    etcd: &Etcd,
    running: Option<&Running>,
    report: &mut Report,
) -> Result<Member, Problem> {
    let mut configuration = Configuration::of_etcd(&etcd.invoked)?;
    // The start is rehearsed in a temporary directory, so that etcd's data stays untouched.
    let data_dir = tempfile::tempdir_in(&check.temp_dir).map_err(|error| {
        Problem::general(format!("cannot create a directory: {error}"), "set --temp-dir")
    })?;

    let settings = &configuration.flags.settings;
    let has_jwt = settings.auth_token.as_ref().is_some_and(|token| token.starts_with("jwt"));
    let name = settings.name.clone().unwrap_or("default".into());
    let initial_cluster = match running {
        Some(running) => report.attempt("flags", running.initial_cluster(&name)),
        None => None,
    };
    restore_without_data(settings, name, initial_cluster.as_deref(), data_dir.path(), report)?;

    let config = configuration.rehearse(data_dir.path());
    for problem in configuration.problems {
        report.add_problem(Refused, "flags", problem);
    }
    for warning in configuration.warnings {
        let remedy = "no change is needed, unless you rely on the setting";
        report.add(Differs, "flags", warning, remedy);
    }

    let Some(config) = config else {
        let cause = "an error in the flags hides later ones, and the certificates";
        return Err(Problem::general(cause, "correct the flags, and repeat the check"));
    };

    check_start(&config, initial_cluster, report);
    check_expiries(&config, report);
    check_client_certificates(check, &config, running, report);
    check_peer_handshakes(&config, running, report).await;

    Ok(Member { config, has_jwt })
}

/// Restores an empty backup, so that the flags are checked as for a member that has data.
///
/// `members` is the `--initial-cluster` of the running cluster, if it is known.
fn restore_without_data(
    settings: &Settings,
    name: String,
    members: Option<&str>,
    data_dir: &Path,
    report: &mut Report,
) -> Result<(), Problem> {
    // Without the real members, any list that has this member serves the purpose.
    let only_this_member = format!("{name}=http://localhost:2380");
    let members = members.unwrap_or(&only_this_member);
    let token =
        settings.initial_cluster_token.as_deref().unwrap_or(Settings::CLUSTER_TOKEN_DEFAULT);

    match Cluster::parse(members, token) {
        Ok(cluster) => {
            let data_dir = data_dir.to_owned();
            let options = RestoreOptions {
                name,
                cluster,
                data_dir,
                revision_bump: Some(0),
                platform: quorate_node::internal::Platform::Real,
                consent: Consent::CompleteOnly,
            };
            restore_member(Backup::default(), &options).map_err(Problem::from_error)?;
        }
        Err(error) => report.add_problem(Refused, "cluster", Problem::from_error(error)),
    }

    Ok(())
}

/// Reports the flags for the real restore, and checks the settings of the start that follows it.
fn check_start(config: &ServerConfig, members: Option<String>, report: &mut Report) {
    // The settings are compared with those of the restore, which is fair only for the real members.
    if let Some(members) = members {
        report.fact("restore", format!("--name {} --initial-cluster {members}", config.name));
        report.field("initialCluster", members);

        if let Err(error) = config.check() {
            report.add_problem(Refused, "flags", Problem::from_error(error));
        }
    }

    if config.node.force_new_cluster {
        let text = "--force-new-cluster would remove the other members at each start";
        report.add(Differs, "flags", text, "remove it");
    }
}

/// Reports the certificates about whose expiry a member would warn.
fn check_expiries(config: &ServerConfig, report: &mut Report) {
    let expiries = config.clients.http.tls.iter().chain(&config.node.tls).flat_map(Tls::expiries);

    for expiry in expiries {
        if let Some(warning) = expiry.warning(SystemTime::now()) {
            report.add(Differs, "certificates", warning, "renew the certificate");
        }
    }
}

/// Verifies the certificates of `--client-cert`, and the one with which this command has connected.
fn check_client_certificates(
    check: &Check,
    config: &ServerConfig,
    running: Option<&Running>,
    report: &mut Report,
) {
    let verifier = config.clients.http.tls.as_ref().filter(|tls| tls.requires_client_certificate());
    let Some(verifier) = verifier else {
        if !check.client_cert_files.is_empty() {
            let remedy = "fix etcd's TLS flags, or omit --client-cert";
            report.add(Unchecked, "certificates", "no CA for clients was loaded", remedy);
        }
        return;
    };

    let own_tls = running.and_then(|running| running.session.client.tls());
    let own_file = own_tls.and_then(|tls| tls.config().cert_file.as_ref());

    for file in check.client_cert_files.iter().chain(own_file) {
        if let Err(error) = verifier.verify_client(file) {
            report.add(Refused, "certificates", error, REPLACE_CERTIFICATE);
        }
    }
}

/// Runs a TLS handshake of the member with itself, in memory, for each advertised peer URL.
///
/// The other members are assumed to have the same CA and rules, so this one stands for them.
async fn check_peer_handshakes(
    config: &ServerConfig,
    running: Option<&Running>,
    report: &mut Report,
) {
    let Some(tls) = &config.node.tls else { return };

    // A single member has no peers, so it would work despite a failed handshake.
    let is_only_member = running.is_some_and(|running| running.members.len() == 1);
    let level = if is_only_member { Differs } else { Refused };

    for url in config.node.urls.iter().filter(|url| is_tls_url(url)) {
        // The check of the flags has already validated the URLs.
        let Ok(parsed) = Url::parse(url) else { continue };

        let (client_end, server_end) = tokio::io::duplex(HANDSHAKE_BYTES);
        let (connected, accepted) =
            tokio::join!(tls.connect(parsed.host(), client_end), tls.accept(server_end));

        if let Some(error) = connected.err().or(accepted.err()) {
            let text = format!("another member could not connect to {url}, or back: {error}");
            report.add(level, "certificates", text, REPLACE_CERTIFICATE);
        }
    }
}
