//! Tests of sessions against fake members that deduplicate writes and fail on demand.

use std::collections::{BTreeMap, VecDeque};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::{Ready, join_all, ready};
use quorate_client::{Client, Code, Operation, Options, PutOptions, Txn};
use quorate_proto::etcdserverpb::response_op::Response as Answer;
use quorate_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, CompactionRequest, CompactionResponse, DefragmentRequest,
    DefragmentResponse, DeleteRangeRequest, DeleteRangeResponse, DowngradeRequest,
    DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, RangeStreamResponse,
    ResponseHeader, ResponseOp, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
    TxnRequest, TxnResponse,
};
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::codegen::{BoxStream, Service, http};
use tonic::server::NamedService;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::servers::kv_server::{Kv, KvServer};
use crate::servers::maintenance_server::{Maintenance, MaintenanceServer};

/// A member's reaction to its next write. After the script ends, writes succeed.
#[derive(Clone, Debug)]
enum Next {
    /// The member applies the write, but the response is lost.
    Lose,
    /// The member fails without applying the write.
    Fail(Status),
    /// The member neither applies the write nor responds.
    Hang,
}

/// The state that the members of a cluster share.
#[derive(Debug, Default)]
struct Log {
    answers: BTreeMap<(String, u64), i64>,
    /// The header of each attempt, in order: sequence, acknowledged, since.
    seen: Vec<(u64, u64, u64)>,
    /// The number of applied writes, including those without a session.
    applied: i64,
    logins: usize,
    is_password_changed: bool,
    version: &'static str,
    /// True if the latest put had a token.
    has_token: bool,
}

#[derive(Clone, Debug)]
struct Fake {
    log: Arc<Mutex<Log>>,
    script: Arc<Mutex<VecDeque<Next>>>,
}

/// Returns the client id and the numbers in the session header, if the request has one.
fn numbered(request: &Request<PutRequest>) -> Option<(String, [u64; 3])> {
    let value = request.metadata().get("quorate-request")?.to_str().expect("it is ASCII");
    let (client, numbers) = value.split_once('-').expect("it has parts");
    let numbers: Vec<_> = numbers.split('-').map(|part| part.parse().expect("a number")).collect();
    Some((client.to_owned(), numbers.try_into().expect("there are three")))
}

impl Fake {
    fn apply(&self, request: &Request<PutRequest>) -> i64 {
        let mut log = self.log.lock().expect("it works");
        let Some((client, [sequence, ..])) = numbered(request) else {
            log.applied += 1;
            return log.applied;
        };
        let key = (client, sequence);
        if let Some(answer) = log.answers.get(&key) {
            return *answer;
        }
        log.applied += 1;
        let answer = log.applied;
        log.answers.insert(key, answer);
        answer
    }
}

#[tonic::async_trait]
impl Kv for Fake {
    type RangeStreamStream = BoxStream<RangeStreamResponse>;

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn range(&self, _: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        Ok(Response::new(RangeResponse::default()))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        if let Some((_, [sequence, acknowledged, since])) = numbered(&request) {
            self.log.lock().expect("it works").seen.push((sequence, acknowledged, since));
        }
        self.log.lock().expect("it works").has_token = request.metadata().contains_key("token");
        let next = self.script.lock().expect("it works").pop_front();
        match next {
            None => {}
            Some(Next::Lose) => {
                self.apply(&request);
                return Err(Status::unavailable("etcdserver: leader changed"));
            }
            Some(Next::Fail(status)) => return Err(status),
            Some(Next::Hang) => std::future::pending().await,
        }
        let header = ResponseHeader { revision: self.apply(&request), ..Default::default() };
        Ok(Response::new(PutResponse { header: Some(header), prev_kv: None }))
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    /// Returns a reply that is nested too deeply for the client to decode.
    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.log.lock().expect("it works").applied += 1;
        let nested = (0..100).fold(TxnResponse::default(), |inner, _| {
            let response = Some(Answer::ResponseTxn(inner));
            TxnResponse { responses: vec![ResponseOp { response }], ..TxnResponse::default() }
        });
        Ok(Response::new(nested))
    }

    async fn compact(
        &self,
        _: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }
}

#[tonic::async_trait]
impl Maintenance for Fake {
    type SnapshotStream = BoxStream<SnapshotResponse>;

    async fn defragment(
        &self,
        _: Request<DefragmentRequest>,
    ) -> Result<Response<DefragmentResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn downgrade(
        &self,
        _: Request<DowngradeRequest>,
    ) -> Result<Response<DowngradeResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn hash(&self, _: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn hash_kv(&self, _: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn snapshot(
        &self,
        _: Request<SnapshotRequest>,
    ) -> Result<Response<Self::SnapshotStream>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn alarm(&self, _: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn move_leader(
        &self,
        _: Request<MoveLeaderRequest>,
    ) -> Result<Response<MoveLeaderResponse>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn status(&self, _: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        let mut response = Response::new(StatusResponse {
            version: self.log.lock().expect("it works").version.into(),
            ..StatusResponse::default()
        });
        response.metadata_mut().insert("quorate-index", 7.into());
        Ok(response)
    }
}

impl NamedService for Fake {
    const NAME: &'static str = "etcdserverpb.Auth";
}

/// An Auth service that records logins. It reports that users are disabled, which is a success.
impl Service<http::Request<Body>> for Fake {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: http::Request<Body>) -> Self::Future {
        let mut log = self.log.lock().expect("it works");
        log.logins += 1;

        let status = if log.is_password_changed {
            Status::invalid_argument(
                "etcdserver: authentication failed, invalid user ID or password",
            )
        } else {
            Status::failed_precondition("etcdserver: authentication is not enabled")
        };
        ready(Ok(status.into_http()))
    }
}

/// A running member.
struct Member {
    address: String,
    task: JoinHandle<()>,
}

impl Member {
    /// Starts a member with or without session support.
    async fn start(
        log: &Arc<Mutex<Log>>,
        supports_sessions: bool,
        script: impl IntoIterator<Item = Next>,
    ) -> Self {
        let script = Arc::new(Mutex::new(script.into_iter().collect()));
        let fake = Fake { log: log.clone(), script };
        let incoming = TcpIncoming::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("it works");
        let address = incoming.local_addr().expect("it works").to_string();
        let sessions = supports_sessions.then(|| MaintenanceServer::new(fake.clone()));
        let server = Server::builder()
            .add_service(fake.clone())
            .add_service(KvServer::new(fake))
            .add_optional_service(sessions);
        let task = tokio::spawn(async move {
            server.serve_with_incoming(incoming).await.expect("it serves");
        });
        Self { address, task }
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn client(members: &[&Member], timeout: Duration) -> Client {
    let endpoints = members.iter().map(|member| &member.address);
    Client::connect(endpoints, Options::new().request_timeout(timeout)).expect("it works")
}

const TIMEOUT: Duration = Duration::from_secs(30);

async fn put(client: &Client) -> Result<i64, quorate_client::Error> {
    let answer = client.put("k", "v", PutOptions::new()).await?;
    Ok(answer.header.expect("it works").revision)
}

fn session_error(outcome: &'static str) -> Status {
    let mut status = Status::failed_precondition(format!("quorate: session: {outcome}"));
    status.metadata_mut().insert("quorate-session", outcome.parse().expect("it works"));
    status.metadata_mut().insert("quorate-index", 20.into());
    status
}

#[tokio::test]
async fn a_write_whose_answer_got_lost_gets_it_from_another_member() {
    let log = Arc::default();
    let first = Member::start(&log, true, [Next::Lose]).await;
    let second = Member::start(&log, true, [Next::Fail(Status::unavailable("no quorum"))]).await;
    let client = client(&[&first, &second], TIMEOUT);
    assert_eq!(put(&client).await.unwrap(), 1);
    assert_eq!(put(&client).await.unwrap(), 2);
    let log = log.lock().unwrap();
    assert_eq!(log.applied, 2);
    assert_eq!(log.seen, [(1, 0, 7), (1, 0, 7), (1, 0, 7), (2, 1, 7)]);
}

#[tokio::test]
async fn a_write_fails_over_from_a_hanging_member() {
    let log = Arc::default();
    let first = Member::start(&log, true, [Next::Hang]).await;
    let second = Member::start(&log, true, []).await;
    let client = client(&[&first, &second], Duration::from_secs(2));
    assert_eq!(put(&client).await.unwrap(), 1);
    assert_eq!(log.lock().unwrap().applied, 1);
}

#[tokio::test]
async fn a_rejection_does_not_resolve_an_earlier_attempt() {
    let log = Arc::default();
    let busy = || Next::Fail(Status::resource_exhausted("etcdserver: too many requests"));
    let first = Member::start(&log, true, [Next::Lose, busy()]).await;
    let client = client(&[&first], TIMEOUT);
    assert_eq!(put(&client).await.unwrap(), 1);
    let second = Member::start(&log, true, [busy()]).await;
    let error = put(&self::client(&[&second], TIMEOUT)).await.unwrap_err();
    assert!(!error.is_outcome_unknown(), "{error}");
    assert_eq!(log.lock().unwrap().applied, 1);
}

#[tokio::test]
async fn a_member_without_sessions_is_not_sent_a_write_again() {
    let log = Arc::default();
    let script = std::iter::once(Next::Lose).chain(std::iter::repeat_n(Next::Hang, 50));
    let first = Member::start(&log, true, script).await;
    let second = Member::start(&log, false, []).await;
    let client = client(&[&first, &second], Duration::from_millis(500));
    let error = put(&client).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert_eq!(log.lock().unwrap().applied, 1);
    // With sessions disabled, the client sends no header even to a member that supports them.
    let numbered = log.lock().unwrap().seen.len();
    let third = Member::start(&log, true, [Next::Lose]).await;
    let options = Options::new().sessions(false);
    let plain = Client::connect([&third.address], options).unwrap();
    assert!(put(&plain).await.unwrap_err().is_outcome_unknown());
    assert_eq!(log.lock().unwrap().seen.len(), numbered);
}

#[tokio::test]
async fn an_expired_session_is_renewed_unless_an_attempt_is_unresolved() {
    let log = Arc::default();
    let expired = || Next::Fail(session_error("expired"));
    let first = Member::start(&log, true, [expired()]).await;
    let client = client(&[&first], TIMEOUT);
    assert_eq!(put(&client).await.unwrap(), 1);
    assert_eq!(log.lock().unwrap().seen, [(1, 0, 7), (1, 0, 20)]);

    let second = Member::start(&log, true, [Next::Lose, expired()]).await;
    let error = put(&self::client(&[&second], TIMEOUT)).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert_eq!(error.code(), Some(Code::FailedPrecondition));
}

/// Every member would send the same reply, so a retry could only wait until the deadline.
#[tokio::test]
async fn an_undecodable_reply_is_not_retried() {
    let log = Arc::default();
    let first = Member::start(&log, true, []).await;
    let second = Member::start(&log, true, []).await;
    let write = Txn::new().and_then([Operation::put("k", "v", PutOptions::new())]);
    let error = client(&[&first, &second], TIMEOUT).txn(write).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert!(error.message().unwrap().contains("decode"), "{error}");
    assert_eq!(log.lock().unwrap().applied, 1);
}

#[tokio::test]
async fn an_error_from_the_log_is_final() {
    let log = Arc::default();
    let script = [Next::Lose, Next::Fail(session_error("decided"))];
    let first = Member::start(&log, true, script).await;
    let error = put(&client(&[&first], TIMEOUT)).await.unwrap_err();
    assert!(!error.is_outcome_unknown(), "{error}");
    assert_eq!(error.message(), Some("quorate: session: decided"));
}

fn user(member: &Member) -> Client {
    let options = Options::new().request_timeout(TIMEOUT).user("ann", "secret");
    Client::connect([&member.address], options).expect("it works")
}

fn invalid_token() -> Next {
    Next::Fail(Status::unauthenticated("etcdserver: invalid auth token"))
}

#[tokio::test]
async fn a_login_between_two_attempts_does_not_repeat_the_write() {
    let log = Arc::default();
    let member = Member::start(&log, true, [invalid_token(), Next::Lose, invalid_token()]).await;
    assert_eq!(put(&user(&member)).await.unwrap(), 1);
    let log = log.lock().unwrap();
    assert_eq!((log.applied, log.logins), (1, 3));
    assert_eq!(log.seen, [log.seen[0]; 4]);
}

#[tokio::test]
async fn a_denial_does_not_resolve_an_earlier_attempt() {
    for denial in [invalid_token(), Next::Fail(Status::permission_denied("denied"))] {
        let log = Arc::default();
        let member = Member::start(&log, true, [Next::Lose, denial]).await;
        let client = user(&member);
        client.get("k", Default::default()).await.unwrap();
        log.lock().unwrap().is_password_changed = true;
        assert!(put(&client).await.unwrap_err().is_outcome_unknown());
        assert_eq!(log.lock().unwrap().seen.len(), 2);
    }
}

#[tokio::test]
async fn concurrent_requests_share_a_login_and_its_failure() {
    let log = Arc::default();
    let member = Member::start(&log, true, vec![invalid_token(); 8]).await;
    let client = user(&member);
    assert!(join_all((0..8).map(|_| put(&client))).await.iter().all(Result::is_ok));
    assert_eq!(log.lock().unwrap().logins, 2);

    log.lock().unwrap().is_password_changed = true;
    let client = user(&member);
    for result in join_all((0..8).map(|_| put(&client))).await {
        assert!(result.unwrap_err().is_access_denied());
    }
    assert_eq!(log.lock().unwrap().logins, 3);
}

#[tokio::test]
async fn an_old_etcd_receives_no_token_while_users_are_disabled() {
    for (version, has_token) in [("3.4.23", false), ("3.5.1", false), ("3.7.5", true)] {
        let log = Arc::new(Mutex::new(Log { version, ..Log::default() }));
        let member = Member::start(&log, true, []).await;
        put(&user(&member)).await.unwrap();
        assert_eq!(log.lock().unwrap().has_token, has_token, "{version}");
    }
}
