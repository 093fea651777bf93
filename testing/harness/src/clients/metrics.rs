//! The metrics of a quorate or etcd member.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::Member;
use crate::process::WAIT_MAX;

/// A page of metrics.
#[derive(Debug)]
pub struct Page {
    /// The type of each metric family.
    pub kinds: BTreeMap<String, String>,
    /// The values, keyed by name and labels.
    pub values: BTreeMap<String, f64>,
}

impl Page {
    /// Fetches the page of a member.
    pub fn of(member: &Member) -> Self {
        let mut stream = TcpStream::connect(("127.0.0.1", member.client_port)).unwrap();
        stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
        // With HTTP/1.0, etcd does not split the body into chunks.
        let head = "GET /metrics HTTP/1.0\r\nhost: member\r\nconnection: close\r\n\r\n";
        stream.write_all(head.as_bytes()).unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).unwrap();
        let (head, body) = answer.split_once("\r\n\r\n").unwrap();
        assert!(head.starts_with("HTTP/1.0 200 "), "{head}");
        assert!(head.contains("text/plain; version=0.0.4"), "{head}");
        Self::parse(body)
    }

    /// Parses Prometheus's text format.
    pub fn parse(text: &str) -> Self {
        let mut page = Self { kinds: BTreeMap::new(), values: BTreeMap::new() };
        for line in text.lines() {
            if let Some(kind) = line.strip_prefix("# TYPE ") {
                let (name, kind) = kind.split_once(' ').unwrap();
                let before = page.kinds.insert(name.to_owned(), kind.to_owned());
                assert_eq!(before, None, "{name} appears twice");
            } else if !line.starts_with('#') {
                let (name, value) = line.rsplit_once(' ').unwrap();
                let before = page.values.insert(name.to_owned(), value.parse().unwrap());
                assert_eq!(before, None, "{name} appears twice");
            }
        }
        page
    }

    /// Returns the value of a series, which must exist.
    pub fn value(&self, name: &str) -> f64 {
        *self.values.get(name).unwrap_or_else(|| panic!("{name} is missing: {self:?}"))
    }

    /// Returns the sum over all labels.
    pub fn sum(&self, name: &str) -> f64 {
        self.sum_where(name, "")
    }

    /// Returns the sum over the series whose labels contain `text`.
    pub fn sum_where(&self, name: &str, text: &str) -> f64 {
        let is_selected = |series: &str| {
            let (known, labels) = series.split_once('{').unwrap_or((series, ""));
            known == name && labels.contains(text)
        };
        self.values.iter().filter(|(series, _)| is_selected(series)).map(|(_, value)| value).sum()
    }

    /// Returns whether a series is a counter or a part of a histogram.
    pub fn is_counter(&self, series: &str) -> bool {
        self.kinds.get(series.split('{').next().unwrap()).is_none_or(|kind| kind == "counter")
    }

    /// Returns the values that must never decrease.
    pub fn counters(&self) -> impl Iterator<Item = (&str, f64)> {
        let all = self.values.iter().map(|(name, value)| (name.as_str(), *value));
        all.filter(|(name, _)| self.is_counter(name))
    }
}

/// Polls the metrics of a member until a condition holds.
pub async fn page_where(member: &Member, what: &str, condition: impl Fn(&Page) -> bool) -> Page {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        let page = Page::of(member);
        if condition(&page) {
            return page;
        }
        assert!(Instant::now() < deadline, "condition not met in {WAIT_MAX:?}: {what}: {page:?}");
        sleep(Duration::from_millis(20)).await;
    }
}
