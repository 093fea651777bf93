//! The data of an etcd that has listened only on localhost, which an image must not open.
//!
//! Before the import, etcd's database shows that the default client address does not apply.
//! Afterwards, the directory looks like any other, so a marker keeps that fact.

use std::fs::File;
use std::path::Path;

use quorate_backup::data_dir::files;

use crate::{Problem, Settings};

/// The marker. It is in `member`, so it is moved or deleted together with the data.
const MARKER: &str = "member/localhost-only";

/// The warning at each start of such a member.
pub(super) const WARNING: &str = "the data comes from etcd, so this member listens for clients \
    only on localhost, as etcd does; to serve the network, set QUORATE_ROOT_PASSWORD, \
    QUORATE_CERTS or ALLOW_NONE_AUTHENTICATION=yes (docs/operating/install.md#containers)";

/// Returns whether the data comes from etcd, and no setting decides who may connect.
pub(super) fn applies(settings: &Settings) -> bool {
    let Some(data_dir) = &settings.data_dir else { return false };
    let is_from_etcd = files(data_dir).is_file() || data_dir.join(MARKER).exists();

    let has_ca = settings.certs.is_some() || settings.trusted_ca_file.is_some();
    is_from_etcd && !has_ca && !settings.has_root_password() && !settings.allows_no_authentication
}

/// Durably creates the marker. Without it, the start after the import would open the store.
pub(crate) fn remember(data_dir: &Path) -> Result<(), Problem> {
    let marker = data_dir.join(MARKER);
    let created = File::create(&marker).and_then(|_| File::open(data_dir.join("member")));

    created.and_then(|directory| directory.sync_all()).map_err(|error| {
        let cause = format!("cannot create {}: {error}", marker.display());
        Problem::new("data-dir", cause, "check the owner and the free space of the directory")
    })
}
