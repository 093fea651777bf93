//! A cluster as JSON: `{"addresses": [{"ip": "10.0.0.1", "port": 80, "internal_port": 81}, …]}`.
//!
//! A member's name is its zero-based index in the list. `port` is the client port and
//! `internal_port` the peer port. The peer port defaults to `port` plus 10,000, or minus 10,000 if
//! the sum exceeds 65,535.

use serde::Deserialize;
use serde_json::value::RawValue;

use super::cluster_file::{ClusterFile, Listed};
use super::{SEE_GUIDE, Text};
use crate::{Problem, Problems, url_password};

/// The default distance between the client port and the peer port.
const INTERNAL_PORT_OFFSET: u16 = 10_000;

/// The whole file. The items stay unparsed, so that their lines can be found.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Addresses<'a> {
    #[serde(borrow)]
    addresses: Vec<&'a RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Address {
    ip: String,
    port: u16,
    internal_port: Option<u16>,
}

/// Parses a JSON cluster file, and records the problems of single members.
pub(super) fn read(text: Text<'_>, problems: &mut Problems) -> Result<ClusterFile, Problem> {
    let file: Addresses<'_> =
        serde_json::from_str(text.content).map_err(|error| invalid(text, 1, &error))?;

    let mut members = Vec::new();
    for (index, item) in file.addresses.into_iter().enumerate() {
        // The item is a slice of the text, so the pointer difference is its offset in the file.
        let offset = item.get().as_ptr().addr() - text.content.as_ptr().addr();
        let line = text.line_at(offset);

        let address = serde_json::from_str::<Address>(item.get());
        let address = problems.check(address.map_err(|error| invalid(text, line, &error)));
        members.push(address.map(|address| address.into_member(index, line)));
    }

    Ok(ClusterFile::new(text, members, Vec::new(), problems))
}

impl Address {
    fn into_member(self, index: usize, line: usize) -> Listed {
        let is_ipv6 = self.ip.contains(':');
        let host = if is_ipv6 { format!("[{}]", self.ip) } else { self.ip };
        let peer_port = self.internal_port.unwrap_or(default_peer_port(self.port));

        Listed {
            name: index.to_string(),
            peer: format!("{host}:{peer_port}"),
            client: format!("{host}:{}", self.port),
            data_dir: None,
            certs: None,
            leader_priority: None,
            line,
        }
    }
}

fn default_peer_port(port: u16) -> u16 {
    port.checked_add(INTERNAL_PORT_OFFSET).unwrap_or_else(|| port - INTERNAL_PORT_OFFSET)
}

/// Converts the error of a fragment that begins at `first_line` of the file.
fn invalid(text: Text<'_>, first_line: usize, error: &serde_json::Error) -> Problem {
    // The library offers its message only with a position, which is relative to the fragment.
    let message = error.to_string();
    let position = format!(" at line {} column {}", error.line(), error.column());
    let cause = message.strip_suffix(&position).unwrap_or(&message);

    let line = first_line + error.line().saturating_sub(1);
    Problem::general(url_password::unless_quoted(cause), SEE_GUIDE).at(text.origin(line))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::tests::{load_error, settings};

    const THREE: &str = r#"{
  "addresses": [
    {"ip": "127.0.0.1", "port": 5000, "internal_port": 6000},
    {"ip": "127.0.0.1", "port": 5001, "internal_port": 6001},
    {"ip": "::1", "port": 5002}
  ]
}"#;

    #[test]
    fn members_are_named_by_index() {
        let member = |index| settings("cluster.json", THREE, Some(index)).unwrap();
        let first = member("0");
        assert_eq!(first.name.as_deref(), Some("0"));
        assert_eq!(first.listen_client_urls.as_deref(), Some("http://127.0.0.1:5000"));
        assert_eq!(first.listen_peer_urls_default.as_deref(), Some("http://127.0.0.1:6000"));

        let last = member("2");
        assert_eq!(last.listen_peer_urls_default.as_deref(), Some("http://[::1]:15002"));
        assert_eq!(last.plan().unwrap().config.cluster, first.plan().unwrap().config.cluster);
    }

    #[test]
    fn json_is_detected_by_extension_or_first_character() {
        assert!(settings("cluster.conf", THREE, Some("1")).is_ok());
        assert!(load_error("cluster.json", "a = 3", Some("1")).contains("line 1: expected value"));
    }

    #[test]
    fn a_port_for_peers_is_found_for_every_port() {
        assert_eq!(
            (default_peer_port(2379), default_peer_port(55_535), default_peer_port(55_536)),
            (12_379, 65_535, 45_536)
        );
    }

    #[test]
    fn errors_have_line_numbers() {
        let swap = |from: &str, to: &str| load_error("c.json", &THREE.replace(from, to), Some("0"));

        let error = swap("\"port\": 5001", "\"port\": 5000");
        assert!(error.starts_with("c.json, line 4: 1 has the address 127.0.0.1:5000"), "{error}");

        let error = swap("\"port\": 5002", "\"port\": 70000");
        assert!(error.starts_with("c.json, line 5: invalid value: integer `70000`"), "{error}");

        let error = swap("\"port\": 5002", "\"harbour\": 5002");
        assert!(error.starts_with("c.json, line 5: unknown field `harbour`"), "{error}");
        assert!(!error.contains("column"), "{error}");

        let error = swap("6001},", "6001}");
        assert!(error.starts_with("c.json, line 5: "), "{error}");

        let error = swap("addresses", "members");
        assert!(error.starts_with("c.json, line 2: unknown field `members`"), "{error}");
        assert!(
            load_error("c.json", r#"{"addresses": []}"#, Some("0")).contains("lists no members")
        );
    }
}
