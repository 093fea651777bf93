//! The check of flags and certificates: a restore without data, and the first steps of a start.

use std::time::SystemTime;

use anyhow::{Context, Result, anyhow};
use quorate::settings::etcd::Inspection;
use quorate_server::backup::{Backup, RestoreOptions, restore_member};
use quorate_server::{Cluster, ServerConfig};
use quorate_tls::{Tls, Url, is_tls_url};

use super::Level::{Differs, Refused, Unchecked};
use super::data::Running;
use super::process::Etcd;
use super::{Check, Report};

/// The buffer between the sides of a handshake in memory.
const HANDSHAKE_BYTES: usize = 1 << 20;

/// The member that would replace etcd.
pub(super) struct Member {
    pub(super) config: ServerConfig,
    pub(super) has_jwt: bool,
}

pub(super) async fn check(
    check: &Check,
    etcd: &Etcd,
    running: Option<&Running>,
    report: &mut Report,
) -> Result<Member> {
    let mut inspection = Inspection::read(&etcd.invoked)?;
    let directory = tempfile::tempdir_in(&check.temp_dir)
        .map_err(|error| anyhow!("cannot create a directory: {error}; set --temp-dir"))?;
    let name = inspection.settings.name.clone().unwrap_or("default".into());
    let members =
        running.and_then(|running| report.attempt("flags", running.initial_cluster(&name)));
    // Without the real members, any restore serves to check the flags for a member with data.
    let list = members.clone().unwrap_or(format!("{name}=http://localhost:2380"));
    let token = inspection.settings.initial_cluster_token.as_deref().unwrap_or("etcd-cluster");
    match Cluster::parse(&list, token) {
        Ok(cluster) => {
            let data_dir = directory.path().to_owned();
            let options = RestoreOptions { name, cluster, data_dir, revision_bump: Some(0) };
            restore_member(Backup::default(), &options)?;
        }
        Err(error) => report.add(Refused, "cluster", error),
    }
    let config = inspection.load(directory.path());
    inspection.errors.iter().for_each(|error| report.add(Refused, "flags", error));
    inspection.warnings.iter().for_each(|warning| report.add(Differs, "flags", warning));
    let config = config.context("an error in the flags hides later ones, and the certificates")?;
    if let Some(members) = members {
        report.fact("restore", format!("--name {} --initial-cluster {members}", config.name));
        report.fields.push(("initialCluster", members.into()));
        config.check().unwrap_or_else(|error| report.add(Refused, "flags", error));
    }
    if config.force_new_cluster {
        let text = "--force-new-cluster would remove the other members at each start; remove it";
        report.add(Differs, "flags", text);
    }
    check_certificates(check, &config, running, report).await;
    let has_jwt = inspection.settings.auth_token.is_some_and(|it| it.starts_with("jwt"));
    Ok(Member { config, has_jwt })
}

async fn check_certificates(
    check: &Check,
    config: &ServerConfig,
    running: Option<&Running>,
    report: &mut Report,
) {
    let expiries = config.client_tls.iter().chain(&config.peer_tls).flat_map(Tls::expiries);
    for warning in expiries.filter_map(|expiry| expiry.warning(SystemTime::now())) {
        report.add(Differs, "certificates", warning);
    }
    if let Some(tls) = config.client_tls.as_ref().filter(|tls| tls.requires_client_certificate()) {
        let own = running.and_then(|it| it.session.client.tls()?.config().cert_file.as_ref());
        for file in check.client_cert_files.iter().chain(own) {
            tls.verify_client(file).unwrap_or_else(|it| report.add(Refused, "certificates", it));
        }
    } else if !check.client_cert_files.is_empty() {
        let text = "no CA for clients was loaded; fix etcd's TLS flags, or omit --client-cert";
        report.add(Unchecked, "certificates", text);
    }
    let Some(tls) = &config.peer_tls else { return };
    // The other members are assumed to have the same CA and rules, so this one stands for them.
    for url in config.advertise_peer_urls.iter().filter(|url| is_tls_url(url)) {
        let Ok(parsed) = Url::parse(url) else { continue };
        let (near, far) = tokio::io::duplex(HANDSHAKE_BYTES);
        let (connected, accepted) = tokio::join!(tls.connect(parsed.host(), near), tls.accept(far));
        if let Some(error) = connected.err().or(accepted.err()) {
            let is_only = running.is_some_and(|running| running.members.len() == 1);
            let text = format!("another member could not connect to {url}, or back: {error}");
            report.add(if is_only { Differs } else { Refused }, "certificates", text);
        }
    }
}
