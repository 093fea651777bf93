//! Replaces the addresses on a page with free ports on loopback.

use std::sync::LazyLock;

use quorate_harness::ports;
use regex_lite::{Captures, Regex};

const LOOPBACK: &str = "127.0.0.1";

/// The number of members that a page may have.
const MEMBERS_MAX: usize = 5;

/// A port such as 2379 or 32380, possibly after a host such as `10.0.0.3:`.
static ADDRESS: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"\b(10\.0\.0\.(?<host>[1-5]):)?(?<member>[1-5])?23(?<kind>79|80|81)\b").unwrap()
});

static HOST: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\b10\.0\.0\.[1-5]\b").unwrap());

/// The addresses of one run of a page.
pub(crate) struct Addresses {
    /// The replacements of 2379, 22379 and so on. Each peer port is one higher.
    client_ports: [u16; MEMBERS_MAX],
    /// The replacements of 2381, 22381 and so on.
    metrics_ports: [u16; MEMBERS_MAX],
    /// True if `10.0.0.2` is the host of a member. Otherwise it is only an example of a value.
    has_hosts: bool,
}

impl Addresses {
    pub(crate) fn reserve(has_hosts: bool) -> Self {
        let client_ports = [(); MEMBERS_MAX].map(|()| ports::free_pair());
        let metrics_ports = [(); MEMBERS_MAX].map(|()| ports::free());
        Self { client_ports, metrics_ports, has_hosts }
    }

    pub(crate) fn replace(&self, text: &str) -> String {
        let text = ADDRESS.replace_all(text, |address: &Captures<'_>| self.replacement(address));
        if self.has_hosts { HOST.replace_all(&text, LOOPBACK).into() } else { text.into() }
    }

    fn replacement(&self, address: &Captures<'_>) -> String {
        let number = address.name("member").or(address.name("host"));
        let position = number.map_or(0, |number| number.as_str().parse::<usize>().unwrap() - 1);
        let port = match &address["kind"] {
            "79" => self.client_ports[position],
            "80" => self.client_ports[position] + 1,
            _ => self.metrics_ports[position],
        };

        if address.name("host").is_some() { format!("{LOOPBACK}:{port}") } else { port.to_string() }
    }
}
