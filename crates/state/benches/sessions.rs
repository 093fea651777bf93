//! Measures the overhead of sessions by applying puts with and without them.
//!
//! Run `cargo bench -p quorate-state --bench sessions`. The benchmark reports the lowest CPU time
//! of several interleaved rounds, so other load has little effect.
//!
//! For instruction-level profiling, pass a case number from 0 (no sessions) to 2 after `--`. Only
//! that case then runs, for two rounds.

#![expect(clippy::print_stdout, reason = "a bench prints what it measured")]

use std::hint::black_box;

use bytes::Bytes;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{ClientId, RequestHeader};
use quorate_replica::{Command, RawStateMachine, ReplyMode};
use quorate_state::{Entry, ServerState};

const KEYS: u64 = 100_000;
/// The number of commands per call, typical of a busy member.
const BATCH: usize = 64;
const ROUNDS: usize = 7;

fn main() {
    let cases: [(&str, HeaderFn); 3] = [
        ("without a session", |_| None),
        ("sessions of 64 clients", |number| Some(header(number, 64))),
        ("sessions of 8192 clients", |number| Some(header(number, 8192))),
    ];
    let only = std::env::args().find_map(|argument| argument.parse::<usize>().ok());
    let is_chosen = |case: usize| only.is_none_or(|only| only == case);
    for reply_mode in [ReplyMode::Reply, ReplyMode::NoReply] {
        let mut states = cases.map(|_| ServerState::default());
        let mut best = [u64::MAX; 3];
        for round in 0..if only.is_some() { 2 } else { ROUNDS } {
            let first = u64::try_from(round).expect("the number fits") * KEYS + 1;
            for (case, (_, header)) in cases.iter().enumerate() {
                if is_chosen(case) {
                    let commands = commands(first, reply_mode, header);
                    best[case] = best[case].min(measure(&mut states[case], &commands));
                }
            }
        }
        println!("update of 256 bytes, {reply_mode:?}");
        for (case, (name, _)) in cases.iter().enumerate().filter(|(case, _)| is_chosen(*case)) {
            println!("  {name}: {} ns", best[case]);
        }
    }
}

/// A function that returns the optional header for a command number.
type HeaderFn = fn(u64) -> Option<RequestHeader>;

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
        let body = Entry { session: header(number), ..Entry::new(put) }.encode();
        Command { index: Index::new(number), term: Term::new(1), incarnation: 1, body, reply_mode }
    };
    (first..first + KEYS).map(command).collect()
}

/// Returns the average CPU time per command, in nanoseconds.
#[inline(never)]
fn measure(machine: &mut ServerState, commands: &[Command]) -> u64 {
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
