//! The environment variables that the client commands read without `clap`.

use super::failure::Failure;

/// The prefixes of the environment variables, in descending order of precedence.
pub(super) const VARIABLE_PREFIXES: [&str; 2] = ["QUORATE_", "ETCDCTL_"];

/// Returns the value of an environment variable, unless it is unset or empty.
pub(super) fn variable(name: &str) -> Result<Option<String>, Failure> {
    let Some(value) = std::env::var_os(name).filter(|value| !value.is_empty()) else {
        return Ok(None);
    };

    match value.into_string() {
        Ok(text) => Ok(Some(text)),
        Err(_) => Err(Failure::new(format!("{name} is not UTF-8; correct or remove it"))),
    }
}
