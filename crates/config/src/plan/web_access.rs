//! The host names and origins that are allowed in HTTP requests.

use anyhow::{Result, ensure};
use quorate_server::WebAccess;

/// Splits a comma-separated list.
pub(super) fn items(list: Option<&str>) -> Vec<String> {
    let items = list.unwrap_or_default().split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}

/// Reads the lists of `--host-whitelist` and `--cors`.
pub(super) fn web_access(hosts: Option<&str>, origins: Option<&str>) -> Result<WebAccess> {
    let (hosts, mut origins) = (items(hosts), items(origins));
    for host in &hosts {
        let is_name = !host.contains(['/', ':']) || host.starts_with('[');
        ensure!(
            is_name,
            "--host-whitelist: '{host}' is not a host name; specify it without scheme and port"
        );
    }
    for origin in &mut origins {
        let address = origin.trim_end_matches('/').split_once("://");
        ensure!(
            origin == "*"
                || address.is_some_and(|(_, host)| !host.is_empty() && !host.contains('/')),
            "--cors: '{origin}' is not a valid origin; use https://example.com"
        );
        // Browsers send origins in lower case and without a trailing slash.
        *origin = origin.trim_end_matches('/').to_ascii_lowercase();
    }
    Ok(WebAccess { hosts, origins })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_and_origins_are_parsed_and_validated() {
        let access = web_access(Some("q.example.com, *"), Some("https://Example.com/,*")).unwrap();
        assert_eq!(access.hosts, ["q.example.com", "*"]);
        assert_eq!(access.origins, ["https://example.com", "*"]);
        assert!(web_access(None, Some("")).unwrap().origins.is_empty());
        let reason = |hosts, origins| web_access(hosts, origins).unwrap_err().to_string();
        assert!(reason(Some("q:2379"), None).contains("without scheme and port"));
        assert!(reason(None, Some("example.com")).contains("use https://example.com"));
        assert!(reason(None, Some("http://example.com/page")).contains("use https://example.com"));
    }
}
