//! The `AWS_…` variables. Each one is checked at the start, because the library panics at a value
//! that fits into no URL or header.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Name, Checksum};
use object_store::{BackoffConfig, ClientConfigKey, RetryConfig};
use quorate_backup::Error;
use quorate_tls::{Tls, TlsConfig};
use reqwest::Url;

use super::credentials::CredentialsFile;
use super::transport::Connector;

/// The environment variables by name.
pub(in crate::backup::archive) type Variables = BTreeMap<String, String>;

/// The variables with the server's URL. The first one that is set applies.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// The variables with the URLs of services that issue credentials.
const OTHER_URLS: [&str; 3] =
    ["AWS_ENDPOINT_URL_STS", "AWS_METADATA_ENDPOINT", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];

/// The variables that select credentials, and take precedence over the file.
const CREDENTIALS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"];

/// Returns the variables of this process that concern S3.
pub(in crate::backup::archive) fn variables() -> Variables {
    let all = std::env::vars_os().map(|(name, value)| {
        (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned())
    });
    all.filter(|(name, _)| name.starts_with("AWS_") || name == "HOME").collect()
}

pub(super) struct Settings {
    bucket: String,
    variables: Variables,
    endpoint: Option<String>,
    file: Option<Arc<CredentialsFile>>,
    connector: Connector,
}

impl Settings {
    pub(super) fn new(bucket: &str, mut variables: Variables) -> Result<Self, Error> {
        // With an empty endpoint, the backup would go to Amazon instead of the intended server.
        variables.retain(|name, value| !value.is_empty() || ENDPOINTS.contains(&name.as_str()));
        for (name, value) in &variables {
            check(name, value).map_err(|problem| Error::new(format!("{name} {problem}")))?;
        }

        let pair = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
        if variables.contains_key(pair[0]) != variables.contains_key(pair[1]) {
            return Err(Error::new(format!("set both {} and {}, or neither", pair[0], pair[1])));
        }

        Ok(Self {
            bucket: bucket.to_owned(),
            endpoint: endpoint(bucket, &variables)?,
            file: credentials_file(&variables)?.map(Arc::new),
            connector: Connector::new(tls(&variables)?),
            variables,
        })
    }

    /// Returns false if the client has to ask the host or the container for its role.
    pub(super) fn has_credentials(&self) -> bool {
        self.file.is_some() || CREDENTIALS.iter().any(|name| self.variables.contains_key(*name))
    }

    /// Returns a client that resumes within a second once its server is back.
    pub(super) fn client(&self, checksum: Option<Checksum>) -> Result<AmazonS3, Error> {
        let mut builder = self.builder(self.variables.iter());
        if let Some(checksum) = checksum {
            builder = builder.with_checksum_algorithm(checksum);
        }
        if let Some(endpoint) = &self.endpoint {
            builder = builder.with_config(Name::S3Endpoint, endpoint);
        }
        if let Some(file) = &self.file {
            builder = builder.with_credentials(file.clone());
        }

        builder.build().map_err(|error| {
            // The library does not name the variable, so each one is left out in turn.
            let is_culprit = |name: &&String| {
                let others = self.variables.iter().filter(|(other, _)| other != name);
                self.builder(others).build().is_ok()
            };
            let name = self.variables.keys().find(is_culprit).map_or("a variable AWS_…", |it| it);
            Error::new(format!("{name} is invalid ({error}); correct it, or remove it"))
        })
    }

    fn builder<'v>(
        &self,
        variables: impl Iterator<Item = (&'v String, &'v String)>,
    ) -> AmazonS3Builder {
        let mut builder = AmazonS3Builder::new();
        for (name, value) in variables {
            if let Some(name) = parse_name(name).filter(|name| !matches!(name, Name::Client(_))) {
                builder = builder.with_config(name, value);
            }
        }

        let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..Default::default() };
        let retry = RetryConfig { backoff, max_retries: 5, retry_timeout: Duration::from_secs(30) };
        builder
            .with_bucket_name(&self.bucket)
            .with_retry(retry)
            .with_http_connector(self.connector.clone())
            // Google and NetApp lack the request that deletes several objects.
            .with_disable_bulk_delete(true)
    }
}

fn parse_name(name: &str) -> Option<Name> {
    name.strip_prefix("AWS_").and_then(|_| name.to_ascii_lowercase().parse().ok())
}

/// Checks one variable. The error continues its name, and never shows its value.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    let Some(known) = parse_name(name) else { return Ok(()) };
    if let Name::Client(option) = known {
        if !matches!(option, ClientConfigKey::AllowHttp | ClientConfigKey::AllowInvalidCertificates)
        {
            tracing::warn!(
                "{name} is ignored; the timeouts follow the sizes, and HTTPS_PROXY works"
            );
        }
        return Ok(());
    }
    if name.ends_with("_FILE") {
        return Ok(());
    }

    if !is_token(value) {
        return Err("has a space, a quote or a character outside of ASCII; remove that");
    }
    if (ENDPOINTS.contains(&name) || OTHER_URLS.contains(&name)) && parse_url(value).is_none() {
        return Err("is no URL; use a form such as https://s3.example.com:9000");
    }

    let is_region = value.chars().all(|it| it.is_ascii_alphanumeric() || matches!(it, '-' | '_'));
    if name.ends_with("_REGION") && !is_region {
        return Err("is no region; use a name such as eu-west-1");
    }
    Ok(())
}

/// Returns true if a value fits into a header. Quotes remain from a wrongly written settings file.
pub(super) fn is_token(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_graphic()) && !value.starts_with(['"', '\''])
}

fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    let has_scheme = text.contains("://") && matches!(url.scheme(), "http" | "https");
    let is_plain = url.has_host() && url.query().is_none() && url.fragment().is_none();
    (has_scheme && is_plain && url.as_str().parse::<http::Uri>().is_ok()).then_some(url)
}

/// Returns the server's URL in the form that the library needs.
fn endpoint(bucket: &str, variables: &Variables) -> Result<Option<String>, Error> {
    let set = ENDPOINTS.iter().find_map(|name| Some((name, parse_url(variables.get(*name)?)?)));
    let Some((name, mut url)) = set else { return Ok(None) };

    // S3 has no use for them, and each error would show them.
    if !url.username().is_empty() || url.password().is_some() {
        tracing::warn!(
            "the user and the password in {name} are ignored; S3 uses AWS_ACCESS_KEY_ID"
        );
        url.set_username("").and(url.set_password(None)).ok();
    }

    let host = url.host_str().unwrap_or_default().to_owned();
    if is_true(variables, "AWS_VIRTUAL_HOSTED_STYLE_REQUEST")
        && !host.starts_with(&format!("{bucket}."))
        && url.set_host(Some(&format!("{bucket}.{host}"))).is_err()
    {
        let text = "needs a host name, because AWS_VIRTUAL_HOSTED_STYLE_REQUEST is set";
        return Err(Error::new(format!("{name} {text}")));
    }
    Ok(Some(url.as_str().trim_end_matches('/').to_owned()))
}

/// Returns the credentials file, if no variable has credentials. The AWS tools do the same.
fn credentials_file(variables: &Variables) -> Result<Option<CredentialsFile>, Error> {
    if CREDENTIALS.iter().any(|name| variables.contains_key(*name)) {
        return Ok(None);
    }

    let profile = variables.get("AWS_PROFILE");
    let file = |path| CredentialsFile::new(path, profile.map_or("default", |it| it));

    // A named file may be written later, by the agent that also rotates it.
    if let Some(path) = variables.get("AWS_SHARED_CREDENTIALS_FILE") {
        return Ok(Some(file(path.into())));
    }

    let usual = variables.get("HOME").map(|home| PathBuf::from(home).join(".aws/credentials"));
    match (usual.map(file), profile) {
        (Some(file), Some(_)) => Ok(Some(file)),
        (Some(file), None) => Ok(file.read().is_ok().then_some(file)),
        (None, Some(_)) => Err(Error::new("AWS_PROFILE needs HOME or AWS_SHARED_CREDENTIALS_FILE")),
        (None, None) => Ok(None),
    }
}

/// Loads the trusted CAs. Without `AWS_CA_BUNDLE`, they are those of the system.
fn tls(variables: &Variables) -> Result<Tls, Error> {
    let config = TlsConfig {
        trusted_ca_file: variables.get("AWS_CA_BUNDLE").map(PathBuf::from),
        insecure_skip_verify: is_true(variables, "AWS_ALLOW_INVALID_CERTIFICATES"),
        ..TlsConfig::default()
    };
    Tls::load(config).map_err(|error| Error::new(format!("AWS_CA_BUNDLE: {error}")))
}

/// Reads a flag as the library does.
fn is_true(variables: &Variables, name: &str) -> bool {
    let value = variables.get(name).map(|value| value.to_ascii_lowercase());
    matches!(value.as_deref(), Some("1" | "true" | "on" | "yes" | "y"))
}
