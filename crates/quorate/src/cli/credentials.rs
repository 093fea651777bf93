//! The TLS settings and the user of a client command, from flags and variables.
//!
//! `clap` does not read the variables, so `--help` cannot show their values.

use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use quorate_client::{Options, Tls, TlsConfig};

use super::environment::{VARIABLE_PREFIXES, variable};
use super::failure::Failure;

/// A text that `Debug` hides.
#[derive(Clone)]
pub(super) struct Secret(String);

impl Secret {
    pub(super) fn as_str(&self) -> &str {
        &self.0
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

// Explicit ids keep these flags apart from the commands' own arguments.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "TLS and login (etcdctl's ETCDCTL_… variables also work)")]
pub(super) struct Credentials {
    /// A client's folder from 'quorate certs' [env: QUORATE_CLIENT_CERTS]
    #[arg(id = "client_certs", long = "certs", value_name = "DIR")]
    pub(super) certs: Option<PathBuf>,

    /// CAs that verify the members [env: QUORATE_CACERT] [default: the system's CAs]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,

    /// Certificate of this client [env: QUORATE_CERT]
    #[arg(long, value_name = "FILE")]
    cert: Option<PathBuf>,

    /// Private key of --cert [env: QUORATE_KEY]
    #[arg(id = "client_key", long = "key", value_name = "FILE")]
    key: Option<PathBuf>,

    /// User to log in as; a missing password is prompted for [env: QUORATE_USER]
    #[arg(id = "client_user", long = "user", value_name = "NAME[:PASSWORD]")]
    user: Option<Secret>,

    /// Password of --user; other local users can see arguments [env: QUORATE_PASSWORD]
    #[arg(id = "client_password", long = "password", value_name = "PASSWORD")]
    #[arg(allow_hyphen_values = true)]
    password: Option<Secret>,

    /// Token to send instead of logging in [env: QUORATE_AUTH_JWT_TOKEN]
    #[arg(long, value_name = "TOKEN")]
    auth_jwt_token: Option<Secret>,

    /// Use TLS without verifying the members, which lets an attacker pose as one
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_boolean)]
    insecure_skip_tls_verify: Option<bool>,

    /// If false, use TLS even without https:// or a certificate flag [default: true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_boolean)]
    insecure_transport: Option<bool>,
}

impl Credentials {
    /// Fills unset options from `other`. A folder replaces the files of `other`, and a user or a
    /// token replaces both its user and its token.
    pub(super) fn or(self, mut other: Self) -> Self {
        if self.certs.is_some() {
            other.cacert = None;
            other.cert = None;
            other.key = None;
        }

        if self.user.is_some() || self.auth_jwt_token.is_some() {
            other.user = None;
            other.auth_jwt_token = None;

            // Only a user without an inline password may take its password from `other`.
            let needs_password =
                self.user.as_ref().is_some_and(|user| !user.as_str().contains(':'));
            if !needs_password {
                other.password = None;
            }
        }

        Self {
            certs: self.certs.or(other.certs),
            cacert: self.cacert.or(other.cacert),
            cert: self.cert.or(other.cert),
            key: self.key.or(other.key),
            user: self.user.or(other.user),
            password: self.password.or(other.password),
            auth_jwt_token: self.auth_jwt_token.or(other.auth_jwt_token),
            insecure_skip_tls_verify: self
                .insecure_skip_tls_verify
                .or(other.insecure_skip_tls_verify),
            insecure_transport: self.insecure_transport.or(other.insecure_transport),
        }
    }

    /// Reads the variables, the files and a missing password, and adds the result to `options`.
    pub(super) fn apply(self, mut options: Options) -> Result<Options, Failure> {
        let credentials = self.or_variables()?;

        if let Some(config) = credentials.tls_config()? {
            let tls = Tls::load(config).map_err(Failure::new)?;
            options = options.tls(tls);
        }

        credentials.add_login(options)
    }

    /// Fills unset options from the variables. Each prefix takes precedence over the later ones.
    pub(super) fn or_variables(mut self) -> Result<Self, Failure> {
        for prefix in VARIABLE_PREFIXES {
            let variables = Self::from_variables(prefix)?;
            self = self.or(variables);
        }
        Ok(self)
    }

    /// Adds the user or the token to `options`, and prompts for a missing password.
    pub(super) fn add_login(self, options: Options) -> Result<Options, Failure> {
        if let Some(Secret(token)) = self.auth_jwt_token {
            if self.user.is_some() || self.password.is_some() {
                return Err(Failure::usage(
                    "--auth-jwt-token replaces a user and a password; set only one of them",
                ));
            }
            return Ok(options.token(token));
        }

        let Some(Secret(user)) = self.user else {
            if self.password.is_some() {
                return Err(Failure::usage("a password is set without a user; add --user"));
            }
            return Ok(options);
        };

        // With a separate password, a colon is part of the user's name.
        if let Some(Secret(password)) = self.password {
            return Ok(options.user(user, password));
        }
        if let Some((name, password)) = user.split_once(':') {
            return Ok(options.user(name, password));
        }

        let fix = "set --password or its variable";
        let password = prompt(&format!("Password for --user {user}"), fix)?;
        Ok(options.user(user, password))
    }

    /// Reads the options from the variables whose names begin with `prefix`.
    fn from_variables(prefix: &str) -> Result<Self, Failure> {
        let text = |name| variable(&format!("{prefix}{name}"));
        let switch = |name| boolean_variable(&format!("{prefix}{name}"));

        Ok(Self {
            // QUORATE_CERTS is the folder of a member.
            certs: text("CLIENT_CERTS")?.map(PathBuf::from),
            cacert: text("CACERT")?.map(PathBuf::from),
            cert: text("CERT")?.map(PathBuf::from),
            key: text("KEY")?.map(PathBuf::from),
            user: text("USER")?.map(Secret),
            password: text("PASSWORD")?.map(Secret),
            auth_jwt_token: text("AUTH_JWT_TOKEN")?.map(Secret),
            insecure_skip_tls_verify: switch("INSECURE_SKIP_TLS_VERIFY")?,
            insecure_transport: switch("INSECURE_TRANSPORT")?,
        })
    }

    /// Returns the TLS settings, if any option requests TLS.
    pub(super) fn tls_config(&self) -> Result<Option<TlsConfig>, Failure> {
        if self.cert.is_some() != self.key.is_some() {
            return Err(Failure::usage("only one of --cert and --key is set; set both"));
        }

        let mut config = self.certs.as_deref().map(TlsConfig::client_folder).unwrap_or_default();
        // A missing certificate suggests the wrong folder. Other errors appear when it is loaded.
        if self.cert.is_none()
            && let Some(file) = &config.cert_file
            && matches!(file.try_exists(), Ok(false))
        {
            return Err(Failure::new(format!(
                "{} is missing; set --certs to a client's folder, such as certs/root",
                file.display()
            )));
        }

        // An option for a single file takes precedence over the folder's file.
        config.trusted_ca_file = self.cacert.clone().or(config.trusted_ca_file);
        config.cert_file = self.cert.clone().or(config.cert_file);
        config.key_file = self.key.clone().or(config.key_file);
        config.insecure_skip_verify = self.insecure_skip_tls_verify == Some(true);

        let has_files = config.trusted_ca_file.is_some() || config.cert_file.is_some();
        let has_tls_switch = config.insecure_skip_verify || self.insecure_transport == Some(false);
        if has_files || has_tls_switch { Ok(Some(config)) } else { Ok(None) }
    }
}

/// Reads a variable that is true or false, if it is set.
fn boolean_variable(name: &str) -> Result<Option<bool>, Failure> {
    let Some(text) = variable(name)? else { return Ok(None) };

    match parse_boolean(&text) {
        Ok(value) => Ok(Some(value)),
        Err(fix) => Err(Failure::usage(format!("{name} is invalid; {fix}"))),
    }
}

/// Parses any of etcd's spellings of true and false.
pub(super) fn parse_boolean(text: &str) -> Result<bool, &'static str> {
    quorate_config::parse_boolean(text).ok_or("use true or false")
}

/// Reads a password from the terminal without an echo. Standard input stays free for data.
pub(super) fn prompt(label: &str, fix: &str) -> Result<String, Failure> {
    if !io::stdin().is_terminal() && !io::stderr().is_terminal() {
        return Err(Failure::usage(format!("there is no terminal to read a password from; {fix}")));
    }

    rpassword::prompt_password(format!("{label}: "))
        .map_err(|error| Failure::new(format!("cannot read the password: {error}; {fix}")))
}
