//! While leaders fail, each message is delivered exactly once and in its producer's order.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::message::Message;
use quorate_client::{Client, TopicOptions};
use quorate_harness::in_time;
use quorate_servers::Cluster;
use tokio::sync::watch;

use super::bodies;

/// The number of clients. Each is a producer and a consumer.
const CLIENTS: usize = 6;
const MESSAGES_PER_PRODUCER: usize = 60;
const MESSAGES: usize = CLIENTS * MESSAGES_PER_PRODUCER;

#[tokio::test(start_paused = true)]
async fn leaders_fail_and_each_message_is_taken_once_and_in_order() {
    let mut cluster = Cluster::start(3).await;
    let clients = Vec::from_iter((0..CLIENTS).map(|number| cluster.client(number % 3)));
    clients[0].create_topic("t", TopicOptions::new()).await.unwrap();

    let (count, progress) = watch::channel(0);
    let producers = join_all((0..CLIENTS).map(|number| produce(&clients[number], number)));
    let consumers = join_all(clients.iter().map(|client| consume(client, &count)));
    let faults = restart_leaders(&mut cluster, progress);
    let (_, taken, ()) = in_time(async { tokio::join!(producers, consumers, faults) }).await;

    let mut taken = taken.concat();
    taken.sort_by_key(|message| message.id);
    assert!(taken.iter().map(|message| message.id).eq((1..).take(MESSAGES)), "{taken:?}");
    for producer in 0..CLIENTS {
        let mut own = bodies(&taken);
        own.retain(|body| body.starts_with(&format!("{producer}:")));
        assert_eq!(own, messages_of(producer));
    }
    assert_eq!(clients[0].topic_length("t").await.unwrap(), 0);
}

fn messages_of(producer: usize) -> Vec<String> {
    (0..MESSAGES_PER_PRODUCER).map(|number| format!("{producer}:{number}")).collect()
}

async fn produce(client: &Client, producer: usize) {
    let mut last_id = 0;
    for batch in messages_of(producer).chunks(1 + producer % 2) {
        let id = client.append("t", batch.to_vec()).await.unwrap();
        assert!(last_id < id, "the id {id} is the reply to another request");
        last_id = id;
    }
}

/// Takes messages until the `count` of all consumers is complete.
async fn consume(client: &Client, count: &watch::Sender<usize>) -> Vec<Message> {
    let mut taken = Vec::new();
    while *count.borrow() < MESSAGES {
        let messages = client.pop("t", 3, Some(Duration::from_millis(500))).await.unwrap();
        count.send_modify(|count| *count += messages.len());
        taken.extend(messages);
    }

    assert!(taken.is_sorted_by_key(|message| message.id), "{taken:?}");
    taken
}

async fn restart_leaders(cluster: &mut Cluster, mut progress: watch::Receiver<usize>) {
    for goal in [MESSAGES / 8, MESSAGES / 2] {
        progress.wait_for(|count| goal <= *count).await.unwrap();
        let leader = cluster.leader().await;
        assert!(*progress.borrow() < MESSAGES, "the load has ended before the fault");

        cluster.members[leader].stop().await;
        cluster.members[leader].start().await;
    }
}
