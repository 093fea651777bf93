//! Tests of the retry rules against scripted servers.

use std::collections::VecDeque;
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_client::{
    Choice, Client, Code, DeleteOptions, Error, Operation, Options, PutOptions, RangeOptions, Txn,
};
use quorate_harness::{in_time, ports};
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse,
};
use quorate_proto::mvccpb::KeyValue;
use tokio::net::TcpSocket;
use tokio::task::JoinHandle;
use tonic::codegen::BoxStream;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use crate::servers::kv_server::{Kv, KvServer};

/// A server's reaction to its next request. After the script ends, requests succeed.
#[derive(Clone, Debug)]
enum Next {
    Fail(Status),
    Hang,
}

/// A server that follows a script and records the number of requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scripted {
    state: Arc<Mutex<(VecDeque<Next>, usize)>>,
}

impl Scripted {
    /// Leaves the next `count` requests unanswered.
    pub(crate) fn hang(&self, count: usize) {
        self.state.lock().expect("the lock is not poisoned").0.extend(vec![Next::Hang; count]);
    }

    async fn next(&self) -> Result<(), Status> {
        let next = {
            let mut state = self.state.lock().expect("the lock is not poisoned");
            state.1 += 1;
            state.0.pop_front()
        };
        match next {
            None => Ok(()),
            Some(Next::Fail(status)) => Err(status),
            Some(Next::Hang) => std::future::pending().await,
        }
    }
}

#[tonic::async_trait]
impl Kv for Scripted {
    type RangeStreamStream = BoxStream<RangeStreamResponse>;

    async fn range_stream(
        &self,
        _: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Err(Status::unimplemented("not in this test"))
    }

    async fn range(&self, r: Request<RangeRequest>) -> Result<Response<RangeResponse>, Status> {
        self.next().await?;
        let RangeRequest { key, .. } = r.into_inner();
        let kv = KeyValue { value: key.clone(), key, ..KeyValue::default() };
        Ok(Response::new(RangeResponse { kvs: vec![kv], count: 1, ..RangeResponse::default() }))
    }

    async fn put(&self, _: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.next().await?;
        Ok(Response::new(PutResponse::default()))
    }

    async fn delete_range(
        &self,
        _: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.next().await?;
        Ok(Response::new(DeleteRangeResponse::default()))
    }

    async fn txn(&self, _: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.next().await?;
        Ok(Response::new(TxnResponse::default()))
    }

    async fn compact(
        &self,
        _: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        self.next().await?;
        Ok(Response::new(CompactionResponse::default()))
    }
}

/// A running [`Scripted`].
struct Member {
    address: String,
    scripted: Scripted,
    task: JoinHandle<()>,
}

impl Member {
    async fn start(script: impl IntoIterator<Item = Next>) -> Self {
        let scripted = Scripted::default();
        scripted.state.lock().expect("the lock is not poisoned").0.extend(script);
        let incoming =
            TcpIncoming::bind(SocketAddr::from(([127, 0, 0, 1], 0))).expect("a free port");
        let address = incoming.local_addr().expect("it is bound").to_string();
        let server = Server::builder().add_service(KvServer::new(scripted.clone()));
        let task = tokio::spawn(async move {
            server.serve_with_incoming(incoming).await.expect("it serves");
        });
        Self { address, scripted, task }
    }

    /// Returns the number of requests received.
    fn count(&self) -> usize {
        self.scripted.state.lock().expect("the lock is not poisoned").1
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn client(endpoints: &[&str]) -> Client {
    let options = Options::new().request_timeout(Duration::from_secs(2));
    Client::connect(endpoints, options).expect("good endpoints")
}

fn unavailable() -> Next {
    Next::Fail(Status::unavailable("etcdserver: leader changed"))
}

#[tokio::test]
async fn a_read_fails_over_to_the_next_endpoint_and_stays_there() {
    let first = Member::start([unavailable()]).await;
    let second = Member::start([]).await;
    let client = client(&[&first.address, &second.address]);
    let answer = client.get("k", RangeOptions::new()).await.unwrap();
    assert_eq!(answer.kvs[0].value, "k");
    client.get("k", RangeOptions::new()).await.unwrap();
    assert_eq!((first.count(), second.count()), (1, 2));
}

#[tokio::test]
async fn a_read_is_retried_until_its_deadline() {
    let member = Member::start([unavailable(), unavailable(), unavailable()]).await;
    let client = client(&[&member.address]);
    client.get("k", RangeOptions::new()).await.unwrap();
    assert_eq!(member.count(), 4);
}

#[tokio::test]
async fn a_read_leaves_a_member_that_hangs() {
    let first = Member::start([Next::Hang]).await;
    let second = Member::start([]).await;
    let client = client(&[&first.address, &second.address]);
    client.get("k", RangeOptions::new()).await.unwrap();
    assert_eq!((first.count(), second.count()), (1, 1));
}

#[tokio::test]
async fn a_rejected_read_is_not_retried() {
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    let first = Member::start([Next::Fail(Status::out_of_range(compacted))]).await;
    let second = Member::start([]).await;
    let client = client(&[&first.address, &second.address]);
    let error = client.get("k", RangeOptions::new().revision(1)).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::OutOfRange));
    assert_eq!(error.message(), Some(compacted));
    assert_eq!(error.endpoint().unwrap().to_string(), first.address);
    assert_eq!(error.to_string(), format!("{}: {compacted} (OutOfRange)", first.address));
    assert_eq!((first.count(), second.count()), (1, 0));
}

#[tokio::test]
async fn a_write_that_was_sent_is_never_tried_again() {
    let first = Member::start([unavailable()]).await;
    let second = Member::start([]).await;
    let client = client(&[&first.address, &second.address]);
    let error = client.put("k", "v", PutOptions::new()).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert!(error.to_string().contains("the outcome is unknown"), "{error}");
    assert_eq!((first.count(), second.count()), (1, 0));
}

#[tokio::test]
async fn a_write_without_an_answer_has_an_unknown_outcome() {
    let first = Member::start([Next::Hang]).await;
    let second = Member::start([]).await;
    let endpoints = [&first.address, &second.address];
    let options = Options::new().request_timeout(Duration::from_millis(100));
    let client = Client::connect(endpoints, options).unwrap();
    let error = client.delete("k", DeleteOptions::new()).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
    assert_eq!(error.code(), Some(Code::DeadlineExceeded));
    assert_eq!((first.count(), second.count()), (1, 0));
}

#[tokio::test]
async fn a_write_fails_over_if_it_cannot_connect() {
    let member = Member::start([]).await;
    let client = client(&[&ports::free_address(), &member.address]);
    client.put("k", "v", PutOptions::new()).await.unwrap();
    assert_eq!(member.count(), 1);
}

#[tokio::test]
async fn a_silent_endpoint_leaves_time_for_the_next_one() {
    let member = Member::start([]).await;
    let options = Options::new()
        .request_timeout(Duration::from_secs(2))
        .connect_timeout(Duration::from_hours(1));

    // The listener accepts nothing. Once its queue is full, it does not even complete a connection.
    let call = async |is_queue_full: bool, is_write: bool, has_sessions: bool| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let listener = socket.listen(0).unwrap();
        let silent = listener.local_addr().unwrap().to_string();
        let _queued = is_queue_full.then(|| TcpStream::connect(&silent).unwrap());

        let options = options.clone().sessions(has_sessions);
        let client = Client::connect([&silent, &member.address], options).unwrap();
        if is_write {
            client.put("k", "v", PutOptions::new()).await.unwrap();
        } else {
            client.get("k", RangeOptions::new()).await.unwrap();
        }
    };

    let calls = async |is_queue_full| {
        let read = call(is_queue_full, false, true);
        let write = call(is_queue_full, true, true);
        let write_without_session = call(is_queue_full, true, false);
        tokio::join!(read, write, write_without_session);
    };
    tokio::join!(calls(false), calls(true));
}

#[tokio::test]
async fn a_txn_is_retried_if_it_only_reads() {
    let first = Member::start([unavailable()]).await;
    let second = Member::start([]).await;
    let connected = client(&[&first.address, &second.address]);
    let get = Operation::get("k", RangeOptions::new());
    connected.txn(Txn::new().and_then([get.clone()])).await.unwrap();
    assert_eq!((first.count(), second.count()), (1, 1));

    let first = Member::start([unavailable()]).await;
    let connected = client(&[&first.address, &second.address]);
    let put = Operation::put("k", "v", PutOptions::new());
    let error = connected.txn(Txn::new().and_then([get, put])).await.unwrap_err();
    assert!(error.is_outcome_unknown(), "{error}");
}

#[tokio::test]
async fn unreachable_endpoints_are_all_reported_immediately() {
    let one = ports::free_address();
    let two = ports::free_address();

    // A client that waited for this deadline would hang.
    let options = Options::new().request_timeout(Duration::from_hours(1));
    let client = Client::connect([&one, &two], options).unwrap();
    for error in [
        in_time(client.put("k", "v", PutOptions::new())).await.unwrap_err(),
        in_time(client.get("k", RangeOptions::new())).await.unwrap_err(),
    ] {
        let Error::NotConnected { attempts } = &error else { panic!("{error}") };
        let endpoints: Vec<_> = attempts.iter().map(|a| a.endpoint.to_string()).collect();
        assert_eq!(endpoints, [one.clone(), two.clone()]);
        assert!(error.to_string().contains("Connection refused"), "{error}");
    }
}

#[tokio::test]
async fn a_read_fails_over_from_a_stopped_member() {
    let first = Member::start([]).await;
    let second = Member::start([]).await;
    let client = client(&[&first.address, &second.address]);
    client.put("k", "v", PutOptions::new()).await.unwrap();
    first.task.abort();
    // The aborted server closes its listener now and its connections later. The read must succeed
    // whether or not the old connection is still open.
    let answer = client.get("k", RangeOptions::new()).await.unwrap();
    assert_eq!(answer.count, 1);
}

#[tokio::test]
async fn round_robin_spreads() {
    let first = Member::start([]).await;
    let second = Member::start([]).await;
    let options = Options::new().choice(Choice::RoundRobin);
    let client = Client::connect([&first.address, &second.address], options).unwrap();
    for _ in 0..4 {
        client.get("k", RangeOptions::new()).await.unwrap();
    }
    assert_eq!((first.count(), second.count()), (2, 2));
}

#[tokio::test]
async fn a_large_response_is_accepted() {
    let member = Member::start([]).await;
    let client = client(&[&member.address]);
    // The scripted server returns the key as both key and value. The 6 MiB response exceeds tonic's
    // default limit of 4 MiB.
    let key = vec![b'k'; 3 << 20];
    let answer = client.get(key, RangeOptions::new()).await.unwrap();
    assert_eq!(answer.kvs[0].value.len(), 3 << 20);
}
