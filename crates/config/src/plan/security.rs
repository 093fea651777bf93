//! The settings for TLS and users.
//!
//! **Invariant:** no setting is ignored silently. As in etcd, a setting without an effect causes a
//! warning, because templates set the TLS flags whatever the URLs are.

use std::fs;
use std::mem::take;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use quorate_server::backup::archive::{BackupConfig, Key};
use quorate_server::data_dir::is_vacant;
use quorate_server::{AuthConfig, Password, ServerConfig};
use quorate_tls::{Tls, TlsConfig, Url, Version, is_tls_url};

use super::web_access::items;
use super::{Plan, Settings};

const YEAR: Duration = Duration::from_hours(365 * 24);
const SELF_SIGNED_YEARS_MAX: u32 = 1000;

/// The validated settings. No file has been read yet.
#[derive(Debug, Default)]
pub(super) struct Security {
    client: Port,
    peer: Port,
    /// The warnings about settings that have no effect on some listeners.
    pub(super) warnings: Vec<String>,
    settings: Settings,
}

/// The TLS settings for clients or for peers.
#[derive(Debug, Default)]
struct Port {
    /// The word `client` or `peer`.
    name: &'static str,
    /// The start of the flags for this port.
    prefix: &'static str,
    config: TlsConfig,
    /// The hosts and the lifetime of a self-signed certificate, if one is requested.
    self_signed: Option<(Vec<String>, Duration)>,
}

impl Security {
    /// Checks the settings against each other and against the URLs of `plan`.
    pub(super) fn new(settings: Settings, plan: &Plan) -> Result<Self> {
        ensure!(
            settings.root_password.is_none() || settings.root_password_file.is_none(),
            "root's password is set both as a variable and as a file; remove one of them"
        );
        let config = &plan.config;
        let data_urls = [&plan.client_urls[..], &plan.http_urls].concat();
        let client_urls = [&data_urls[..], &plan.metrics_urls].concat();
        let mut client =
            Port::for_clients(&settings, [&client_urls, &config.advertise_client_urls])?;
        let mut peer = Port::for_peers(&settings, [&plan.peer_urls, &config.advertise_peer_urls])?;
        let mut warnings = Vec::new();
        for (port, urls) in [(&client, &client_urls), (&peer, &plan.peer_urls)] {
            ensure!(
                settings.certs.is_none() || urls.iter().any(|url| is_tls_url(url)),
                "--certs requires certificates, but no {0} URL uses TLS; use https in \
                 --listen-{0}-urls",
                port.name
            );
        }
        client.check(&client_urls, &data_urls, &mut warnings)?;
        peer.check(&plan.peer_urls, &plan.peer_urls, &mut warnings)?;
        let advertised = &config.advertise_client_urls;
        warnings.extend(scheme_warning("--advertise-client-urls", advertised, &data_urls));
        if is_vacant(&config.data_dir) {
            for member in &config.cluster.members {
                let urls = &member.peer_urls;
                warnings.extend(peer.check_certificate(urls).err().map(|it| it.to_string()));
                warnings.extend(scheme_warning("--initial-cluster", urls, &plan.peer_urls));
            }
        }
        if !client.has_certificate() && !peer.has_certificate() {
            let flags = [
                ("--cipher-suites", &settings.cipher_suites),
                ("--tls-min-version", &settings.tls_min_version),
                ("--tls-max-version", &settings.tls_max_version),
            ];
            let set = flags.into_iter().filter(|(_, value)| value.is_some());
            warnings.extend(set.map(|(flag, _)| format!("{flag} is ignored: no URL uses https")));
        }
        Ok(Self { client, peer, warnings, settings })
    }

    /// Loads the certificates, the keys and root's password into `config`. Returns the result of
    /// each step.
    pub(super) fn load(&self, config: &mut ServerConfig) -> [Result<()>; 5] {
        let key = Key::load(self.settings.backup_key_file.as_deref()).context("--backup-key-file");
        [
            key.map(|key| {
                if let BackupConfig::On(archive) = &mut config.backup {
                    archive.key = key;
                }
            }),
            self.check_folder(&config.name),
            self.load_auth().map(|auth| config.auth = auth),
            self.client.load(&config.data_dir).map(|tls| config.client_tls = tls),
            self.load_peer(&config.name, &config.data_dir).map(|tls| config.peer_tls = tls),
        ]
    }

    /// Rejects a `--certs` that names the whole directory or the folder of a client.
    fn check_folder(&self, name: &str) -> Result<()> {
        if let Some(folder) = &self.settings.certs {
            let missing = [&self.client, &self.peer]
                .into_iter()
                .filter_map(|port| port.config.cert_file.as_ref())
                .find(|file| file.starts_with(folder) && matches!(file.try_exists(), Ok(false)));
            if let Some(file) = missing {
                let file = file.display();
                bail!("{file} is missing; set --certs to a member's folder, such as certs/{name}");
            }
        }
        Ok(())
    }

    /// Loads the peer port's files. With the certificate of another name, a member could join, but
    /// could not reconnect after it has published its own name.
    fn load_peer(&self, name: &str, data_dir: &Path) -> Result<Option<Tls>> {
        let tls = self.peer.load(data_dir)?;
        if let Some(certificate) = tls.as_ref().and_then(Tls::certificate)
            && let Some(owner) = certificate.member_name().filter(|owner| *owner != name)
        {
            bail!(
                "the peer certificate belongs to member {owner}, but --name is {name}; use this \
                 member's certificate, or set --name {owner}"
            );
        }
        Ok(tls)
    }

    /// Reads the keys for tokens, and root's password.
    fn load_auth(&self) -> Result<AuthConfig> {
        let Settings { auth_token, auth_token_ttl, bcrypt_cost, .. } = &self.settings;
        let provider = auth_token.as_deref().unwrap_or("simple").parse();
        let ttl = auth_token_ttl.map(|seconds| Duration::from_secs(seconds.into()));
        let from_file =
            self.settings.root_password_file.as_deref().map(read_password).transpose()?;
        Ok(AuthConfig {
            token_provider: provider.map_err(|error| anyhow!("--auth-token: {error}"))?,
            token_ttl: ttl.unwrap_or(AuthConfig::TOKEN_TTL),
            bcrypt_cost: bcrypt_cost.unwrap_or(AuthConfig::BCRYPT_COST),
            root_password: from_file.or_else(|| self.settings.root_password.clone()),
        })
    }
}

fn read_password(path: &Path) -> Result<Password> {
    let file = path.display();
    let text = fs::read_to_string(path)
        .with_context(|| format!("--root-password-file: {file} cannot be read"))?;
    let password = text.trim_end_matches(['\r', '\n']);
    ensure!(!password.is_empty(), "--root-password-file: {file} is empty; write a password to it");
    Ok(password.to_owned().into())
}

/// Warns of an http URL if all listeners use TLS. The opposite is usual behind a proxy.
fn scheme_warning(flag: &str, urls: &[String], listeners: &[String]) -> Option<String> {
    let url = urls.iter().find(|url| !is_tls_url(url))?;
    let has_only_tls = listeners.iter().all(|url| is_tls_url(url));
    has_only_tls.then(|| format!("{flag} has {url}, but this member listens only with TLS"))
}

impl Port {
    fn for_clients(settings: &Settings, urls: [&[String]; 2]) -> Result<Self> {
        let base = settings.base(|folder| TlsConfig::client_port_folder(folder))?;
        let config = TlsConfig {
            cert_file: settings.cert_file.clone().or(base.cert_file),
            key_file: settings.key_file.clone().or(base.key_file),
            trusted_ca_file: settings.trusted_ca_file.clone().or(base.trusted_ca_file),
            crl_file: settings.client_crl_file.clone().or(base.crl_file),
            client_cert_auth: settings.client_cert_auth.unwrap_or(base.client_cert_auth),
            allowed_cns: items(settings.client_cert_allowed_cn.as_deref()),
            allowed_hostnames: items(settings.client_cert_allowed_hostname.as_deref()),
            ..base
        };
        let self_signed = settings.self_signed(settings.auto_tls, urls)?;
        Ok(Self { name: "client", prefix: "--", config, self_signed })
    }

    fn for_peers(settings: &Settings, urls: [&[String]; 2]) -> Result<Self> {
        let base = settings.base(|folder| TlsConfig::peer_port_folder(folder))?;
        let config = TlsConfig {
            cert_file: settings.peer_cert_file.clone().or(base.cert_file),
            key_file: settings.peer_key_file.clone().or(base.key_file),
            client_cert_file: settings.peer_client_cert_file.clone(),
            client_key_file: settings.peer_client_key_file.clone(),
            trusted_ca_file: settings.peer_trusted_ca_file.clone().or(base.trusted_ca_file),
            crl_file: settings.peer_crl_file.clone().or(base.crl_file),
            client_cert_auth: settings.peer_client_cert_auth.unwrap_or(base.client_cert_auth),
            allowed_cns: items(settings.peer_cert_allowed_cn.as_deref()),
            allowed_hostnames: items(settings.peer_cert_allowed_hostname.as_deref()),
            ..base
        };
        let self_signed = settings.self_signed(settings.peer_auto_tls, urls)?;
        Ok(Self { name: "peer", prefix: "--peer-", config, self_signed })
    }

    fn has_certificate(&self) -> bool {
        self.config.cert_file.is_some() || self.self_signed.is_some()
    }

    /// Rejects an https URL if this port has no certificate.
    fn check_certificate(&self, urls: &[String]) -> Result<()> {
        if let Some(url) = urls.iter().find(|url| is_tls_url(url) && !self.has_certificate()) {
            let prefix = self.prefix;
            bail!("{url} needs a certificate; set --certs, or {prefix}cert-file and its key");
        }
        Ok(())
    }

    /// Checks the settings against all listen `urls`, of which `data_urls` serve more than probes.
    fn check(
        &mut self,
        urls: &[String],
        data_urls: &[String],
        warnings: &mut Vec<String>,
    ) -> Result<()> {
        let (name, prefix) = (self.name, self.prefix);
        let has_tls_url = urls.iter().any(|url| is_tls_url(url));
        // The certificate of peers also serves outgoing connections.
        let is_used = has_tls_url || name == "peer" && self.has_certificate();
        if !is_used {
            let TlsConfig { key_file, client_cert_file, client_key_file, .. } = &self.config;
            let has_files = self.has_certificate()
                || [key_file, client_cert_file, client_key_file].iter().any(|it| it.is_some());
            let reason = format!("no {name} URL uses TLS, so {name}s need no certificate");
            self.ignore_controls(&reason, warnings);
            if has_files {
                warnings.push(format!("the certificate for {name}s is ignored: {reason}"));
            }
            (self.config.cert_file, self.config.key_file, self.self_signed) = (None, None, None);
            return Ok(());
        }
        let config = &self.config;
        for (kind, certificate, key) in [
            ("", &config.cert_file, &config.key_file),
            ("client-", &config.client_cert_file, &config.client_key_file),
        ] {
            ensure!(
                certificate.is_some() == key.is_some(),
                "only one of {prefix}{kind}cert-file and {prefix}{kind}key-file is set; set both"
            );
        }
        if config.cert_file.is_some() && self.self_signed.take().is_some() {
            warnings.push(format!("{prefix}auto-tls is ignored: a certificate file is set"));
        }
        self.check_certificate(urls)?;
        let has_ca = self.config.trusted_ca_file.is_some();
        if self.self_signed.is_some() && (name == "peer" || !has_ca) {
            self.ignore_controls(&format!("{prefix}auto-tls authenticates nobody"), warnings);
        } else if !has_ca {
            ensure!(
                !(self.config.client_cert_auth && has_tls_url),
                "{prefix}client-cert-auth needs the CA of the {name}s; set {prefix}trusted-ca-file"
            );
            self.ignore_controls(&format!("{prefix}trusted-ca-file is not set"), warnings);
        }
        let bypasses = data_urls.iter().filter(|url| !is_tls_url(url));
        warnings.extend(bypasses.map(|url| {
            format!("the TLS settings do not apply to {url}, which admits {name}s without TLS")
        }));
        self.config.check().with_context(|| format!("the TLS settings for {name}s cannot be used"))
    }

    /// Removes the settings that restrict the other side, with a warning for each.
    fn ignore_controls(&mut self, reason: &str, warnings: &mut Vec<String>) {
        let Self { name, prefix, config, .. } = self;
        let controls = [
            (format!("{prefix}client-cert-auth"), take(&mut config.client_cert_auth)),
            (format!("{prefix}trusted-ca-file"), config.trusted_ca_file.take().is_some()),
            (format!("--{name}-crl-file"), config.crl_file.take().is_some()),
            (format!("--{name}-cert-allowed-cn"), !take(&mut config.allowed_cns).is_empty()),
            (
                format!("--{name}-cert-allowed-hostname"),
                !take(&mut config.allowed_hostnames).is_empty(),
            ),
        ];
        let set = controls.into_iter().filter(|(_, is_set)| *is_set);
        warnings.extend(set.map(|(flag, _)| format!("{flag} is ignored: {reason}")));
    }

    /// Loads the files. A self-signed certificate is kept in the data directory, as in etcd.
    fn load(&self, data_dir: &Path) -> Result<Option<Tls>> {
        let context = || format!("the TLS settings for {}s cannot be used", self.name);
        let mut config = self.config.clone();
        if let Some((hosts, lifetime)) = &self.self_signed {
            let folder = data_dir.join("fixtures").join(self.name);
            let files = TlsConfig::self_signed(&folder, hosts, *lifetime).with_context(context)?;
            (config.cert_file, config.key_file) = (files.cert_file, files.key_file);
            // The other members also have self-signed certificates.
            config.insecure_skip_verify = self.name == "peer";
        }
        self.has_certificate().then(|| Tls::load(config)).transpose().with_context(context)
    }
}

impl Settings {
    /// Returns the files of `--certs`, with the versions and cipher suites that both ports share.
    fn base(&self, of_folder: impl Fn(&Path) -> TlsConfig) -> Result<TlsConfig> {
        let version = |flag: &str, text: &Option<String>| {
            let version = text.as_deref().map(str::parse::<Version>).transpose();
            version.map_err(|error| anyhow!("{flag}: {error}"))
        };
        Ok(TlsConfig {
            min_version: version("--tls-min-version", &self.tls_min_version)?,
            max_version: version("--tls-max-version", &self.tls_max_version)?,
            cipher_suites: items(self.cipher_suites.as_deref()),
            ..self.certs.as_deref().map(of_folder).unwrap_or_default()
        })
    }

    /// Returns the hosts and the lifetime of a self-signed certificate for these URLs.
    fn self_signed(
        &self,
        is_requested: Option<bool>,
        urls: [&[String]; 2],
    ) -> Result<Option<(Vec<String>, Duration)>> {
        if is_requested != Some(true) {
            return Ok(None);
        }
        let years = self.self_signed_cert_validity.unwrap_or(1);
        ensure!(
            (1..=SELF_SIGNED_YEARS_MAX).contains(&years),
            "--self-signed-cert-validity is {years}; use 1 to {SELF_SIGNED_YEARS_MAX} years"
        );
        let urls = urls.into_iter().flatten().filter_map(|url| Url::parse(url).ok());
        let mut hosts: Vec<_> = urls.map(|url| url.host().to_owned()).collect();
        hosts.sort();
        hosts.dedup();
        Ok(Some((hosts, YEAR * years)))
    }
}
