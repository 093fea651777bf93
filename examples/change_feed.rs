//! A replicated set of scores, whose changes each member reports as they happen.
//!
//! `change_feed ID ADDRESS…` runs member ID of the cluster at these addresses. It keeps its log in
//! `change-feed-ID`. Enter `NAME POINTS` at any member, and every member prints the new score.

#![expect(clippy::print_stdout, reason = "it is an interactive program")]

use std::collections::BTreeMap;

use quorate_node::{Client, Error, NodeBuilder, Position, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

/// The number of events that a subscriber may lag behind.
const FEED_CAPACITY: usize = 1024;

#[derive(Clone, Serialize, Deserialize)]
struct Scores {
    by_name: BTreeMap<String, i64>,
    /// The feed belongs to this member, so no snapshot contains it.
    #[serde(skip, default = "new_feed")]
    feed: broadcast::Sender<Event>,
}

#[derive(Clone)]
enum Event {
    /// A command has changed a score. Its index is the same at every member.
    Changed { index: u64, name: String, score: i64 },
    /// A snapshot has replaced the state, so some changes have no event.
    Gap,
}

fn new_feed() -> broadcast::Sender<Event> {
    broadcast::Sender::new(FEED_CAPACITY)
}

impl StateMachine for Scores {
    type Command = (String, i64);
    type Reply = ();

    fn apply_at(&mut self, position: Position, (name, points): (String, i64)) {
        let score = self.by_name.entry(name.clone()).or_default();
        *score = score.saturating_add(points);

        // The send never blocks, and fails only if nobody has subscribed.
        self.feed.send(Event::Changed { index: position.index, name, score: *score }).ok();
    }

    /// Keeps the subscribers. The restored state has a new feed, to which nobody listens.
    fn on_restore(&mut self, previous: Self) {
        self.feed = previous.feed;
        self.feed.send(Event::Gap).ok();
    }
}

/// Prints all scores and then each change. After a gap, begins again with all scores.
async fn follow(client: Client<Scores>) -> Result<(), Error> {
    loop {
        // No command runs during a query, so the feed begins exactly after this state.
        let subscribe = |scores: &Scores| (scores.by_name.clone(), scores.feed.subscribe());
        let (by_name, mut feed) = client.read(subscribe).await?;
        println!("all: {by_name:?}");

        // A subscriber that has lagged too far receives an error, which is a gap too.
        while let Ok(Event::Changed { index, name, score }) = feed.recv().await {
            println!("{name:?} has {score}, since index {index}");
        }
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let id = arguments.next().ok_or("usage: change_feed ID ADDRESS…")?.parse()?;
    let member = NodeBuilder::new(id, format!("change-feed-{id}")).cluster("change-feed");
    let scores = Scores { by_name: BTreeMap::new(), feed: new_feed() };
    let client = member.members((1..).zip(arguments)).start(scores).await?.client();
    tokio::spawn(follow(client.clone()));

    for line in std::io::stdin().lines() {
        let line = line?;
        match line.split_once(' ').map(|(name, points)| (name, points.parse())) {
            Some((name, Ok(points))) => client.propose((name.to_owned(), points)).await?,
            Some((_, Err(_))) | None => println!("enter a name and a number, such as: ann 3"),
        }
    }
    Ok(())
}
