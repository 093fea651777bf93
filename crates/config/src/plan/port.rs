//! The TLS settings of one port, which serves either clients or peers.

use std::mem::take;
use std::path::Path;
use std::time::Duration;

use quorate_net::{Url, is_tls_url};
use quorate_tls::{Tls, TlsConfig, Version};

use super::web_access::items;
use crate::{Problem, Problems, Settings};

const YEAR: Duration = Duration::from_hours(365 * 24);
pub(crate) const SELF_SIGNED_YEARS_MAX: u32 = 1000;

/// The callers of a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Client,
    Peer,
}

impl Side {
    fn name(self) -> &'static str {
        match self {
            Self::Client => "client",
            Self::Peer => "peer",
        }
    }

    /// Returns the start of the names of most settings for this side.
    fn prefix(self) -> &'static str {
        match self {
            Self::Client => "",
            Self::Peer => "peer-",
        }
    }
}

/// The URLs of a port.
#[derive(Clone, Copy)]
pub(super) struct PortUrls<'a> {
    pub(super) listen: &'a [String],
    /// The listen URLs that serve more than metrics and probes.
    pub(super) data: &'a [String],
    pub(super) advertised: &'a [String],
}

impl PortUrls<'_> {
    fn has_tls(self) -> bool {
        self.listen.iter().any(|url| is_tls_url(url))
    }
}

/// The TLS settings of a port, without those that cannot apply to its URLs.
#[derive(Debug)]
pub(super) struct Port {
    side: Side,
    config: TlsConfig,
    self_signed: Option<SelfSigned>,
}

/// The request for a self-signed certificate.
#[derive(Debug)]
struct SelfSigned {
    hosts: Vec<String>,
    lifetime: Duration,
}

impl Port {
    /// Returns the settings for clients, unless they are faulty.
    pub(super) fn for_clients(
        settings: &Settings,
        urls: PortUrls<'_>,
        warnings: &mut Vec<String>,
        problems: &mut Problems,
    ) -> Option<Self> {
        let folder = settings.certs.as_deref().map(TlsConfig::client_port_folder);
        let mut config = with_protocol(folder.unwrap_or_default(), settings, problems);

        config.cert_file = settings.cert_file.clone().or(config.cert_file);
        config.key_file = settings.key_file.clone().or(config.key_file);
        config.trusted_ca_file = settings.trusted_ca_file.clone().or(config.trusted_ca_file);
        config.crl_file = settings.client_crl_file.clone().or(config.crl_file);
        config.client_cert_auth = settings.client_cert_auth.unwrap_or(config.client_cert_auth);
        config.allowed_cns = items(settings.client_cert_allowed_cn.as_deref());
        config.allowed_hostnames = items(settings.client_cert_allowed_hostname.as_deref());

        problems.check(Self::new(Side::Client, config, settings, urls, warnings))
    }

    /// Returns the settings for peers, unless they are faulty.
    pub(super) fn for_peers(
        settings: &Settings,
        urls: PortUrls<'_>,
        warnings: &mut Vec<String>,
        problems: &mut Problems,
    ) -> Option<Self> {
        let folder = settings.certs.as_deref().map(TlsConfig::peer_port_folder);
        let mut config = with_protocol(folder.unwrap_or_default(), settings, problems);

        // A setting for a single file takes precedence over the folder's file.
        config.cert_file = settings.peer_cert_file.clone().or(config.cert_file);
        config.key_file = settings.peer_key_file.clone().or(config.key_file);
        config.client_cert_file = settings.peer_client_cert_file.clone();
        config.client_key_file = settings.peer_client_key_file.clone();
        config.trusted_ca_file = settings.peer_trusted_ca_file.clone().or(config.trusted_ca_file);
        config.crl_file = settings.peer_crl_file.clone().or(config.crl_file);
        config.client_cert_auth = settings.peer_client_cert_auth.unwrap_or(config.client_cert_auth);
        config.allowed_cns = items(settings.peer_cert_allowed_cn.as_deref());
        config.allowed_hostnames = items(settings.peer_cert_allowed_hostname.as_deref());

        problems.check(Self::new(Side::Peer, config, settings, urls, warnings))
    }

    /// Checks `config` against the URLs, and removes the settings that cannot apply to them.
    fn new(
        side: Side,
        config: TlsConfig,
        settings: &Settings,
        urls: PortUrls<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Self, Problem> {
        let name = side.name();
        let mut port = Self { side, config, self_signed: SelfSigned::new(side, settings, urls)? };

        if settings.certs.is_some() && !urls.has_tls() {
            let cause = format!("--certs requires certificates, but no {name} URL uses TLS");
            return Err(Problem::new("certs", cause, format!("use https in --listen-{name}-urls")));
        }

        // The certificate of peers also serves outgoing connections.
        let is_used = urls.has_tls() || (side == Side::Peer && port.has_certificate());
        if !is_used {
            port.ignore_all(warnings);
            return Ok(port);
        }

        port.choose_certificate(warnings)?;
        port.check_certificate(urls.listen)?;
        port.check_authority(urls, warnings)?;
        port.config.check().map_err(|error| port.unusable(error))?;

        for url in urls.data.iter().filter(|url| !is_tls_url(url)) {
            warnings.push(format!(
                "the TLS settings do not apply to {url}, which admits {name}s without TLS"
            ));
        }

        Ok(port)
    }

    pub(super) fn cert_file(&self) -> Option<&Path> {
        self.config.cert_file.as_deref()
    }

    pub(super) fn has_certificate(&self) -> bool {
        self.config.cert_file.is_some() || self.self_signed.is_some()
    }

    /// Returns whether a CA verifies the callers, each of which then needs a certificate.
    pub(super) fn has_authority(&self) -> bool {
        self.config.trusted_ca_file.is_some()
    }

    /// Rejects an https URL if this port has no certificate.
    pub(super) fn check_certificate(&self, urls: &[String]) -> Result<(), Problem> {
        if !self.has_certificate()
            && let Some(url) = urls.iter().find(|url| is_tls_url(url))
        {
            let setting = format!("{}cert-file", self.side.prefix());
            let remedy = format!("set --certs, or --{setting} and its key");
            let problem = Problem::new(&setting, format!("{url} needs a certificate"), remedy);
            return Err(problem.involving(&format!("listen-{}-urls", self.side.name())));
        }

        Ok(())
    }

    /// Checks that each certificate has its key, and prefers a file to a self-signed certificate.
    fn choose_certificate(&mut self, warnings: &mut Vec<String>) -> Result<(), Problem> {
        let prefix = self.side.prefix();
        let config = &self.config;

        for (kind, certificate, key) in [
            ("", &config.cert_file, &config.key_file),
            ("client-", &config.client_cert_file, &config.client_key_file),
        ] {
            if certificate.is_some() != key.is_some() {
                let setting = format!("{prefix}{kind}cert-file");
                let key_setting = format!("{prefix}{kind}key-file");
                let cause = format!("only one of --{setting} and --{key_setting} is set");
                return Err(Problem::new(&setting, cause, "set both").involving(&key_setting));
            }
        }

        if config.cert_file.is_some() && self.self_signed.is_some() {
            self.self_signed = None;
            warnings.push(format!("--{prefix}auto-tls is ignored: a certificate file is set"));
        }

        Ok(())
    }

    /// Checks that a CA can verify the callers. Without one, the restrictions on them are removed.
    fn check_authority(
        &mut self,
        urls: PortUrls<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<(), Problem> {
        let prefix = self.side.prefix();
        let has_ca = self.config.trusted_ca_file.is_some();

        // The other members also have self-signed certificates, which no CA can verify.
        if self.self_signed.is_some() && (self.side == Side::Peer || !has_ca) {
            self.ignore_restrictions(&format!("--{prefix}auto-tls authenticates nobody"), warnings);
            return Ok(());
        }
        if has_ca {
            return Ok(());
        }

        if self.config.client_cert_auth && urls.has_tls() {
            return Err(Problem::new(
                &format!("{prefix}trusted-ca-file"),
                format!("--{prefix}client-cert-auth needs the CA of the {}s", self.side.name()),
                format!("set --{prefix}trusted-ca-file"),
            )
            .involving(&format!("{prefix}client-cert-auth")));
        }

        self.ignore_restrictions(&format!("--{prefix}trusted-ca-file is not set"), warnings);
        Ok(())
    }

    /// Removes the settings of a port that does not use TLS, with warnings.
    fn ignore_all(&mut self, warnings: &mut Vec<String>) {
        let name = self.side.name();
        let reason = format!("no {name} URL uses TLS, so {name}s need no certificate");
        self.ignore_restrictions(&reason, warnings);

        let TlsConfig { key_file, client_cert_file, client_key_file, .. } = &self.config;
        let other_files = [key_file, client_cert_file, client_key_file];
        if self.has_certificate() || other_files.iter().any(|file| file.is_some()) {
            warnings.push(format!("the certificate for {name}s is ignored: {reason}"));
        }

        self.config.cert_file = None;
        self.config.key_file = None;
        self.self_signed = None;
    }

    /// Removes the settings that restrict the callers, with a warning for each.
    fn ignore_restrictions(&mut self, reason: &str, warnings: &mut Vec<String>) {
        let name = self.side.name();
        let prefix = self.side.prefix();

        let requires_certificate = take(&mut self.config.client_cert_auth);
        let ca_file = take(&mut self.config.trusted_ca_file);
        let crl_file = take(&mut self.config.crl_file);
        let common_names = take(&mut self.config.allowed_cns);
        let hostnames = take(&mut self.config.allowed_hostnames);

        for (flag, was_set) in [
            (format!("--{prefix}client-cert-auth"), requires_certificate),
            (format!("--{prefix}trusted-ca-file"), ca_file.is_some()),
            (format!("--{name}-crl-file"), crl_file.is_some()),
            (format!("--{name}-cert-allowed-cn"), !common_names.is_empty()),
            (format!("--{name}-cert-allowed-hostname"), !hostnames.is_empty()),
        ] {
            if was_set {
                warnings.push(format!("{flag} is ignored: {reason}"));
            }
        }
    }

    /// Loads the files. A self-signed certificate is kept in the data directory, as in etcd.
    pub(super) fn load(&self, data_dir: &Path) -> Result<Option<Tls>, Problem> {
        if !self.has_certificate() {
            return Ok(None);
        }

        let mut config = self.config.clone();
        if let Some(SelfSigned { hosts, lifetime }) = &self.self_signed {
            let folder = data_dir.join("fixtures").join(self.side.name());
            let files = TlsConfig::self_signed(&folder, hosts, *lifetime)
                .map_err(|error| self.unusable(error))?;

            config.cert_file = files.cert_file;
            config.key_file = files.key_file;

            // The other members also have self-signed certificates.
            config.insecure_skip_verify = self.side == Side::Peer;
        }

        Tls::load(config).map(Some).map_err(|error| self.unusable(error))
    }

    /// Converts an error of the TLS crate, which may concern any setting of this port.
    fn unusable(&self, error: quorate_tls::Error) -> Problem {
        let name = self.side.name();
        Problem::from_error(error).at(format!("the TLS settings for {name}s cannot be used"))
    }
}

impl SelfSigned {
    /// Returns the request for a certificate with the hosts of `urls`, if the settings ask for one.
    fn new(side: Side, settings: &Settings, urls: PortUrls<'_>) -> Result<Option<Self>, Problem> {
        let is_requested = match side {
            Side::Client => settings.auto_tls,
            Side::Peer => settings.peer_auto_tls,
        };
        if is_requested != Some(true) {
            return Ok(None);
        }

        let years =
            settings.self_signed_cert_validity.unwrap_or(Settings::SELF_SIGNED_YEARS_DEFAULT);
        if !(1..=SELF_SIGNED_YEARS_MAX).contains(&years) {
            return Err(Problem::new(
                "self-signed-cert-validity",
                format!("--self-signed-cert-validity is {years}"),
                format!("use 1 to {SELF_SIGNED_YEARS_MAX} years"),
            ));
        }

        // The URLs were validated earlier, so none is omitted here.
        let all_urls = urls.listen.iter().chain(urls.advertised);
        let parsed = all_urls.filter_map(|url| Url::parse(url).ok());
        let mut hosts: Vec<_> = parsed.map(|url| url.host().to_owned()).collect();
        hosts.sort();
        hosts.dedup();

        Ok(Some(Self { hosts, lifetime: YEAR * years }))
    }
}

/// Adds the versions and cipher suites, which both ports share.
pub(super) fn with_protocol(
    mut config: TlsConfig,
    settings: &Settings,
    problems: &mut Problems,
) -> TlsConfig {
    let mut version = |setting: &str, text: Option<&str>| {
        let version = text?.parse::<Version>();
        problems.check(version.map_err(|error| Problem::from_error(error).at_flag(setting)))
    };

    config.min_version = version("tls-min-version", settings.tls_min_version.as_deref());
    config.max_version = version("tls-max-version", settings.tls_max_version.as_deref());
    config.cipher_suites = items(settings.cipher_suites.as_deref());
    config
}
