//! A replicated counter. `counter ID ADDRESS…` runs member ID of the cluster at these addresses,
//! with its log in `counter-ID`. Enter a number to add it, or any other line to read the value.
#![expect(clippy::print_stdout, reason = "it is an interactive program")]

use quorate_node::{NodeBuilder, StateMachine};

#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
struct Counter(i64);

impl StateMachine for Counter {
    type Command = i64;
    type Reply = i64;

    fn apply(&mut self, amount: i64) -> i64 {
        self.0 = self.0.wrapping_add(amount);
        self.0
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut arguments = std::env::args().skip(1);
    let id = arguments.next().ok_or("usage: counter ID ADDRESS…")?.parse()?;
    let member = NodeBuilder::new(id, format!("counter-{id}")).members((1..).zip(arguments));
    let client = member.start(Counter::default()).await?.client();
    for line in std::io::stdin().lines() {
        match line?.parse() {
            Ok(amount) => println!("{}", client.propose(amount).await?),
            Err(_) => println!("{}", client.read(|counter| counter.0).await?),
        }
    }
    Ok(())
}

#[tokio::test]
async fn the_counter_survives_a_partition_and_a_restart() {
    let cluster = quorate_node::testing::Cluster::start(3, Counter::default).await;
    let (client, leader) = (cluster.client(), cluster.leader().await);
    cluster.partition([leader]);
    assert_eq!(client.propose(5).await, Ok(5));
    cluster.heal();
    cluster.restart(leader).await;
    assert_eq!(cluster.node(leader).read(|counter| counter.0).await, Ok(5));
}

#[test]
fn the_counter_survives_the_simulator() {
    let amount = |random: &mut quorate_sim::Random| random.below(100).cast_signed();
    quorate_sim::simulate(Counter::default, amount, |counter| counter.0);
}
