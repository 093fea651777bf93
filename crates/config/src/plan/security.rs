//! The settings for TLS and users.
//!
//! **Invariant:** no setting is ignored silently. As in etcd, a setting without an effect causes a
//! warning, because templates set the TLS flags whatever the URLs are.

use std::path::Path;
use std::time::Duration;

use quorate_backup::continuous::{BackupConfig, Key};
use quorate_net::is_tls_url;
use quorate_server::{AuthConfig, Password, ServerConfig, TokenProvider};
use quorate_tls::Tls;

use super::cluster::Identity;
use super::listen::Urls;
use super::port::{Port, PortUrls};
use crate::{Problem, Problems, Settings, text_file};

/// The validated settings. No file has been read yet.
#[derive(Debug)]
pub(super) struct Security {
    client: Port,
    peer: Port,
    /// The warnings about settings that have no effect on some listeners.
    pub(super) warnings: Vec<String>,
    settings: Settings,
}

impl Security {
    /// Checks the settings against each other and against the URLs. Returns `None` if those of a
    /// port are faulty, or if `identity` is missing because the initial cluster is.
    pub(super) fn check(
        settings: &Settings,
        urls: &Urls,
        identity: Option<&Identity>,
        is_first_start: bool,
        problems: &mut Problems,
    ) -> Option<Self> {
        if settings.root_password.is_some() && settings.root_password_file.is_some() {
            let cause = "root's password is set both as a variable and as a file";
            let problem = Problem::new("root-password", cause, "remove one of them");
            problems.push(problem.involving("root-password-file"));
        }

        let data_urls = urls.data();
        let client_urls = PortUrls {
            listen: &[data_urls.as_slice(), &urls.metrics].concat(),
            data: &data_urls,
            advertised: &urls.advertised_client,
        };
        let peer_urls = PortUrls {
            listen: &urls.peer,
            data: &urls.peer,
            advertised: identity.map_or(&[], |identity| identity.peer_urls.as_slice()),
        };

        let mut warnings = Vec::new();
        let client = Port::for_clients(settings, client_urls, &mut warnings, problems);
        let peer = Port::for_peers(settings, peer_urls, &mut warnings, problems);

        let mut security =
            Self { client: client?, peer: peer?, warnings, settings: settings.clone() };
        security.warn_of_clear_text("--advertise-client-urls", &urls.advertised_client, &data_urls);

        // Later starts use the stored members instead of the initial cluster.
        if is_first_start {
            security.warn_of_founders(identity?, &urls.peer);
        }

        security.warn_of_unused_protocol_settings();
        Some(security)
    }

    /// Returns whether the `https` URLs for clients admit only those with a certificate.
    pub(super) fn requires_client_certificates(&self) -> bool {
        self.client.has_authority()
    }

    /// Warns of an http URL if all listeners use TLS. The opposite is usual behind a proxy.
    fn warn_of_clear_text(&mut self, flag: &str, urls: &[String], listen_urls: &[String]) {
        let has_only_tls = listen_urls.iter().all(|url| is_tls_url(url));
        if has_only_tls && let Some(url) = urls.iter().find(|url| !is_tls_url(url)) {
            self.warnings.push(format!("{flag} has {url}, but this member listens only with TLS"));
        }
    }

    /// Warns of the URLs in the initial cluster whose scheme contradicts the peer port.
    fn warn_of_founders(&mut self, identity: &Identity, listen_urls: &[String]) {
        for member in &identity.cluster.members {
            if let Err(problem) = self.peer.check_certificate(&member.peer_urls) {
                self.warnings.push(problem.to_string());
            }
            self.warn_of_clear_text("--initial-cluster", &member.peer_urls, listen_urls);
        }
    }

    /// Warns of versions and cipher suites if no port uses TLS.
    fn warn_of_unused_protocol_settings(&mut self) {
        if self.client.has_certificate() || self.peer.has_certificate() {
            return;
        }

        for (flag, value) in [
            ("--cipher-suites", &self.settings.cipher_suites),
            ("--tls-min-version", &self.settings.tls_min_version),
            ("--tls-max-version", &self.settings.tls_max_version),
        ] {
            if value.is_some() {
                self.warnings.push(format!("{flag} is ignored: no URL uses https"));
            }
        }
    }

    /// Loads the certificates, the keys and root's password into `config`. A faulty file is
    /// recorded, and leaves its field as it is.
    pub(super) fn load(&self, config: &mut ServerConfig, problems: &mut Problems) {
        if let Some(key) = problems.check(self.load_backup_key())
            && let BackupConfig::On(archive) = &mut config.backup
        {
            archive.key = key;
        }

        config.auth = self.load_auth(problems);

        // In the wrong folder, the files of both ports would be missing.
        if let Err(problem) = self.check_folder(&config.name) {
            problems.push(problem);
            return;
        }

        config.clients.http.tls = problems.check(self.client.load(&config.data_dir)).flatten();
        config.node.tls = problems.check(self.load_peer(&config.name, &config.data_dir)).flatten();
    }

    fn load_backup_key(&self) -> Result<Key, Problem> {
        Key::load(self.settings.backup_key_file.as_deref())
            .map_err(|error| Problem::from_error(error).at_flag("backup-key-file"))
    }

    /// Rejects a `--certs` that names the whole directory or the folder of a client.
    fn check_folder(&self, name: &str) -> Result<(), Problem> {
        let Some(folder) = &self.settings.certs else { return Ok(()) };

        for port in [&self.client, &self.peer] {
            if let Some(file) = port.cert_file()
                && file.starts_with(folder)
                && matches!(file.try_exists(), Ok(false))
            {
                let remedy = format!("set --certs to a member's folder, such as certs/{name}");
                return Err(Problem::new(
                    "certs",
                    format!("{} is missing", file.display()),
                    remedy,
                ));
            }
        }

        Ok(())
    }

    /// Loads the peer port's files. With the certificate of another name, a member could join, but
    /// could not reconnect after it has published its own name.
    fn load_peer(&self, name: &str, data_dir: &Path) -> Result<Option<Tls>, Problem> {
        let tls = self.peer.load(data_dir)?;

        if let Some(certificate) = tls.as_ref().and_then(Tls::certificate)
            && let Some(owner) = certificate.member_name()
            && owner != name
        {
            return Err(Problem::new(
                "peer-cert-file",
                format!("the peer certificate belongs to member {owner}, but --name is {name}"),
                format!("use this member's certificate, or set --name {owner}"),
            )
            .involving("name"));
        }

        Ok(tls)
    }

    /// Returns the settings for authentication, and reads the keys for tokens and root's password.
    /// A faulty value is recorded in `problems`, and replaced by its default.
    fn load_auth(&self, problems: &mut Problems) -> AuthConfig {
        let settings = &self.settings;

        let root_password = match &settings.root_password_file {
            Some(path) => problems.check(read_password(path)),
            None => settings.root_password.clone(),
        };

        let provider = settings.auth_token.as_deref().unwrap_or(Settings::AUTH_TOKEN_DEFAULT);
        let provider = provider
            .parse::<TokenProvider>()
            .map_err(|error| Problem::from_error(error).at_flag("auth-token"));

        let token_ttl = match settings.auth_token_ttl {
            Some(seconds) => Duration::from_secs(seconds.into()),
            None => AuthConfig::TOKEN_TTL,
        };

        AuthConfig {
            token_provider: problems.check(provider).unwrap_or_default(),
            token_ttl,
            bcrypt_cost: settings.bcrypt_cost.unwrap_or(AuthConfig::BCRYPT_COST),
            root_password,
        }
    }
}

/// Reads a password from a file, without the end of its line.
fn read_password(path: &Path) -> Result<Password, Problem> {
    const SETTING: &str = "root-password-file";
    let file = path.display();

    let text = text_file::read(path).map_err(|error| {
        Problem::from_error(format!("{file} cannot be read: {error}")).at_flag(SETTING)
    })?;

    let password = text.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        let problem = Problem::general(format!("{file} is empty"), "write a password to it");
        return Err(problem.at_flag(SETTING));
    }

    Ok(password.to_owned().into())
}
