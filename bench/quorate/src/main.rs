//! quorate-node as its guide shows it: `Client`, plain serde types, and no hint or setting.

use std::collections::HashMap;

use bench_load::{Key, Result};
use quorate_node::{Client, NodeBuilder, Sample, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Map {
    values: HashMap<Key, Vec<u8>>,
    commands: u64,
}

impl StateMachine for Map {
    type Command = (Key, Vec<u8>);
    type Reply = u64;

    fn apply(&mut self, (key, value): Self::Command) -> u64 {
        self.values.insert(key, value);
        self.commands += 1;
        self.commands
    }
}

#[derive(Clone)]
struct Member(Client<Map>);

impl bench_load::Member for Member {
    async fn write(&self, key: Key, value: Vec<u8>) -> Result<()> {
        self.0.propose((key, value)).await?;
        Ok(())
    }

    async fn read(&self, key: Key) -> Result<usize> {
        Ok(self.0.read(move |map| map.values.get(&key).map_or(0, Vec::len)).await?)
    }

    async fn applied(&self) -> Result<u64> {
        Ok(self.0.node().stale_read(|map| map.commands).await?)
    }

    async fn digest(&self) -> Result<u64> {
        Ok(self.0.node().stale_read(|map| bench_load::digest(&map.values)).await?)
    }

    async fn leader(&self) -> u64 {
        self.0.node().status().leader.unwrap_or(0)
    }

    async fn take_snapshot(&self) -> Result<()> {
        self.0.node().take_snapshot();
        Ok(())
    }

    fn snapshots(&self) -> u64 {
        let node = self.0.node();
        let name = "etcd_debugging_snap_save_total_duration_seconds";
        match node.metrics().iter().find(|row| row.name == name).map(|row| row.sample) {
            Some(Sample::Histogram(durations)) => durations.buckets().1,
            _ => unreachable!("a member has a histogram of its snapshots"),
        }
    }
}

fn main() -> Result<()> {
    let arguments = bench_load::arguments()?;
    let runtime = tokio::runtime::Runtime::new()?;

    let builder = NodeBuilder::new(arguments.id, arguments.directory);
    let builder = builder.members((1..).zip(arguments.addresses));
    let node = runtime.block_on(builder.start(Map::default()))?;
    bench_load::serve(&runtime, &Member(node.client()))
}
