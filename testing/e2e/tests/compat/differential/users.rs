//! Random requests from several users, while their passwords, roles and permissions change.
//!
//! Each caller keeps its token until it happens to log in again, so stale tokens are compared too.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;

use quorate_harness::print_line;
use quorate_harness::programs::{program, require_etcd};
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::build::{compact, get, leader, unlock};
use super::calls::{Answer, Exchange, Request, mask, with_token};
use super::comparison::{Exception, compare, skip_reason};
use super::number;
use super::random::Generator;
use super::streams::{next, requests};
use super::summary::Summary;
use super::target::merge_chunks;
use crate::servers::{Servers, channel};

/// An administrator that never changes and always has a current token.
const ADMIN: &str = "admin";
/// A caller whose token no server has issued.
const FORGER: &str = "forger";
/// The users. The caller with the empty name never has a token.
const USERS: [&str; 9] = ["ann", "ann", "ann", "bob", "bob", "bob", "eve", "root", ""];
const ROLES: [&str; 8] = ["r1", "r1", "r1", "r2", "r2", "r3", "root", ""];
const PASSWORDS: [&str; 8] = [SECRET, SECRET, SECRET, SECRET, SECRET, SECRET, "änother one", ""];
const SECRET: &str = "the usual secret";

#[tokio::test]
#[ignore = "needs etcd"]
async fn users_with_simple_tokens_match_etcd() {
    run("simple", 3).await;
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn users_with_signed_tokens_match_etcd() {
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, SECRET.repeat(4)).unwrap();

    // Each member verifies a signed token by itself, so one member suffices.
    run(&format!("jwt,sign-method=HS256,ttl=1h,priv-key={}", key.path().display()), 1).await;
}

async fn run(tokens: &str, members: usize) {
    let etcd = require_etcd();
    let (theirs, ours) = tokio::join!(
        Side::start(&etcd, "--unsafe-no-fsync", 1, tokens),
        Side::start(program().as_ref(), "serve", members, tokens)
    );
    let seed = number("QUORATE_DIFF_SEED", 1);
    let mut pair = Pair {
        theirs,
        ours,
        seed,
        revision: 1,
        summary: Summary::default(),
        passwords: BTreeMap::new(),
        passwordless: BTreeSet::new(),
        outdated: BTreeSet::new(),
    };
    pair.add_administrators().await;
    let mut random = Generator::new(seed);
    // An empty range touches no key. etcd's decision depends on the shape of the permissions.
    random.has_empty_ranges = false;
    let mut allowed = 0;
    let mut denied = 0;
    while pair.summary.calls() < number("QUORATE_DIFF_CALLS", 2000) {
        let caller = if random.chance(2) { FORGER } else { random.pick(&USERS) };
        match random.below(100) {
            0..10 => {
                let caller = if random.chance(85) { ADMIN } else { caller };
                let request = change(&mut random);
                pair.prevent_duplicate(&request).await;
                pair.send(caller, request).await;
                if tokens != "simple" {
                    pair.outdated = pair
                        .theirs
                        .tokens
                        .keys()
                        .filter(|name| USERS.contains(&name.as_str()))
                        .cloned()
                        .collect();
                }
                for (name, password) in pair.passwords.clone() {
                    if name == ADMIN || random.chance(60) {
                        pair.send("", log_in(&name, &password)).await;
                    }
                }
            }
            10..13 => {
                _ = pair.send(caller, log_in(random.pick(&USERS), random.pick(&PASSWORDS))).await
            }
            13..25 => {
                _ = pair.send(random.pick(&[ADMIN, caller, caller]), query(&mut random)).await
            }
            _ => {
                let answer = pair.send(caller, random.access(pair.revision)).await;
                allowed += usize::from(matches!(answer, Answer::Put(_)));
                denied += usize::from(matches!(answer, Answer::Error(Code::PermissionDenied, _)));
            }
        }
    }
    print_line(&format!("users: {}", pair.summary));
    assert!(
        allowed > 10 && denied > 10,
        "{allowed} puts succeeded, and {denied} calls were denied"
    );
}

fn log_in(name: &str, password: &str) -> Request {
    pb::AuthenticateRequest { name: name.into(), password: password.into() }.into()
}

/// Returns a request that changes the users or the roles.
fn change(random: &mut Generator) -> Request {
    let name = random.pick(&USERS).to_owned();
    let role = random.pick(&ROLES).to_owned();
    let password = random.pick(&PASSWORDS).to_owned();
    let hashed_password = String::new();
    let (key, range_end) =
        if random.chance(90) { random.span() } else { (random.span().1, random.span().0) };
    match random.below(100) {
        0..10 => pb::AuthEnableRequest {}.into(),
        10 => pb::AuthDisableRequest {}.into(),
        11..23 => {
            let options =
                random.chance(40).then(|| UserAddOptions { no_password: random.chance(30) });
            pb::AuthUserAddRequest { name, password, options, hashed_password }.into()
        }
        23..26 => pb::AuthUserDeleteRequest { name }.into(),
        26..31 => pb::AuthUserChangePasswordRequest { name, password, hashed_password }.into(),
        31..45 => pb::AuthUserGrantRoleRequest { user: name, role }.into(),
        45..52 => pb::AuthUserRevokeRoleRequest { name, role }.into(),
        52..62 => pb::AuthRoleAddRequest { name: role }.into(),
        // Without the role `root`, nobody could administer the servers.
        62..65 if role != "root" => pb::AuthRoleDeleteRequest { role }.into(),
        65..76 => pb::AuthRoleRevokePermissionRequest { role, key, range_end }.into(),
        _ => {
            let perm =
                Permission { perm_type: random.pick(&[0, 0, 1, 1, 2, 2, 2, 7]), key, range_end };
            pb::AuthRoleGrantPermissionRequest {
                name: role,
                perm: random.chance(97).then_some(perm),
            }
            .into()
        }
    }
}

/// Returns a request about users, locks or the cluster.
fn query(random: &mut Generator) -> Request {
    match random.below(14) {
        0 => pb::AuthStatusRequest {}.into(),
        1 | 2 => pb::AuthUserGetRequest { name: random.pick(&USERS).into() }.into(),
        3 => pb::AuthUserListRequest {}.into(),
        4 | 5 => pb::AuthRoleGetRequest { role: random.pick(&ROLES).into() }.into(),
        6 => pb::AuthRoleListRequest {}.into(),
        7 => pb::AlarmRequest::default().into(),
        8 => pb::StatusRequest {}.into(),
        9 => pb::MemberListRequest::default().into(),
        10 => pb::HashKvRequest::default().into(),
        11 => compact(i64::MAX).into(),
        12 => leader(random.span().0).into(),
        _ => unlock(random.pick(&["a", "b"])).into(),
    }
}

/// Both clusters, and the results of the run.
struct Pair {
    theirs: Side,
    ours: Side,
    seed: u64,
    revision: i64,
    summary: Summary,
    passwords: BTreeMap<String, String>,
    /// The names that were last added with `no_password`, and not deleted since.
    passwordless: BTreeSet<String>,
    /// The callers whose JWT precedes the latest change.
    outdated: BTreeSet<String>,
}

impl Pair {
    /// Adds the users with the role `root`, and enables authentication.
    async fn add_administrators(&mut self) {
        for name in [ADMIN, "root"] {
            self.send("", pb::AuthEnableRequest {}.into()).await;
            let user = pb::AuthUserAddRequest {
                name: name.into(),
                password: SECRET.into(),
                ..Default::default()
            };
            self.send("", user.into()).await;
            self.send("", pb::AuthEnableRequest {}.into()).await;
            self.send(
                "",
                pb::AuthUserGrantRoleRequest { user: name.into(), role: "root".into() }.into(),
            )
            .await;
        }
    }

    /// Revokes a permission that a grant should replace, but that etcd would keep.
    async fn prevent_duplicate(&mut self, request: &Request) {
        let Request::RoleGrantPermission(grant) = request else { return };
        let role = grant.name.clone();
        let Permission { key, range_end, .. } = grant.perm.clone().unwrap_or_default();
        if let Answer::RoleGet(known) =
            self.send(ADMIN, pb::AuthRoleGetRequest { role: role.clone() }.into()).await
            && known.perm.iter().any(|other| other.key == key && other.range_end != range_end)
        {
            self.send(ADMIN, pb::AuthRoleRevokePermissionRequest { role, key, range_end }.into())
                .await;
        }
    }

    /// Updates `passwordless` after a successful request.
    fn record_passwordless(&mut self, request: &Request) {
        if let Request::UserAdd(add) = request
            && add.options.is_some_and(|options| options.no_password)
        {
            self.passwordless.insert(add.name.clone());
        } else if let Request::UserDelete(delete) = request {
            self.passwordless.remove(&delete.name);
        }
    }

    /// Sends a request to both clusters, compares the responses, and returns etcd's.
    async fn send(&mut self, caller: &str, request: Request) -> Answer {
        let compared = ["Range", "RangeStream", "Put", "DeleteRange", "Txn", "WatchCreate"];
        let is_skipped = self.outdated.contains(caller) && !compared.contains(&request.kind());
        if let Some(exception) =
            skip_reason(&request).or(is_skipped.then_some(Exception::OutdatedJwt))
        {
            self.summary.excuse(exception);
            return Answer::Watch(Vec::new());
        }
        if let Request::UserChangePassword(change) = &request
            && self.passwordless.contains(&change.name)
        {
            self.summary.excuse(Exception::Passwordless);
            return Answer::Watch(Vec::new());
        }
        let (mut theirs, ours) =
            tokio::join!(self.theirs.send(caller, &request), self.ours.send(caller, &request));
        self.summary.count(request.kind(), &theirs);
        let caller_first =
            || is_caller_first(&request, &theirs, &ours).then(|| [Exception::CallerFirst].into());
        let used = compare(&request, &theirs, &ours).or_else(caller_first).unwrap_or_else(|| {
            let call = self.summary.calls();
            let seed = self.seed;
            panic!("seed {seed}, call {call} by '{caller}': {request:?}\n{theirs:?}\n{ours:?}")
        });
        used.into_iter().for_each(|exception| self.summary.excuse(exception));
        self.revision = self.revision.max(theirs.revision().unwrap_or(0));
        if !matches!(theirs, Answer::Error(..)) {
            self.record_passwordless(&request);
        }
        match (request, &theirs) {
            // Repeated failures would be delayed.
            (Request::Authenticate(request), Answer::Error(_, text))
                if text.contains("no password") =>
            {
                _ = self.passwords.remove(&request.name)
            }
            (_, Answer::Error(..)) => {}
            (
                Request::UserAdd(pb::AuthUserAddRequest { name, password, .. })
                | Request::UserChangePassword(pb::AuthUserChangePasswordRequest {
                    name,
                    password,
                    ..
                }),
                _,
            ) => _ = self.passwords.insert(name, password),
            (Request::UserDelete(request), _) => _ = self.passwords.remove(&request.name),
            (Request::Authenticate(request), _) => _ = self.outdated.remove(&request.name),
            _ => {}
        }
        theirs
    }
}

/// Returns true if quorate rejects the caller of a request that is invalid or has no effect.
fn is_caller_first(request: &Request, theirs: &Answer, ours: &Answer) -> bool {
    let rejects_caller = |answer: &Answer| {
        let errors = ["user name is empty", "auth token", "store is old", "permission denied"];
        matches!(answer, Answer::Error(_, text) if errors.iter().any(|end| text.ends_with(end)))
    };
    let is_void = match (request, theirs) {
        (Request::UserGet(request), _) => request.name.is_empty(),
        (Request::Txn(txn), Answer::Txn(_)) => has_no_keys(txn),
        (_, Answer::Error(Code::InvalidArgument | Code::Unimplemented, _)) => true,
        _ => false,
    };
    is_void && rejects_caller(ours) && !rejects_caller(theirs)
}

fn has_no_keys(txn: &pb::TxnRequest) -> bool {
    txn.compare.is_empty()
        && txn
            .success
            .iter()
            .chain(&txn.failure)
            .all(|op| matches!(&op.request, Some(Op::RequestTxn(inner)) if has_no_keys(inner)))
}

/// A cluster whose members receive requests in turn, and the latest token of each caller.
struct Side {
    _servers: Servers,
    channels: Vec<Channel>,
    tokens: BTreeMap<String, String>,
}

impl Side {
    async fn start(program: &Path, argument: &str, members: usize, tokens: &str) -> Self {
        let servers = Servers::prepared(members, |_| {
            let mut command = Command::new(program);
            command.args([
                argument,
                "--log-level=error",
                "--bcrypt-cost=4",
                "--auth-token-ttl=3600",
            ]);
            command.args(["--auth-token", tokens]);
            command
        })
        .await;
        let mut channels = Vec::new();
        for url in &servers.urls {
            channels.push(channel(url).await.unwrap());
        }
        Self { _servers: servers, channels, tokens: [(FORGER.into(), "forged.1".into())].into() }
    }

    async fn send(&mut self, caller: &str, request: &Request) -> Answer {
        self.channels.rotate_left(1);
        let channel = self.channels[0].clone();
        let token = |name| self.tokens.get(name).map(String::as_str);
        if self.channels.len() > 1 {
            // A linearizable read brings the member up to date.
            Request::from(get("a")).call_with(channel.clone(), token(ADMIN)).await;
        }
        let mut answer = if let Request::Stream(exchange) = request.clone() {
            Answer::new(first_response(channel, token(caller), exchange).await)
        } else {
            request.clone().call_with(channel, token(caller)).await
        };
        match (request, &mut answer) {
            (Request::Authenticate(request), Answer::Authenticate(response)) => {
                self.tokens.insert(request.name.clone(), std::mem::take(&mut response.token));
            }
            // etcd's sort by key is not stable.
            (_, Answer::RoleGet(role)) => {
                for run in role.perm.chunk_by_mut(|left, right| left.key == right.key) {
                    run.sort_by_key(|one| one.range_end.clone());
                }
            }
            // The clusters have different members, so only the permission is compared.
            (_, Answer::Status(response)) => *response = Default::default(),
            (_, Answer::MemberList(response)) => *response = Default::default(),
            _ => {}
        }
        answer
    }
}

/// Opens a new stream for one exchange.
async fn first_response(
    channel: Channel,
    token: Option<&str>,
    exchange: Exchange,
) -> Result<Answer, Status> {
    match exchange {
        Exchange::RangeStream(request) => {
            merge_chunks(channel, with_token(request, token)).await.map(Answer::Range)
        }
        Exchange::LeaseKeepAlive(id) => {
            let (_sender, stream) = requests(pb::LeaseKeepAliveRequest { id });
            let mut responses =
                LeaseClient::new(channel).lease_keep_alive(with_token(stream, token)).await?;
            next(responses.get_mut()).await.map(Answer::LeaseKeepAlive)
        }
        Exchange::WatchCreate(request) => {
            let request_union = Some(RequestUnion::CreateRequest(request));
            let (_sender, stream) = requests(pb::WatchRequest { request_union });
            let mut responses = WatchClient::new(channel).watch(with_token(stream, token)).await?;
            let mut response = next(responses.get_mut()).await?;
            mask(response.header.as_mut());
            Ok(Answer::Watch(vec![response]))
        }
        Exchange::Observe(_) | Exchange::WatchCancel(_) | Exchange::WatchProgress(_) => {
            unreachable!("{exchange:?} is not generated")
        }
    }
}
