//! The same request again: the same messages, whoever died meanwhile.

use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{Message, TakeRequest, TakeResponse, TakeWaitRequest};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Response, Status};

use crate::support::cluster::{Cluster, Member};
use crate::{alone, client, runtime};

fn stamped<T>(request: T, number: &'static str) -> Request<T> {
    let mut request = Request::new(request);
    request.metadata_mut().insert("quorate-request", number.parse().unwrap());
    request
}

async fn queue(member: &Member) -> QueueClient<tonic::transport::Channel> {
    let endpoint = Endpoint::from_shared(member.client_url()).unwrap();
    QueueClient::new(endpoint.connect().await.expect("the member runs"))
}

async fn take(member: &Member, number: &'static str) -> Vec<Message> {
    let request = TakeRequest { topic: "t".into(), max: 1 };
    let taken = queue(member).await.take(stamped(request, number)).await;
    taken.expect("it is answered").into_inner().messages
}

async fn take_wait(
    member: &Member,
    wait_ms: u64,
    number: &'static str,
) -> Result<Vec<Message>, Status> {
    let request = TakeWaitRequest { topic: "t".into(), max: 1, wait_ms };
    let taken = queue(member).await.take_wait(stamped(request, number)).await;
    taken.map(Response::into_inner).map(|TakeResponse { messages }| messages)
}

/// An idempotency key, and nothing else.
const FIRST: &str = "00c0ffee-1";
const SECOND: &str = "00c0ffee-2";
const THIRD: &str = "00c0ffee-3";
/// An hour.
const LONG: u64 = 3_600_000;

#[test]
fn a_take_that_is_asked_again_has_the_same_message_after_all_members_died() {
    let (_alone, runtime) = (alone(), runtime());
    let mut cluster = Cluster::start(3);
    let leader = runtime.block_on(cluster.leader());
    let other = (leader + 1) % 3;
    let (first, second, third) = runtime.block_on(async {
        let client = client(&cluster, leader);
        client.create_topic("t").await.unwrap();
        client.append("t", ["one", "two"]).await.unwrap();
        let first = take(&cluster.members[leader], FIRST).await;
        let second = take_wait(&cluster.members[leader], LONG, SECOND).await.unwrap();
        let third = take(&cluster.members[leader], THIRD).await;
        client.append("t", ["three"]).await.unwrap();
        (first, second, third)
    });
    assert_eq!((&first[0].body[..], &second[0].body[..]), (&b"one"[..], &b"two"[..]));
    assert_eq!(third, [], "there was nothing left");
    let ask = |cluster: &Cluster, place: usize| {
        runtime.block_on(async {
            let member = &cluster.members[place];
            assert_eq!(take(member, FIRST).await, first);
            // It does not wait: what it took is known.
            assert_eq!(take_wait(member, LONG, SECOND).await.unwrap(), second);
            assert_eq!(take(member, THIRD).await, third, "that there was none is an answer, too");
        });
    };
    ask(&cluster, other);
    cluster.members[leader].kill();
    ask(&cluster, other);
    for place in [other, (leader + 2) % 3] {
        cluster.members[place].kill();
    }
    cluster.start_all();
    (0..3).for_each(|place| ask(&cluster, place));
    let left = runtime.block_on(client(&cluster, 0).take("t", 9)).unwrap();
    assert_eq!(crate::bodies(&left), ["three"]);
}

#[test]
fn a_wait_whose_time_was_up_takes_nothing_later() {
    let (_alone, runtime) = (alone(), runtime());
    let cluster = Cluster::start(1);
    let member = &cluster.members[0];
    runtime.block_on(async {
        let client = client(&cluster, 0);
        client.create_topic("t").await.unwrap();
        assert_eq!(take_wait(member, 50, FIRST).await.unwrap(), []);
        client.append("t", ["m"]).await.unwrap();
        // The answer stands, however long the repetition is willing to wait.
        assert_eq!(take_wait(member, LONG, FIRST).await.unwrap(), []);
        // The number is taken, for whatever it was.
        let other = TakeWaitRequest { topic: "t".into(), max: 7, wait_ms: LONG };
        let reused = queue(member).await.take_wait(stamped(other, FIRST)).await.unwrap_err();
        assert_eq!(reused.code(), Code::FailedPrecondition);
        assert!(reused.message().contains("sequence 1 was used by another request"), "{reused}");
        assert_eq!(crate::bodies(&take(member, SECOND).await), ["m"]);
    });
}
