//! The host names and origins that are allowed in HTTP requests.

use quorate_server::WebAccess;

use crate::{Problem, Problems, Settings};

/// Splits a comma-separated list.
pub(crate) fn items(list: Option<&str>) -> Vec<String> {
    let items = list.unwrap_or_default().split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Returns the valid items of `--host-whitelist` and `--cors`, and records the problems.
pub(super) fn check(settings: &Settings, problems: &mut Problems) -> WebAccess {
    let mut access = WebAccess { hosts: Vec::new(), origins: Vec::new() };

    for host in items(settings.host_whitelist.as_deref()) {
        access.hosts.extend(problems.check(checked_host(host)));
    }
    for origin in items(settings.cors.as_deref()) {
        access.origins.extend(problems.check(checked_origin(&origin)));
    }

    access
}

/// Returns a host unless it has a scheme or a port.
pub(crate) fn checked_host(host: String) -> Result<String, Problem> {
    let is_ipv6 = host.starts_with('[');
    if is_ipv6 || !host.contains(['/', ':']) {
        return Ok(host);
    }

    let cause = format!("--host-whitelist: '{host}' is not a host name");
    Err(Problem::new("host-whitelist", cause, "specify it without scheme and port"))
}

/// Returns an origin as browsers send it: in lower case, and without a trailing slash.
fn checked_origin(origin: &str) -> Result<String, Problem> {
    let trimmed = origin.trim_end_matches('/');

    let is_valid = match trimmed.split_once("://") {
        Some((_, host)) => !host.is_empty() && !host.contains('/'),
        None => origin == "*",
    };
    if !is_valid {
        let cause = format!("--cors: '{origin}' is not a valid origin");
        return Err(Problem::new("cors", cause, "use https://example.com"));
    }

    Ok(trimmed.to_ascii_lowercase())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn web_access(hosts: &str, origins: &str) -> Result<WebAccess, Problems> {
        let settings = Settings {
            host_whitelist: Some(hosts.into()),
            cors: Some(origins.into()),
            ..Settings::default()
        };

        let mut problems = Problems::default();
        let access = check(&settings, &mut problems);
        problems.into_result(access)
    }

    #[test]
    fn hosts_and_origins_are_parsed_and_validated() {
        let access = web_access("q.example.com, *", "https://Example.com/,*").unwrap();
        assert_eq!(access.hosts, ["q.example.com", "*"]);
        assert_eq!(access.origins, ["https://example.com", "*"]);
        assert!(web_access("", "").unwrap().origins.is_empty());

        let reason = |hosts, origins| web_access(hosts, origins).unwrap_err().to_string();
        assert!(reason("q:2379", "").contains("without scheme and port"));
        assert!(reason("", "example.com").contains("use https://example.com"));
        assert!(reason("", "http://example.com/page").contains("use https://example.com"));
    }
}
