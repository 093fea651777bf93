//! Measures the overhead of sessions by applying commands to the store with and without them.
//!
//! Run `cargo bench -p quorate-replica --bench sessions`. The benchmark reports the lowest CPU time
//! of several interleaved rounds, so other load has little effect.
//!
//! For instruction-level profiling, pass a case number from 0 (no sessions) to 3 after `--`. Only
//! that case then runs, for two rounds.

#![expect(clippy::print_stdout, reason = "a bench prints what it measured")]

use std::hint::black_box;
use std::io::{self, Read};

use bytes::Bytes;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{ClientId, RequestHeader, SavedReply, Sessions};
use quorate_replica::{Command, ReplyMode, StateMachine, WriteSnapshot};
use quorate_store::Store;

const KEYS: u64 = 100_000;
/// The number of commands per call, typical of a busy member.
const BATCH: usize = 64;
const ROUNDS: usize = 7;

fn main() {
    let cases: [(&str, HeaderFn); 3] = [
        ("without a session", |_| None),
        ("of 64 clients", |number| Some(header(number, 64))),
        ("of 8192 clients", |number| Some(header(number, 8192))),
    ];
    let only = std::env::args().find_map(|argument| argument.parse::<usize>().ok());
    let is_chosen = |case: usize| only.is_none_or(|only| only == case);
    for reply_mode in [ReplyMode::Reply, ReplyMode::NoReply] {
        let mut bare = Machine(Store::new());
        let mut best_bare = u64::MAX;
        let mut wrapped = cases.map(|_| Sessions::new(Machine(Store::new())));
        let mut best = [u64::MAX; 3];
        for round in 0..if only.is_some() { 2 } else { ROUNDS } {
            let first = u64::try_from(round).expect("the number fits") * KEYS + 1;
            if is_chosen(0) {
                let commands = commands(first, reply_mode, |_| None);
                best_bare = best_bare.min(measure(&mut bare, &commands));
            }
            for (case, (_, header)) in cases.iter().enumerate() {
                if is_chosen(case + 1) {
                    let commands = commands(first, reply_mode, header);
                    best[case] = best[case].min(measure(&mut wrapped[case], &commands));
                }
            }
        }
        println!("update of 256 bytes, {reply_mode:?}");
        if is_chosen(0) {
            println!("  bare store: {best_bare} ns");
        }
        for (case, (name, _)) in cases.iter().enumerate().filter(|(case, _)| is_chosen(case + 1)) {
            println!("  with sessions, {name}: {} ns", best[case]);
        }
    }
}

/// A function that returns the optional header for a command number.
type HeaderFn = fn(u64) -> Option<RequestHeader>;

/// The store, wrapped as a state machine as in the server.
#[derive(Debug)]
struct Machine(Store);

#[derive(Clone, Debug)]
struct Reply(quorate_store::Reply);

impl SavedReply for Reply {
    fn saved_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn save(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        quorate_store::Reply::decode(bytes).map(Self)
    }
}

impl StateMachine for Machine {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        for command in commands {
            let reply_mode = match command.reply_mode {
                ReplyMode::Reply => quorate_store::ReplyMode::Reply,
                ReplyMode::NoReply => quorate_store::ReplyMode::NoReply,
            };
            replies.extend(self.0.apply(&command.body, reply_mode).map(Reply));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let store = self.0.snapshot();
        Box::new(move |out| store.write_to(out))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from).map_err(io::Error::from)
    }
}

/// Returns the header for a client that sends one request at a time.
fn header(number: u64, clients: u64) -> RequestHeader {
    // Spread the IDs as if they were random.
    let client = u128::from((number % clients + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)) << 64;
    let sequence = number / clients + 1;
    let since = Some(Index::new(1));
    RequestHeader { client: ClientId::new(client), sequence, acknowledged: sequence - 1, since }
}

fn commands(
    first: u64,
    reply_mode: ReplyMode,
    header: impl Fn(u64) -> Option<RequestHeader>,
) -> Vec<Command> {
    let value = Bytes::from_static(&[b'v'; 256]);
    let command = |number: u64| {
        let key = format!("/keys/{:010}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15) % KEYS);
        let put = PutRequest { key: key.into(), value: value.clone(), ..Default::default() };
        let body = quorate_store::Command::Put(put).encode();
        let body = header(number).map_or(body.clone(), |header| header.encode(&body));
        Command { index: Index::new(number), term: Term::new(1), body, reply_mode }
    };
    (first..first + KEYS).map(command).collect()
}

/// Returns the average CPU time per command, in nanoseconds.
#[inline(never)]
fn measure<M: StateMachine>(machine: &mut M, commands: &[Command]) -> u64 {
    let mut replies = Vec::with_capacity(BATCH);
    let start = processor_nanos();
    for batch in commands.chunks(BATCH) {
        machine.apply(batch, &mut replies);
        black_box(&replies);
        replies.clear();
    }
    (processor_nanos() - start) / KEYS
}

/// Returns the CPU time of this thread.
fn processor_nanos() -> u64 {
    let schedstat =
        std::fs::read_to_string("/proc/thread-self/schedstat").expect("procfs is mounted");
    let nanos = schedstat.split(' ').next().expect("its first number is the time");
    nanos.parse().expect("the field is numeric")
}
