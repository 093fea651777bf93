//! The TLS settings and the user of a client command, from flags and variables.
//!
//! `clap` does not read the variables, so `--help` cannot show their values.

use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::Args;
use quorate::settings::etcd::boolean;
use quorate_client::{Options, Tls, TlsConfig};

use crate::cli::failure::Failure;
use crate::cli::options::{VARIABLE_PREFIXES, variable};

/// A text that `Debug` hides.
#[derive(Clone)]
pub(in crate::cli) struct Secret(pub(super) String);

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
pub(in crate::cli) struct Credentials {
    /// A client's folder from 'quorate certs' [env: QUORATE_CLIENT_CERTS]
    #[arg(id = "client_certs", long = "certs", value_name = "DIR")]
    pub(in crate::cli) certs: Option<PathBuf>,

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
    pub(in crate::cli) fn or(self, mut other: Self) -> Self {
        if self.certs.is_some() {
            (other.cacert, other.cert, other.key) = (None, None, None);
        }
        if self.user.is_some() || self.auth_jwt_token.is_some() {
            (other.user, other.auth_jwt_token) = (None, None);
            other.password.take_if(|_| self.user.as_ref().is_none_or(|user| user.0.contains(':')));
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
    /// `side` is the prefix of the flags' names, which is empty or `dest-`.
    pub(in crate::cli) fn apply(
        mut self,
        side: &str,
        mut options: Options,
    ) -> Result<Options, Failure> {
        for prefix in VARIABLE_PREFIXES {
            let side = side.to_ascii_uppercase().replace('-', "_");
            self = self.or(Self::from_variables(&format!("{prefix}{side}"))?);
        }
        if let Some(config) = self.tls_config(side)? {
            options = options.tls(Tls::load(config).map_err(Failure::new)?);
        }
        match (self.user, self.password, self.auth_jwt_token) {
            (None, None, None) => Ok(options),
            (None, None, Some(token)) => Ok(options.token(token.0)),
            (Some(name), Some(password), None) => Ok(options.user(name.0, password.0)),
            (Some(Secret(user)), None, None) => Ok(match user.split_once(':') {
                Some((name, password)) => options.user(name, password),
                None => {
                    let fix = format!("set --{side}password or its variable");
                    options.user(&user, prompt(&format!("Password for --{side}user {user}"), &fix)?)
                }
            }),
            (None, Some(_), None) => {
                Err(Failure::usage(format!("a password is set without a user; add --{side}user")))
            }
            (_, _, Some(_)) => Err(Failure::usage(format!(
                "--{side}auth-jwt-token replaces a user and a password; set only one of them"
            ))),
        }
    }

    fn from_variables(prefix: &str) -> Result<Self, Failure> {
        let text = |name| variable(&format!("{prefix}{name}"));
        let switch = |name| {
            let value = text(name)?.as_deref().map(parse_boolean).transpose();
            value.map_err(|fix| Failure::usage(format!("{prefix}{name} is invalid; {fix}")))
        };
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
    fn tls_config(&self, side: &str) -> Result<Option<TlsConfig>, Failure> {
        if self.cert.is_some() != self.key.is_some() {
            let text = format!("only one of --{side}cert and --{side}key is set; set both");
            return Err(Failure::usage(text));
        }
        let mut config = self.certs.as_deref().map(TlsConfig::client_folder).unwrap_or_default();
        if let (Some(file), None) = (&config.cert_file, &self.cert)
            && matches!(file.try_exists(), Ok(false))
        {
            return Err(Failure::new(format!(
                "{} is missing; set --{side}certs to a client's folder, such as certs/root",
                file.display()
            )));
        }
        config.trusted_ca_file = self.cacert.clone().or(config.trusted_ca_file);
        config.cert_file = self.cert.clone().or(config.cert_file);
        config.key_file = self.key.clone().or(config.key_file);
        config.insecure_skip_verify = self.insecure_skip_tls_verify == Some(true);
        let is_requested = config.trusted_ca_file.is_some()
            || config.cert_file.is_some()
            || config.insecure_skip_verify
            || self.insecure_transport == Some(false);
        Ok(is_requested.then_some(config))
    }
}

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "TLS and login of the target (variables begin with QUORATE_DEST_)")]
pub(in crate::cli) struct TargetCredentials {
    /// Like --certs
    #[arg(long, value_name = "DIR")]
    dest_certs: Option<PathBuf>,

    /// Like --cacert
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<PathBuf>,

    /// Like --cert
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<PathBuf>,

    /// Like --key
    #[arg(long, value_name = "FILE")]
    dest_key: Option<PathBuf>,

    /// Like --user
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    dest_user: Option<Secret>,

    /// Like --password
    #[arg(long, value_name = "PASSWORD", allow_hyphen_values = true)]
    dest_password: Option<Secret>,

    /// Like --auth-jwt-token
    #[arg(long, value_name = "TOKEN")]
    dest_auth_jwt_token: Option<Secret>,

    /// Like --insecure-skip-tls-verify
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_boolean)]
    dest_insecure_skip_tls_verify: Option<bool>,

    /// Like --insecure-transport
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = parse_boolean)]
    dest_insecure_transport: Option<bool>,
}

impl From<TargetCredentials> for Credentials {
    fn from(target: TargetCredentials) -> Self {
        Self {
            certs: target.dest_certs,
            cacert: target.dest_cacert,
            cert: target.dest_cert,
            key: target.dest_key,
            user: target.dest_user,
            password: target.dest_password,
            auth_jwt_token: target.dest_auth_jwt_token,
            insecure_skip_tls_verify: target.dest_insecure_skip_tls_verify,
            insecure_transport: target.dest_insecure_transport,
        }
    }
}

pub(super) fn parse_boolean(text: &str) -> Result<bool, &'static str> {
    boolean(text).map(|text| text == "true").ok_or("use true or false")
}

/// Reads a password from the terminal without an echo. Standard input stays free for data.
pub(super) fn prompt(label: &str, fix: &str) -> Result<String, Failure> {
    if !io::stdin().is_terminal() && !io::stderr().is_terminal() {
        return Err(Failure::usage(format!("there is no terminal to read a password from; {fix}")));
    }
    rpassword::prompt_password(format!("{label}: "))
        .map_err(|error| Failure::new(format!("cannot read the password: {error}; {fix}")))
}
