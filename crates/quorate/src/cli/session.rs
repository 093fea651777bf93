//! The connection of a command to the cluster, and the format of its output.

use quorate_client::Client;

use super::failure::Failure;
use super::output::{Printer, Report};

/// The client and the printer that a command runs with.
pub(super) struct Session {
    pub(super) client: Client,
    pub(super) printer: Printer,
    /// True under the name `etcdctl`, where no guard may stop a script that was written for etcd.
    pub(super) is_etcdctl: bool,
}

impl Session {
    pub(super) fn print(&self, report: &impl Report) -> Result<(), Failure> {
        self.printer.print(report)
    }

    /// Warns of a valid command that is probably a mistake. etcdctl has no such warnings.
    pub(super) fn warn(&self, text: &str) {
        if !self.is_etcdctl {
            crate::output::warn(text);
        }
    }
}
