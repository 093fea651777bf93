//! The `AWS_…` variables. Each one is checked at the start, because the library panics at a value
//! that fits into no URL or header.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Name, Checksum};
use object_store::{BackoffConfig, ClientConfigKey, RetryConfig};
use quorate_archive::Error;
use quorate_tls::{Tls, TlsConfig};
use reqwest::Url;

use super::credentials::CredentialsFile;
use super::transport::Connector;

/// The environment variables by name.
pub(in crate::continuous) type Variables = BTreeMap<String, String>;

/// The variables with the server's URL. The first one that is set applies.
const ENDPOINTS: [&str; 3] = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];

/// The ends of the host names of Amazon's own servers.
const AMAZON_DOMAINS: [&str; 3] = [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"];

/// The variables with the URLs of services that issue credentials.
const OTHER_URLS: [&str; 3] =
    ["AWS_ENDPOINT_URL_STS", "AWS_METADATA_ENDPOINT", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];

/// The variables that select credentials, and take precedence over the file.
const CREDENTIALS: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"];

/// The longest pause between two attempts of a request.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The number of times that a request is repeated.
const RETRIES_MAX: usize = 5;

/// The time after which a request is no longer repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the variables of this process that concern S3.
pub(in crate::continuous) fn variables() -> Variables {
    let mut variables = Variables::new();
    for (name, value) in std::env::vars_os() {
        // The default credentials file is in the home directory.
        let name = name.to_string_lossy().into_owned();
        if name.starts_with("AWS_") || name == "HOME" {
            variables.insert(name, value.to_string_lossy().into_owned());
        }
    }
    variables
}

/// The checked settings from which the clients of a bucket are built.
pub(super) struct Settings {
    bucket: String,
    variables: Variables,
    /// The server's URL, or `None` for Amazon.
    endpoint: Option<String>,
    file: Option<Arc<CredentialsFile>>,
    connector: Connector,
}

impl Settings {
    /// Checks the variables, and derives the endpoint, the credentials and the TLS settings from
    /// them. An error names the invalid variable.
    pub(super) fn new(bucket: &str, mut variables: Variables) -> Result<Self, Error> {
        // An empty variable is ignored. An empty endpoint stays and is rejected, because the
        // backup would otherwise go to Amazon instead of the intended server.
        variables.retain(|name, value| !value.is_empty() || ENDPOINTS.contains(&name.as_str()));
        for (name, value) in &variables {
            check(name, value).map_err(|problem| Error::new(format!("{name} {problem}")))?;
        }

        let has_key_id = variables.contains_key("AWS_ACCESS_KEY_ID");
        let has_secret_key = variables.contains_key("AWS_SECRET_ACCESS_KEY");
        if has_key_id != has_secret_key {
            return Err(Error::new(
                "set both AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or neither",
            ));
        }

        let file = credentials_file(&variables)?;
        if !has_key_id && file.is_none() {
            check_role(&variables)?;
        }

        if let Some(url) = default_sts_endpoint(&variables) {
            variables.entry("AWS_ENDPOINT_URL_STS".to_owned()).or_insert(url);
        }

        Ok(Self {
            bucket: bucket.to_owned(),
            endpoint: endpoint(bucket, &variables)?,
            file: file.map(Arc::new),
            connector: Connector::new(tls(&variables)?),
            variables,
        })
    }

    /// Returns false if the client has to ask the host or the container for its role.
    pub(super) fn has_credentials(&self) -> bool {
        self.file.is_some() || selects_credentials(&self.variables)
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
            let name = self.find_invalid_variable().unwrap_or("a variable AWS_…");
            Error::new(format!("{name} is invalid ({error}); correct it, or remove it"))
        })
    }

    /// Returns the variable because of which no client can be built.
    fn find_invalid_variable(&self) -> Option<&str> {
        // The library does not name the variable, so each one is left out in turn.
        for name in self.variables.keys() {
            let others = self.variables.iter().filter(|(other, _)| *other != name);
            if self.builder(others).build().is_ok() {
                return Some(name.as_str());
            }
        }
        None
    }

    /// Returns a builder with these variables, and with the settings that all clients share.
    fn builder<'v>(
        &self,
        variables: impl Iterator<Item = (&'v String, &'v String)>,
    ) -> AmazonS3Builder {
        let mut builder = AmazonS3Builder::new();
        for (name, value) in variables {
            // Our connector replaces the library's HTTP client, and thus its options.
            if let Some(name) = parse_name(name)
                && !matches!(name, Name::Client(_))
            {
                builder = builder.with_config(name, value);
            }
        }

        let retry = RetryConfig {
            backoff: BackoffConfig { max_backoff: BACKOFF_MAX, ..Default::default() },
            max_retries: RETRIES_MAX,
            retry_timeout: RETRY_TIMEOUT,
        };
        builder
            .with_bucket_name(&self.bucket)
            .with_retry(retry)
            .with_http_connector(self.connector.clone())
            // Google and NetApp lack the request that deletes several objects.
            .with_disable_bulk_delete(true)
    }
}

/// Returns the library's setting for a variable, if it has one.
fn parse_name(name: &str) -> Option<Name> {
    if !name.starts_with("AWS_") {
        return None;
    }
    name.to_ascii_lowercase().parse().ok()
}

/// Checks one variable. The error continues its name, and never shows its value.
fn check(name: &str, value: &str) -> Result<(), &'static str> {
    // The library does not know this variable, and never receives its value.
    let Some(known) = parse_name(name) else { return Ok(()) };

    // Our connector replaces the library's HTTP client. It always allows HTTP, and can skip the
    // verification of certificates, but has none of the other options.
    if let Name::Client(option) = known {
        let is_supported = matches!(
            option,
            ClientConfigKey::AllowHttp | ClientConfigKey::AllowInvalidCertificates
        );
        if !is_supported {
            tracing::warn!(
                "{name} is ignored; the timeouts follow the sizes, and HTTPS_PROXY works"
            );
        }
        return Ok(());
    }

    // A path may have any character, because it becomes no part of a URL or a header.
    if name.ends_with("_FILE") {
        return Ok(());
    }
    if !is_token(value) {
        return Err("has a space, a quote or a character outside of ASCII; remove that");
    }

    let needs_url = ENDPOINTS.contains(&name) || OTHER_URLS.contains(&name);
    if needs_url && parse_url(value).is_none() {
        return Err("is not a URL; use a form such as https://s3.example.com:9000");
    }
    if name.ends_with("_REGION") && !is_region(value) {
        return Err("is not a region; use a name such as eu-west-1");
    }
    Ok(())
}

fn is_region(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Returns true if a value fits into a header. Quotes remain from a wrongly written settings file.
pub(super) fn is_token(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_graphic()) && !value.starts_with(['"', '\''])
}

/// Parses an HTTP or HTTPS URL to which the library can append a path.
fn parse_url(text: &str) -> Option<Url> {
    let url = Url::parse(text).ok()?;

    // The parser also accepts `http:host`, without the slashes.
    let has_scheme = text.contains("://") && matches!(url.scheme(), "http" | "https");
    let is_plain = url.has_host() && url.query().is_none() && url.fragment().is_none();
    if !has_scheme || !is_plain {
        return None;
    }

    // A request needs a `Uri`, whose parser has other rules.
    let is_uri = url.as_str().parse::<http::Uri>().is_ok();
    is_uri.then_some(url)
}

/// Returns the server's URL in the form that the library needs.
fn endpoint(bucket: &str, variables: &Variables) -> Result<Option<String>, Error> {
    let Some((name, mut url)) = find_endpoint(variables) else { return Ok(None) };

    // S3 has no use for a user and a password, and each error would show them.
    if !url.username().is_empty() || url.password().is_some() {
        tracing::warn!(
            "the user and the password in {name} are ignored; S3 uses AWS_ACCESS_KEY_ID"
        );
        remove_user(&mut url);
    }

    // In the virtual-hosted style, the library expects the bucket to be a part of the host.
    let host = url.host_str().unwrap_or_default().to_owned();
    let has_bucket = host.starts_with(&format!("{bucket}."));
    if is_true(variables, "AWS_VIRTUAL_HOSTED_STYLE_REQUEST") && !has_bucket {
        url.set_host(Some(&format!("{bucket}.{host}"))).map_err(|_| {
            Error::new(format!(
                "{name} needs a host name, because AWS_VIRTUAL_HOSTED_STYLE_REQUEST is set"
            ))
        })?;
    }

    Ok(Some(url.as_str().trim_end_matches('/').to_owned()))
}

/// Returns the name and the value of the variable with the server's URL.
fn find_endpoint(variables: &Variables) -> Option<(&'static str, Url)> {
    // `check` has already rejected an invalid URL, so only unset variables are skipped.
    ENDPOINTS.into_iter().find_map(|name| {
        let url = parse_url(variables.get(name)?)?;
        Some((name, url))
    })
}

fn remove_user(url: &mut Url) {
    // Both calls fail only for a URL without a host.
    url.set_username("").ok();
    url.set_password(None).ok();
}

/// Returns the URL that receives the token of a web identity, unless that is Amazon's service.
/// As in the AWS tools, it is the endpoint of all services, and never that of S3 alone.
fn default_sts_endpoint(variables: &Variables) -> Option<String> {
    let text = variables.get("AWS_ENDPOINT_URL").or_else(|| variables.get("AWS_ENDPOINT"))?;
    let mut url = parse_url(text)?;

    // Amazon's servers for S3, such as a private endpoint, issue no credentials.
    let host = url.host_str()?;
    if AMAZON_DOMAINS.iter().any(|domain| host.ends_with(domain)) {
        return None;
    }

    remove_user(&mut url);
    Some(url.into())
}

/// Fails if the variables of a role are incomplete. The library would silently use the host's role
/// instead, which may have other permissions. The checks follow its order of the sources.
fn check_role(variables: &Variables) -> Result<(), Error> {
    let has = |name: &str| variables.contains_key(name);

    if has("AWS_WEB_IDENTITY_TOKEN_FILE") {
        if has("AWS_ROLE_ARN") {
            return Ok(());
        }
        return Err(Error::new(
            "AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN; set both, or neither",
        ));
    }

    let uses_full_uri =
        has("AWS_CONTAINER_CREDENTIALS_FULL_URI") && !has("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    if uses_full_uri && !has("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        return Err(Error::new(
            "AWS_CONTAINER_CREDENTIALS_FULL_URI needs AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE; \
             name a file with the token, which may be empty, or remove the URL",
        ));
    }
    Ok(())
}

/// Returns true if a variable has credentials, or names their source.
fn selects_credentials(variables: &Variables) -> bool {
    CREDENTIALS.iter().any(|name| variables.contains_key(*name))
}

/// Returns the credentials file, if no variable has credentials. The AWS tools do the same.
fn credentials_file(variables: &Variables) -> Result<Option<CredentialsFile>, Error> {
    if selects_credentials(variables) {
        return Ok(None);
    }

    let named_profile = variables.get("AWS_PROFILE");
    let profile = named_profile.map_or("default", String::as_str);

    // A named file may be written later, by the agent that also rotates it.
    if let Some(path) = variables.get("AWS_SHARED_CREDENTIALS_FILE") {
        return Ok(Some(CredentialsFile::new(path.into(), profile)));
    }

    let Some(home) = variables.get("HOME") else {
        return match named_profile {
            Some(_) => Err(Error::new("AWS_PROFILE needs HOME or AWS_SHARED_CREDENTIALS_FILE")),
            None => Ok(None),
        };
    };

    // Unless a profile is named, an unusable default file must not hide the host's instance role.
    let file = CredentialsFile::new(PathBuf::from(home).join(".aws/credentials"), profile);
    let is_selected = named_profile.is_some() || file.read().is_ok();
    Ok(is_selected.then_some(file))
}

/// Loads the trusted CAs. Without `AWS_CA_BUNDLE`, they are those of the system.
fn tls(variables: &Variables) -> Result<Tls, Error> {
    let mut config = TlsConfig::default();
    config.trusted_ca_file = variables.get("AWS_CA_BUNDLE").map(PathBuf::from);
    config.insecure_skip_verify = is_true(variables, "AWS_ALLOW_INVALID_CERTIFICATES");
    Tls::load(config).map_err(|error| Error::new(format!("AWS_CA_BUNDLE: {error}")))
}

/// Reads a flag as the library does.
fn is_true(variables: &Variables, name: &str) -> bool {
    let value = variables.get(name).map(|value| value.to_ascii_lowercase());
    matches!(value.as_deref(), Some("1" | "true" | "on" | "yes" | "y"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "http://127.0.0.1:9000/";

    /// Returns the settings, which send no request.
    fn settings(variables: &[(&str, &str)]) -> Result<Settings, Error> {
        let owned = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        Settings::new("bucket", owned.collect())
    }

    #[test]
    fn a_web_identity_uses_the_endpoint_of_all_services_unless_that_is_amazons_s3() {
        let cases: [(&[_], _); 6] = [
            (&[], None),
            (&[("AWS_ENDPOINT_URL", "http://user:password@127.0.0.1:9000")], Some(URL)),
            (&[("AWS_ENDPOINT", URL)], Some(URL)),
            (&[("AWS_ENDPOINT_URL", "http://s3.test"), ("AWS_ENDPOINT_URL_STS", URL)], Some(URL)),
            (&[("AWS_ENDPOINT_URL_S3", URL)], None),
            (&[("AWS_ENDPOINT_URL", "https://s3.eu-west-1.amazonaws.com")], None),
        ];

        for (variables, expected) in cases {
            let settings = settings(variables).unwrap();
            let builder = settings.builder(settings.variables.iter());
            let endpoint = builder.get_config_value(&Name::StsEndpoint);
            assert_eq!(endpoint.as_deref(), expected, "{variables:?}");
        }
    }

    #[test]
    fn an_incomplete_role_is_refused_unless_other_credentials_precede_it() {
        let keys = [("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "secret")];
        let roles = [
            [("AWS_WEB_IDENTITY_TOKEN_FILE", "token"), ("AWS_ROLE_ARN", "role")],
            [
                ("AWS_CONTAINER_CREDENTIALS_FULL_URI", URL),
                ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token"),
            ],
        ];

        for [source, (missing, value)] in roles {
            let error = settings(&[source]).err().unwrap().to_string();
            assert!(error.contains(missing), "{error}");

            assert!(settings(&[source, (missing, value)]).is_ok());
            assert!(settings(&[source, keys[0], keys[1]]).is_ok());
        }
    }
}
