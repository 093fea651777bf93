//! The warning that `--initial-cluster` names members that the stored cluster has never had.
//!
//! A member that has once started alone ignores the list. Its host then serves a separate cluster.

use quorate_backup::initial_cluster::InitialMember;
use quorate_node::MemberInfo;

use crate::member::LocalMember;
use crate::server::ServerConfig;

/// Warns if a member that resumes its data ignores some members of `--initial-cluster`.
pub(super) async fn warn(config: &ServerConfig, member: &LocalMember) {
    let Ok(current) = member.node.members().await else { return };
    let Ok(removed_count) = member.node.removed_count().await else { return };

    // A member that has not caught up to its own addition does not know the cluster yet.
    if current.iter().all(|known| known.id != member.identity.id) {
        return;
    }

    let is_current = |listed: &InitialMember| {
        let has_url =
            |known: &MemberInfo| known.urls.iter().any(|url| listed.peer_urls.contains(url));
        current.iter().any(|known| known.id == listed.id || has_url(known))
    };
    let known_count = current.len() + removed_count;

    let names = ignored_names(&config.cluster.members, &config.name, known_count, is_current);
    if !names.is_empty() {
        tracing::warn!(
            "--initial-cluster is ignored, because {} already has a cluster, which lacks {}. To \
             grow that cluster, start each new member with an empty directory and --join. To \
             start over, or if they already run, see docs/recovering/repair.md#split-cluster",
            config.data_dir.display(),
            names.join(", ")
        );
    }
}

/// Returns the other `listed` members that the cluster lacks, unless its changes can explain them.
/// `known_count` counts the current and the removed members.
fn ignored_names<'a>(
    listed: &'a [InitialMember],
    own_name: &str,
    known_count: usize,
    is_current: impl Fn(&InitialMember) -> bool,
) -> Vec<&'a str> {
    // The list may be older than a removal, or have the new URL of a member that has moved. Only
    // its length proves that it names a member that the cluster has never had.
    let others = listed.iter().filter(|member| member.name != own_name);
    if others.clone().count() < known_count {
        return Vec::new();
    }

    others.filter(|member| !is_current(member)).map(|member| member.name.as_str()).collect()
}

#[cfg(test)]
mod tests {
    use quorate_backup::initial_cluster::Cluster;

    use super::*;

    #[test]
    fn only_members_that_the_cluster_has_never_had_are_reported() {
        let listed = Cluster::parse("a=http://a:1,b=http://b:1,c=http://c:1", "token").unwrap();

        for (hosts, removed_count, expected) in [
            ("localhost", 0, "b c"),
            ("a b", 0, "c"),
            ("a", 1, "b c"),
            ("a b c", 0, ""),
            ("a b c added", 0, ""),
            ("a b moved", 0, ""),
            ("a b", 1, ""),
            ("a", 2, ""),
        ] {
            let current = Vec::from_iter(hosts.split(' '));
            let is_current = |member: &InitialMember| current.contains(&member.name.as_str());
            let names =
                ignored_names(&listed.members, "a", current.len() + removed_count, is_current);
            assert_eq!(names.join(" "), expected, "{hosts}, {removed_count} removed");
        }
    }
}
