//! The stream metadata that identifies both ends. The caller writes it, and the receiver validates
//! it.

use std::time::Duration;

use quorate_raft::NodeId;
use quorate_replica::{ConnectionClass, Greeting, HistoryConflict, HistoryId, Version};
use quorate_wire::Route;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Request, Status};

use super::LocalIdentity;
use crate::log_texts::ID_MISMATCH;
use crate::settings::check_urls;

const CLUSTER: &str = "quorate-cluster";
const FROM: &str = "quorate-from";
const TO: &str = "quorate-to";
const TO_URL: &str = "quorate-to-url";
const TOKEN: &str = "quorate-token";

/// The caller's history: the three numbers of [`HistoryId::to_numbers`], each omitted if it is 0.
const HISTORY: [&str; 3] = ["quorate-history", "quorate-expected-history", "quorate-backup"];

/// The sender's data directory id, in both requests and responses.
const DIRECTORY: &str = "quorate-directory";

/// The peer URLs of all members in the caller's configuration.
const FOUNDERS: &str = "quorate-initial-cluster";

/// The class of the connection: control or data.
const CONNECTION: &str = "quorate-connection";
const DATA: &str = "data";

/// The caller's peer URLs, separated by commas.
const URLS: &str = "quorate-urls";

/// A flag in a rejection. It means that the caller was permanently removed from the cluster.
const REMOVED: &str = "quorate-removed";

/// A flag in a rejection. It means that the receiver has the data of another cluster.
const OTHER_CLUSTER: &str = "quorate-other-cluster";

/// A flag in a rejection. It means that the caller wanted another member at this URL.
const OTHER_MEMBER: &str = "quorate-other-member";

/// The number of the leader that a member heard from while it failed to list the members.
const LEADER: &str = "quorate-leader";

/// The parts of the [`Greeting`] in a response. The delay is in milliseconds, and may be omitted.
const CLUSTER_VERSION: &str = "quorate-cluster-version";
const SUPPORTED_VERSION: &str = "quorate-supported-version";
const UPGRADE_DELAY: &str = "quorate-upgrade-delay";

/// Adds the identities of the caller and the receiver to a request.
pub(super) fn introduce<T>(request: &mut Request<T>, local: &LocalIdentity, to: NodeId) {
    // Send this member's URLs. If the receiver's log lacks this member, the receiver needs them to
    // check the certificate and to call back.
    advertise_urls(request, &local.dialer.own_urls);

    let metadata = request.metadata_mut();
    put_number(metadata, CLUSTER, local.cluster);
    put_number(metadata, TOKEN, local.token);
    put_number(metadata, FROM, local.member.value());
    put_number(metadata, TO, to.value());

    for (key, value) in HISTORY.into_iter().zip(local.history().to_numbers()) {
        if value != 0 {
            put_number(metadata, key, value);
        }
    }
    name_directory(metadata, local.member);

    // Omit the founders if they are not a valid header value. The receiver uses them only in an
    // error message.
    if let Ok(founders) = MetadataValue::try_from(&*local.founders) {
        metadata.insert(FOUNDERS, founders);
    }
    local.dialer.add_secret(metadata);
}

fn put_number(metadata: &mut MetadataMap, key: &'static str, value: u64) {
    let value = MetadataValue::try_from(format!("{value:x}"));
    metadata.insert(key, value.expect("hexadecimal digits are ASCII"));
}

/// Returns the value of `key`, unless it is missing or not ASCII.
fn header<'a>(metadata: &'a MetadataMap, key: &str) -> Option<&'a str> {
    metadata.get(key)?.to_str().ok()
}

/// Returns the hexadecimal number at `key`, unless it is missing or invalid.
fn number(metadata: &MetadataMap, key: &str) -> Option<u64> {
    u64::from_str_radix(header(metadata, key)?, 16).ok()
}

/// Returns a number that every member sends. Without it, the caller is probably a client.
fn required_number(metadata: &MetadataMap, key: &str) -> Result<u64, Status> {
    number(metadata, key).ok_or_else(|| {
        Status::invalid_argument(format!(
            "no valid {key} in the metadata: only members of a quorate cluster connect to a peer \
             URL, clients connect to a client URL"
        ))
    })
}

/// Returns the number of the member for which a call is meant.
pub(super) fn addressee(metadata: &MetadataMap) -> Option<NodeId> {
    number(metadata, TO).map(NodeId::new)
}

/// Returns the caller's history.
pub(super) fn history(metadata: &MetadataMap) -> HistoryId {
    HistoryId::from_numbers(HISTORY.map(|key| number(metadata, key).unwrap_or_default()))
}

/// Adds the URL that the caller has for the receiver.
pub(super) fn name_url<T>(request: &mut Request<T>, url: &str) {
    if let Ok(value) = MetadataValue::try_from(url) {
        request.metadata_mut().insert(TO_URL, value);
    }
}

/// Returns the caller's number if the call is meant for this member, but names another member id or
/// cluster id. That happens after a restore, a forced new cluster or a change of the URL. A call
/// with another member id and another token is not meant for this member.
pub(super) fn caller_with_other_ids(
    metadata: &MetadataMap,
    local: &LocalIdentity,
) -> Option<NodeId> {
    let has_other_ids = if number(metadata, TO)? == local.member.value() {
        number(metadata, CLUSTER)? != local.cluster
    } else {
        // The member number differs, so only the URL can show that the caller means this member.
        number(metadata, TOKEN) == Some(local.token) && names_own_url(metadata, local)
    };

    if has_other_ids { number(metadata, FROM).map(NodeId::new) } else { None }
}

/// Returns whether the URL that the caller has for the receiver is one of this member's.
fn names_own_url(metadata: &MetadataMap, local: &LocalIdentity) -> bool {
    let Some(url) = metadata.get(TO_URL) else { return false };
    local.dialer.own_urls.iter().any(|own| url == own)
}

/// Returns the rejection of a caller from another history. The rejection omits the flag
/// [`OTHER_CLUSTER`], which makes the caller log a text on which deployment scripts delete its data
/// directory. The caller may hold the history that must survive.
pub(super) fn other_history(route: Route, conflict: HistoryConflict) -> Status {
    let from = route.from.label();
    let to = route.to.label();
    let HistoryConflict { own, peer } = conflict;
    let advice = conflict.advice();

    let text = format!("member {from} has {peer}, but member {to} has {own}. {advice}");
    Status::failed_precondition(text)
}

/// Returns the rejection of a caller from another cluster. It has the flag [`OTHER_CLUSTER`] only
/// if the receiver has data. The flag can make deployment scripts delete the caller's data, and a
/// receiver without data may itself be the misconfigured member.
fn other_cluster(text: String, own_history: HistoryId) -> Status {
    let has_data = matches!(own_history, HistoryId::Founded(_));
    if has_data { flagged(OTHER_CLUSTER, text) } else { Status::failed_precondition(text) }
}

/// Returns a rejection with a flag.
fn flagged(flag: &'static str, text: String) -> Status {
    let mut status = Status::failed_precondition(text);
    status.metadata_mut().insert(flag, MetadataValue::from_static("1"));
    status
}

/// Returns the reason for a rejection, for the receiver's log. If the call was meant for another
/// member, the reason begins with [`ID_MISMATCH`], which makes deployment scripts delete the
/// receiver's data directory. The status itself lacks that text, because the caller logs the status
/// and must keep its data.
///
/// [`ID_MISMATCH`] is omitted if the receiver knows the addressee as a member. The receiver or the
/// addressee has then only moved to another URL, so the receiver must keep its data too.
pub(super) fn reason_to_log(status: &Status, knows_addressee: bool) -> String {
    let text = status.message();
    if status.metadata().contains_key(OTHER_MEMBER) && !knows_addressee {
        format!("{ID_MISMATCH}: {text}")
    } else {
        text.to_owned()
    }
}

/// Adds the cause to the empty answer of a server that does not know the peer services.
pub(super) fn explain_unknown_service(status: Status) -> Status {
    if status.code() != Code::Unimplemented || !status.message().is_empty() {
        return status;
    }

    Status::unimplemented("the address has no peer service")
}

/// Returns whether the caller was rejected by a member of another cluster.
pub(super) fn is_other_cluster(status: &Status) -> bool {
    status.metadata().contains_key(OTHER_CLUSTER)
}

/// Records in an error which leader this member hears from.
pub(super) fn name_leader(status: &mut Status, leader: NodeId) {
    put_number(status.metadata_mut(), LEADER, leader.value());
}

/// Returns the leader that an error names, without its data directory.
pub(super) fn leader(status: &Status) -> Option<NodeId> {
    number(status.metadata(), LEADER).map(NodeId::new)
}

/// Adds this member's data directory id.
pub(super) fn name_directory(metadata: &mut MetadataMap, member: NodeId) {
    put_number(metadata, DIRECTORY, member.directory());
}

/// Returns the peer's id `to`, completed with the data directory id from the peer's response
/// metadata.
pub(super) fn answered_by(metadata: &MetadataMap, to: NodeId) -> NodeId {
    to.in_directory(number(metadata, DIRECTORY).unwrap_or_default())
}

/// Adds this member's versions to a response.
pub(super) fn greet(metadata: &mut MetadataMap, Greeting { cluster, supported, delay }: Greeting) {
    put_number(metadata, CLUSTER_VERSION, cluster.to_number());
    put_number(metadata, SUPPORTED_VERSION, supported.to_number());

    if let Some(delay) = delay
        && let Ok(millis) = u64::try_from(delay.as_millis())
    {
        put_number(metadata, UPGRADE_DELAY, millis);
    }
}

/// Returns the versions in a peer's response.
pub(super) fn greeting(metadata: &MetadataMap) -> Option<Greeting> {
    let version = |key| number(metadata, key).map(Version::from_number);
    Some(Greeting {
        cluster: version(CLUSTER_VERSION)?,
        supported: version(SUPPORTED_VERSION)?,
        delay: number(metadata, UPGRADE_DELAY).map(Duration::from_millis),
    })
}

/// Adds the connection class to a request.
pub(super) fn name_connection<T>(request: &mut Request<T>, class: ConnectionClass) {
    let name = match class {
        ConnectionClass::Control => "control",
        ConnectionClass::Data => DATA,
    };
    request.metadata_mut().insert(CONNECTION, MetadataValue::from_static(name));
}

/// Returns the connection class of a request.
pub(super) fn connection_class(metadata: &MetadataMap) -> ConnectionClass {
    match metadata.get(CONNECTION) {
        Some(name) if name == DATA => ConnectionClass::Data,
        Some(_) | None => ConnectionClass::Control,
    }
}

/// Adds the caller's peer URLs to a request.
pub(super) fn advertise_urls<T>(request: &mut Request<T>, urls: &[String]) {
    if let Ok(value) = MetadataValue::try_from(urls.join(",")) {
        request.metadata_mut().insert(URLS, value);
    }
}

/// Returns the peer URLs that the caller advertised. The list is empty if they are invalid or
/// missing.
pub(super) fn advertised_urls(metadata: &MetadataMap, from: NodeId) -> Vec<String> {
    let urls = header(metadata, URLS).unwrap_or_default();
    let urls: Vec<_> = urls.split(',').map(str::to_owned).collect();
    if check_urls(from, &urls).is_ok() { urls } else { Vec::new() }
}

/// Validates the caller's identity and returns the route of the stream.
pub(super) fn admit(
    metadata: &MetadataMap,
    local: &LocalIdentity,
    is_removed: impl Fn(NodeId) -> bool,
) -> Result<Route, Status> {
    let from_number = required_number(metadata, FROM)?;
    let from = NodeId::new(from_number).in_directory(required_number(metadata, DIRECTORY)?);
    let cluster = required_number(metadata, CLUSTER)?;
    let to = NodeId::new(required_number(metadata, TO)?);

    // Check the cluster first, because member ids and removals mean nothing in another one.
    if cluster != local.cluster {
        return Err(wrong_cluster(metadata, cluster, local));
    }
    if to.value() != local.member.value() {
        return Err(wrong_receiver(to, local.member, is_removed(to)));
    }

    let caller = from.label();
    if from_number == local.member.value() {
        return Err(Status::failed_precondition(format!(
            "member {caller} calls itself: each member needs its own name and peer URL in \
             the initial members"
        )));
    }
    if is_removed(from) {
        let text = format!(
            "member {caller} was removed from the cluster, or runs on a data directory that \
             was replaced"
        );
        return Err(flagged(REMOVED, text));
    }

    Ok(Route { from, to: local.member })
}

/// Returns the rejection of a call that is meant for the member `to`, but has reached `own`.
fn wrong_receiver(to: NodeId, own: NodeId, was_removed: bool) -> Status {
    let to = to.label();
    let own = own.label();

    // Omit the flag `OTHER_MEMBER` if the addressee was removed, because the caller merely lags
    // behind. With the flag, this member would log `ID_MISMATCH`, which makes deployment scripts
    // delete its data.
    if was_removed {
        return Status::failed_precondition(format!(
            "member {to} was removed, and member {own} now has its peer URL; the caller \
             notices this once it has caught up"
        ));
    }

    let text = format!(
        "this is member {own}, not member {to}: a peer URL of the initial members leads to the \
         wrong member, or the two members have moved"
    );
    flagged(OTHER_MEMBER, text)
}

/// Returns the rejection of a caller whose `cluster` id is not this member's.
fn wrong_cluster(metadata: &MetadataMap, cluster: u64, local: &LocalIdentity) -> Status {
    let own_history = local.history();

    let text = match (history(metadata), own_history) {
        (HistoryId::EMPTY, HistoryId::Founded(_)) => explain_missing_join("caller"),
        (HistoryId::Founded(_), HistoryId::EMPTY) => explain_missing_join("receiver"),
        _ => explain_cluster_mismatch(cluster, header(metadata, FOUNDERS), local),
    };
    other_cluster(text, own_history)
}

/// Returns the advice for the `side` of a call that has no data, while the other side has.
fn explain_missing_join(side: &str) -> String {
    format!(
        "the {side} has an empty data directory, and its settings would bootstrap a second \
         cluster. If it is new or has lost its disk, let it join through a running member"
    )
}

/// Returns the likely reason why the caller's cluster id differs from this member's.
fn explain_cluster_mismatch(
    caller_cluster: u64,
    caller_founders: Option<&str>,
    local: &LocalIdentity,
) -> String {
    let LocalIdentity { cluster, founded, member, founders, .. } = local;

    // If the caller has the id that this cluster was founded with, this member belongs to a new
    // cluster that was forced from the caller's. Nothing else changes a cluster's id.
    if caller_cluster == *founded {
        let member = member.label();
        return format!(
            "member {member} belongs to the cluster {cluster:x}, which began when a member of \
             the caller's cluster {caller_cluster:x} forced a new cluster: both clusters keep \
             running, each with its own data. Keep one of them"
        );
    }

    let caller_founders = caller_founders.unwrap_or("unknown members");
    if caller_founders == &**founders {
        return format!(
            "cluster id {caller_cluster:x} of the caller is not {cluster:x}, the receiver's \
             cluster id, although both list the same members: the cluster's name or token differs, \
             or one of the two has the data of another cluster, such as a restored backup"
        );
    }

    format!(
        "cluster id {caller_cluster:x} of the caller is not {cluster:x}, the receiver's cluster \
         id: the caller's initial members are {caller_founders}, and the receiver's are \
         {founders}. The initial members and the cluster's name or token must be the same on all \
         members that bootstrap a cluster"
    )
}

/// Returns whether the caller was rejected because it was removed from the cluster.
pub(super) fn is_removal(status: &Status) -> bool {
    status.code() == Code::FailedPrecondition && status.metadata().contains_key(REMOVED)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The receiver's cluster, which was forced from the cluster [`FOUNDED`].
    const CLUSTER_ID: u64 = 0xc;
    const FOUNDED: u64 = 0xa;
    const FOREIGN: u64 = 0xd;

    /// The member numbers.
    const RECEIVER: u64 = 1;
    const CALLER: u64 = 2;
    const THIRD: u64 = 3;
    const REMOVED_MEMBER: u64 = 4;

    /// Returns the id of a member, with its data directory.
    fn full_id(member: u64) -> NodeId {
        NodeId::new(member).in_directory(0xd0 + member)
    }

    /// Returns a member without data. Its list of founders is one URL whose port is the cluster id,
    /// so that a test can tell the lists of two clusters apart.
    fn member_of(cluster: u64, member: u64) -> LocalIdentity {
        let founders = format!("http://h:{cluster}").into();
        LocalIdentity { founders, ..LocalIdentity::for_test(cluster, full_id(member)) }
    }

    fn receiver() -> LocalIdentity {
        LocalIdentity { founded: FOUNDED, ..member_of(CLUSTER_ID, RECEIVER) }
    }

    fn founded_history(id: u64) -> HistoryId {
        HistoryId::from_numbers([id, 0, 0])
    }

    fn introduction(caller: &LocalIdentity, to: u64) -> MetadataMap {
        let mut request = Request::new(());
        introduce(&mut request, caller, NodeId::new(to));
        request.metadata().clone()
    }

    /// Returns the receiver's verdict on a call that the member `from` of `cluster` sends to `to`.
    fn call(cluster: u64, from: u64, to: u64) -> Result<Route, Status> {
        let metadata = introduction(&member_of(cluster, from), to);
        admit(&metadata, &receiver(), |peer| peer.value() == REMOVED_MEMBER)
    }

    #[track_caller]
    fn assert_mentions(rejection: &Status, text: &str) {
        assert!(rejection.message().contains(text), "{rejection}");
    }

    #[test]
    fn each_introduction_has_the_urls_for_the_check_of_the_certificate() {
        let urls = ["https://n2:2380".to_owned()];
        let mut caller = member_of(CLUSTER_ID, CALLER);
        caller.dialer.own_urls = urls.clone().into();

        let metadata = introduction(&caller, RECEIVER);

        assert_eq!(advertised_urls(&metadata, caller.member), urls);
    }

    #[test]
    fn only_a_receiver_with_data_flags_a_rejection_as_from_another_cluster() {
        let foreign_cluster = 0xb;
        let with_data = other_cluster(String::new(), founded_history(0xb));

        // The receiver of `call` has no data.
        let without_data = call(foreign_cluster, CALLER, RECEIVER).unwrap_err();

        assert!(is_other_cluster(&with_data));
        assert!(!is_other_cluster(&without_data));
    }

    #[test]
    fn the_empty_side_of_a_call_between_two_clusters_is_advised_to_join() {
        let empty = member_of(FOREIGN, 4);
        let running = member_of(CLUSTER_ID, 1);
        running.publish_history(founded_history(0xb));

        for (from, to, empty_side) in
            [(&empty, &running, "the caller"), (&running, &empty, "the receiver")]
        {
            let metadata = introduction(from, to.member.value());

            let rejection = admit(&metadata, to, |_| false).unwrap_err();

            assert!(rejection.message().starts_with(empty_side), "{rejection}");
            assert_mentions(&rejection, "let it join");
        }
    }

    #[test]
    fn another_history_is_not_reported_as_another_cluster() {
        let route = call(CLUSTER_ID, CALLER, RECEIVER).unwrap();
        let conflict = HistoryConflict { own: founded_history(0xa), peer: founded_history(0xb) };

        let rejection = other_history(route, conflict);

        assert!(!is_other_cluster(&rejection));
    }

    #[test]
    fn a_peer_of_the_same_cluster_is_admitted() {
        let route = call(CLUSTER_ID, CALLER, RECEIVER).unwrap();

        assert_eq!(route.from, full_id(CALLER));
        assert_eq!(route.to, full_id(RECEIVER));
    }

    #[test]
    fn a_response_completes_the_id_of_the_receiver() {
        let mut response = MetadataMap::new();

        name_directory(&mut response, full_id(RECEIVER));

        assert_eq!(answered_by(&response, NodeId::new(RECEIVER)), full_id(RECEIVER));
    }

    #[test]
    fn a_response_without_versions_has_no_greeting() {
        assert_eq!(greeting(&MetadataMap::new()), None);
    }

    #[test]
    fn a_greeting_survives_its_encoding() {
        let supported = Version::from_number(0x0001_0007_0000_0009);

        for delay in [None, Some(Duration::ZERO), Some(Duration::from_hours(24))] {
            let sent = Greeting { cluster: Version::FIRST, supported, delay };
            let mut response = MetadataMap::new();

            greet(&mut response, sent);

            assert_eq!(greeting(&response), Some(sent));
            // Other releases read these headers, so their names and encoding are frozen.
            assert_eq!(response.get("quorate-cluster-version").unwrap(), "400000000");
            assert_eq!(response.get("quorate-supported-version").unwrap(), "1000700000009");
        }
    }

    #[test]
    fn a_caller_advertises_its_urls() {
        let urls = ["http://h:1".to_owned(), "http://[::1]:2".to_owned()];
        let mut request = Request::new(());

        advertise_urls(&mut request, &urls);

        assert_eq!(advertised_urls(request.metadata(), full_id(CALLER)), urls);
    }

    #[test]
    fn missing_or_invalid_urls_yield_an_empty_list() {
        let missing = Request::new(());
        let mut invalid = Request::new(());
        advertise_urls(&mut invalid, &["nowhere".to_owned()]);

        assert!(advertised_urls(missing.metadata(), full_id(CALLER)).is_empty());
        assert!(advertised_urls(invalid.metadata(), full_id(CALLER)).is_empty());
    }

    #[test]
    fn a_request_without_a_class_belongs_to_the_control_connection() {
        assert_eq!(connection_class(&MetadataMap::new()), ConnectionClass::Control);
    }

    #[test]
    fn a_caller_sends_its_connection_class() {
        let mut request = Request::new(());

        for class in [ConnectionClass::Data, ConnectionClass::Control] {
            name_connection(&mut request, class);
            assert_eq!(connection_class(request.metadata()), class);
        }
    }

    #[test]
    fn a_call_for_a_moved_or_removed_member_does_not_make_scripts_delete_the_data() {
        // Scripts delete the data directory if the log contains exactly this text.
        const TRIGGER: &str = "ignored streaming request; ID mismatch";
        let logged = |to, knows_addressee| {
            reason_to_log(&call(CLUSTER_ID, CALLER, to).unwrap_err(), knows_addressee)
        };

        // The second argument is whether the receiver knows the addressee as a member.
        let for_unknown_member = logged(THIRD, false);
        let for_moved_member = logged(THIRD, true);
        let for_removed_member = logged(REMOVED_MEMBER, false);

        assert!(for_unknown_member.contains(TRIGGER));
        assert!(!for_moved_member.contains(TRIGGER));
        assert!(!for_removed_member.contains(TRIGGER));
    }

    #[test]
    fn a_caller_of_another_cluster_learns_the_founders_of_both() {
        let rejection = call(FOREIGN, CALLER, RECEIVER).unwrap_err();

        assert_mentions(&rejection, "cluster id d of the caller is not c");
        assert_mentions(&rejection, &format!("http://h:{FOREIGN}"));
        assert_mentions(&rejection, &format!("http://h:{CLUSTER_ID}"));
        assert!(!is_removal(&rejection));
    }

    #[test]
    fn a_caller_of_the_former_cluster_learns_that_a_new_one_was_forced() {
        let rejection = call(FOUNDED, CALLER, RECEIVER).unwrap_err();

        assert_mentions(&rejection, "cluster c, which began when a member");
    }

    #[test]
    fn a_call_for_another_member_is_rejected() {
        let rejection = call(CLUSTER_ID, CALLER, THIRD).unwrap_err();

        assert_mentions(&rejection, "this is member 1, not member 3");
    }

    #[test]
    fn a_member_that_calls_itself_is_rejected() {
        let rejection = call(CLUSTER_ID, RECEIVER, RECEIVER).unwrap_err();

        assert_mentions(&rejection, "member 1 calls itself");
    }

    #[test]
    fn a_removed_caller_learns_of_its_removal() {
        let rejection = call(CLUSTER_ID, REMOVED_MEMBER, RECEIVER).unwrap_err();

        assert!(is_removal(&rejection), "{rejection}");
    }

    #[test]
    fn a_caller_without_ids_is_referred_to_the_client_url() {
        let rejection = admit(&MetadataMap::new(), &receiver(), |_| false).unwrap_err();

        assert_mentions(&rejection, "clients connect to a client URL");
    }
}
