//! `doctor --bundle`: one file with everything that a bug report needs.
//!
//! **Invariant:** the file has no value and no secret, even if an administrator saves it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::SystemTime;

use quorate_client::Client;
use quorate_server::report::{ClusterStatus, Verdict};
use serde::Serialize;
use serde_json::Value;

use crate::cli::failure::{Failure, cause};
use crate::cli::survey;
use crate::cli::survey::split::{self, Split};
use crate::output::note;

/// The content of the file.
#[derive(Serialize)]
struct Bundle {
    saved_at: String,
    client_version: &'static str,
    verdict: Verdict,
    cluster: ClusterStatus,
    events: Part<Value>,
    figures: Part<Value>,
    /// The lines of each endpoint's page.
    metrics: BTreeMap<String, Part<Vec<String>>>,
}

/// A part that may be unavailable. A bundle is most needed when a cluster is broken.
#[derive(Serialize)]
#[serde(untagged)]
enum Part<T> {
    Present(T),
    Missing { error: String },
}

/// Collects the other parts, and writes them with `cluster` to a new file.
pub(super) async fn save(
    client: &Client,
    mut cluster: ClusterStatus,
    split: Option<&Split>,
    path: &Path,
) -> Result<(), Failure> {
    remove_secrets(&mut cluster);

    let bundle = Bundle {
        saved_at: humantime::format_rfc3339_seconds(SystemTime::now()).to_string(),
        client_version: env!("CARGO_PKG_VERSION"),
        verdict: split::verdict(&cluster, split),
        cluster,
        events: report(client, "/events?limit=10000").await,
        figures: report(client, "/figures?span=86400").await,
        metrics: metrics(client).await,
    };

    write(path, &bundle).map_err(|error| {
        let path = path.display();
        Failure::new(format!("cannot write {path}: {error}; name a new file for --bundle"))
    })?;

    note(&format!("Saved {}. It names hosts, topics and users, but no values.", path.display()));
    Ok(())
}

/// Removes the parts of the statuses that can name keys, or contain credentials.
fn remove_secrets(cluster: &mut ClusterStatus) {
    for status in cluster.members.iter_mut().filter_map(|member| member.status.as_mut()) {
        status.log.clear();
        status.controls_url = None;

        if let Some(backup) = &mut status.backup {
            backup.url = None;
            backup.archive = None;
            backup.error = None;
        }
    }
}

async fn report(client: &Client, path: &str) -> Part<Value> {
    match survey::fetch_from_endpoints(client, path).await {
        Ok(mut documents) => Part::Present(documents.swap_remove(0)),
        Err(failure) => Part::Missing { error: failure.to_string() },
    }
}

async fn metrics(client: &Client) -> BTreeMap<String, Part<Vec<String>>> {
    let mut pages = BTreeMap::new();

    for endpoint in client.endpoints() {
        let page = match client.fetch(endpoint, "/metrics").await {
            Ok(page) => {
                let text = String::from_utf8_lossy(&page);
                let samples = text.lines().filter(|line| !line.starts_with('#'));
                Part::Present(samples.map(str::to_owned).collect())
            }
            Err(error) => Part::Missing { error: cause(&error) },
        };
        pages.insert(endpoint.to_string(), page);
    }
    pages
}

fn write(path: &Path, bundle: &Bundle) -> io::Result<()> {
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(&serde_json::to_vec_pretty(bundle)?)
}
