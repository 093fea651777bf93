//! The validation of a member's settings, and their defaults.
//!
//! **Invariant:** the validation reports all problems that do not follow from each other. A default
//! replaces a faulty value, unless other settings depend on it. Then their checks are skipped.

mod cluster;
mod data_dir;
mod default_address;
mod history;
mod limits;
mod listen;
mod port;
mod security;
mod timers;
pub(crate) mod web_access;

use quorate_backup::continuous::BackupConfig;
use quorate_backup::data_dir::{has_served, is_empty};
use quorate_net::is_tls_url;
use quorate_node::internal::NodeSettings;
use quorate_server::{
    AuthConfig, ClientSettings, MemberSettings, Scope, ServerConfig, StartSettings,
};
use quorate_tls::TlsConfig;

use self::cluster::{Identity, check_bump, check_first_start, check_restore, join_urls};
use self::data_dir::Directories;
use self::default_address::DefaultAddress;
pub(crate) use self::history::PROGRESS_INTERVAL_MS_MAX;
pub use self::limits::REQUEST_BYTES;
pub use self::listen::{BindError, address_of};
use self::listen::{Urls, bind, bind_clients, expects_peers, routable_address};
pub(crate) use self::port::SELF_SIGNED_YEARS_MAX;
use self::security::Security;
pub(crate) use self::timers::ELECTION_TIMEOUT_MS;
use self::timers::Timers;
use crate::origin::Origins;
use crate::sources::defaults::localhost;
use crate::{Problems, Settings};

/// Validated settings. To start a member, call [`Self::bind`] and then [`Self::load`].
#[derive(Debug)]
pub struct Plan {
    /// The configuration, which still lacks its listeners, certificates and keys.
    pub config: ServerConfig,
    /// The URLs to listen on for clients.
    pub client_urls: Vec<String>,
    /// The URLs to listen on for peers.
    pub peer_urls: Vec<String>,
    /// The client URLs of the cluster to join.
    pub join_urls: Vec<String>,
    http_urls: Vec<String>,
    metrics_urls: Vec<String>,
    security: Security,
    origins: Origins,
    stays_on_localhost: bool,
}

impl Settings {
    /// Applies the defaults and validates the settings, without binding ports or writing files.
    ///
    /// # Errors
    /// Returns all problems.
    pub fn plan(self) -> Result<Plan, Problems> {
        let mut problems = Problems::default();
        match Plan::new(&self, Origins::default(), &mut problems) {
            Some(plan) => problems.into_result(plan),
            None => Err(problems),
        }
    }
}

impl Plan {
    /// Validates the settings, and records their problems. Returns `None` if no default can replace
    /// a faulty value, as for the URLs, the cluster and TLS.
    pub(crate) fn new(
        settings: &Settings,
        origins: Origins,
        problems: &mut Problems,
    ) -> Option<Self> {
        let name = settings.name.as_deref().unwrap_or(Settings::NAME_DEFAULT);
        let urls = Urls::check(settings, problems);

        let directories = Directories::choose(settings, name);
        let has_valid_directory = problems.check(directories.check()).is_some();
        let is_first_start = is_empty(&directories.data);

        let identity = match &urls {
            Some(urls) => problems.check(Identity::new(settings, name, &urls.peer, is_first_start)),
            None => None,
        };
        // An invalid directory may look empty, which would add a misleading second problem.
        if has_valid_directory && is_first_start {
            problems.check(check_first_start(settings, identity.as_ref(), &directories.data));
        }

        let join_urls = problems.check(join_urls(settings, urls.as_ref())).unwrap_or_default();
        problems.check(check_restore(settings));
        problems.check(check_bump(settings, is_first_start));
        let tuning = Tuning::check(settings, problems);

        // The URLs decide which TLS settings apply.
        let urls = urls?;
        let security =
            Security::check(settings, &urls, identity.as_ref(), is_first_start, problems);
        if origins.is_default("listen-client-urls")
            && let Some(security) = &security
        {
            let requires_certificates = security.requires_client_certificates();
            let has_served = has_served(&directories.data);
            let address = DefaultAddress { urls: &urls.client, requires_certificates, has_served };
            problems.check(address.check(settings));
        }

        let config = server_config(settings, &urls, identity?, directories, tuning);

        Some(Self {
            config,
            client_urls: urls.client,
            peer_urls: urls.peer,
            join_urls,
            http_urls: urls.http,
            metrics_urls: urls.metrics,
            security: security?,
            origins,
            stays_on_localhost: settings.stays_on_localhost,
        })
    }

    /// Validates only the settings that do not depend on the member's name, URLs and directory.
    pub(crate) fn check_shared(settings: &Settings, problems: &mut Problems) {
        Tuning::check(settings, problems);
        port::with_protocol(TlsConfig::default(), settings, problems);
    }

    /// Returns the warnings about settings that have no effect on some listeners.
    pub fn warnings(&self) -> &[String] {
        &self.security.warnings
    }

    /// Binds the ports. Nothing is written yet.
    ///
    /// # Errors
    /// Fails at the first port that cannot be bound.
    pub fn bind(&mut self) -> Result<(), BindError> {
        let config = &mut self.config;

        // As in etcd, separate URLs for HTTP leave only gRPC to the client URLs.
        let client_scope = if self.http_urls.is_empty() { Scope::All } else { Scope::Grpc };
        for (setting, urls, scope) in [
            ("listen-client-urls", &self.client_urls, client_scope),
            ("listen-client-http-urls", &self.http_urls, Scope::Http),
        ] {
            let label = self.origins.label(setting);
            config.clients.listeners.extend(bind_clients(&label, urls, scope)?);
        }

        for url in &self.peer_urls {
            let socket = bind(&self.origins.label("listen-peer-urls"), url)?;
            if is_tls_url(url) {
                config.node.tls_listeners.push(socket);
            } else {
                config.node.listeners.push(socket);
            }
        }

        // A default gives way to the user's own ports, and to other members on the host's network.
        let label = self.origins.label("listen-metrics-urls");
        match bind_clients(&label, &self.metrics_urls, Scope::Probes) {
            Ok(listeners) => config.clients.listeners.extend(listeners),
            Err(error) if self.origins.is_default("listen-metrics-urls") => {
                tracing::warn!("{} is not served: {}", error.url, error.cause);
            }
            Err(error) => return Err(error),
        }

        Ok(())
    }

    /// Loads the certificates and keys, and returns the complete configuration.
    ///
    /// # Errors
    /// Returns the problems of all files.
    pub fn load(self) -> Result<ServerConfig, Problems> {
        let mut problems = Problems::default();
        if self.stays_on_localhost {
            problems.check(localhost::remember(&self.config.data_dir));
        }

        let config = self.load_valid_files(&mut problems);
        problems.into_result(config)
    }

    /// Loads the files that are valid, and records the problems of the others.
    pub(crate) fn load_valid_files(mut self, problems: &mut Problems) -> ServerConfig {
        let mut found = Problems::default();
        self.security.load(&mut self.config, &mut found);
        problems.extend(found.into_iter().map(|problem| self.origins.locate(problem)));

        self.config
    }
}

/// The groups of settings, without the fields that depend on the URLs, the cluster or the files.
struct Tuning {
    node: NodeSettings,
    member: MemberSettings,
    clients: ClientSettings,
    backup: BackupConfig,
}

impl Tuning {
    /// Completes the groups with the settings that need a check. A faulty one keeps its default.
    fn check(settings: &Settings, problems: &mut Problems) -> Self {
        let mut node = settings.for_node();
        let mut member = settings.for_member();
        let mut clients = settings.for_clients();

        let timers = Timers::of(settings).check(problems);
        node.timing = timers.timing;
        node.lease = timers.lease;
        member.request_timeout = timers.client_timeout;

        if let Some(snapshots) = problems.check(limits::snapshots(settings)) {
            node.snapshots = snapshots;
        }
        member.auto_compaction = problems.check(history::auto_compaction(settings)).flatten();

        if let Some(millis) = settings.watch_progress_notify_interval
            && let Some(interval) = problems.check(history::watch_progress_interval(millis))
        {
            member.watch_progress_interval = interval;
        }

        if let Some(given) = settings.max_request_bytes
            && let Some(bytes) = problems.check(limits::request_bytes(given))
        {
            member.request_bytes_max = bytes;
        }
        clients.web_access = web_access::check(settings, problems);

        if let Some(text) = &settings.upgrade_delay
            && let Some(delay) = problems.check(limits::upgrade_delay(text))
        {
            node.upgrades.delay = delay;
        }

        let backup = history::backup(settings, problems).unwrap_or(BackupConfig::Unset);
        Self { node, member, clients, backup }
    }
}

/// Adds the URLs, the cluster and the directories to the groups. [`Plan::bind`] and [`Plan::load`]
/// later add the listeners, the certificates and the settings for users.
fn server_config(
    settings: &Settings,
    urls: &Urls,
    identity: Identity,
    directories: Directories,
    tuning: Tuning,
) -> ServerConfig {
    let Tuning { mut node, member, mut clients, backup } = tuning;

    node.urls = identity.peer_urls;
    node.url_aliases = identity.peer_url_aliases;
    node.listens_without_peers = expects_peers(settings);
    if settings.set_member_localaddr == Some(true) {
        node.local_address = routable_address(&node.urls);
    }

    clients.advertise_urls.clone_from(&urls.advertised_client);
    for url in urls.data() {
        clients.web_access.add_url(&url);
    }

    ServerConfig {
        name: identity.name,
        cluster: identity.cluster,
        data_dir: directories.data,
        start: StartSettings { etcd_wal_dir: directories.etcd_wal, ..settings.for_start() },
        node,
        member,
        clients,
        auth: AuthConfig::default(),
        backup,
    }
}
