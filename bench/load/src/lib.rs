//! The parts that all contestants in Rust share: the allocator, the callers, and the protocol of
//! `cluster.py`. The package `go/load` is the same in Go.

mod callers;
mod histogram;

use std::collections::HashMap;
use std::error::Error;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use tokio::runtime::Runtime;

use self::callers::{Callers, Work};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

pub type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
pub type Key = [u8; 16];

/// One member of a contestant's cluster.
pub trait Member: Clone + Send + Sync + 'static {
    /// Returns once the command is synced on a majority, and applied here.
    fn write(&self, key: Key, value: Vec<u8>) -> impl Future<Output = Result<()>> + Send;

    /// Reads a value linearizably, and returns its length.
    fn read(&self, key: Key) -> impl Future<Output = Result<usize>> + Send;

    /// Returns the number of commands that this member has applied.
    fn applied(&self) -> impl Future<Output = Result<u64>>;

    /// Returns the [`digest`] of this member's map.
    fn digest(&self) -> impl Future<Output = Result<u64>>;

    /// Returns the id of the leader, or 0.
    fn leader(&self) -> impl Future<Output = u64>;

    /// Begins a snapshot.
    fn take_snapshot(&self) -> impl Future<Output = Result<()>>;

    /// Returns the number of snapshots that this process has written.
    fn snapshots(&self) -> u64;
}

/// The command line of a contestant.
pub struct Arguments {
    pub id: u64,
    pub directory: String,
    /// The commands between two snapshots, for a library that counts them instead of their bytes.
    pub snapshot_commands: u64,
    pub addresses: Vec<String>,
}

pub fn arguments() -> Result<Arguments> {
    let mut words = std::env::args().skip(1);
    let mut next = || words.next().ok_or("usage: ID DIRECTORY SNAPSHOT_COMMANDS ADDRESS…");

    let id = next()?.parse()?;
    let directory = next()?;
    let snapshot_commands = next()?.parse()?;
    Ok(Arguments { id, directory, snapshot_commands, addresses: words.collect() })
}

/// Returns a hash of a map that is equal in all processes, whatever the order of its entries.
pub fn digest(map: &HashMap<Key, impl AsRef<[u8]>>) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let hashes = map.iter().map(|(key, value)| hasher.hash_one((key, value.as_ref())));
    hashes.fold(0, u64::wrapping_add)
}

/// Answers the requests on the standard input, and exits at its end.
pub fn serve(runtime: &Runtime, member: &impl Member) -> Result<()> {
    for line in std::io::stdin().lines() {
        println!("{}", answer(runtime, member, &line?)?);
    }
    std::process::exit(0)
}

fn answer(runtime: &Runtime, member: &impl Member, request: &str) -> Result<String> {
    let mut words = request.split(' ');
    let verb = words.next().unwrap_or_default();
    let numbers: Vec<u64> = words.map(str::parse).collect::<std::result::Result<_, _>>()?;

    let number = match (verb, &numbers[..]) {
        ("leader", []) => runtime.block_on(member.leader()),
        ("applied", []) => runtime.block_on(member.applied())?,
        ("digest", []) => runtime.block_on(member.digest())?,
        ("snapshots", []) => member.snapshots(),
        ("snapshot", []) => runtime.block_on(member.take_snapshot()).map(|()| 0)?,
        ("fill", &[keys, bytes]) => callers::fill(runtime, member, keys, bytes as usize)?,
        ("write" | "read" | "pace", &[count, keys, bytes, warm_ms, measure_ms]) => {
            let work = Work {
                is_read: verb == "read",
                callers: if verb == "pace" {
                    Callers::PerSecond(count)
                } else {
                    Callers::Waiting(count)
                },
                keys,
                bytes: bytes as usize,
                warm_up: Duration::from_millis(warm_ms),
                duration: Duration::from_millis(measure_ms),
            };
            return callers::measure(runtime, member, work);
        }
        _ => return Err(format!("unknown request: {request}").into()),
    };
    Ok(number.to_string())
}
