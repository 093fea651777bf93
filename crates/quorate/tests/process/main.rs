//! A few short tests of the real program. `testing/e2e` has the others.
#![cfg(test)]

mod copies;
mod crashes;
mod dev;
mod dev_dashboard;
mod escapes;
mod forced_cluster;
mod journal;
mod peer_urls;
mod runtimes;
mod signals;
