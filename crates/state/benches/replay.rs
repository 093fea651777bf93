//! Measures the CPU time of a watcher that replays the whole history, and encodes its events.
//!
//! Run `cargo bench -p quorate-state --bench replay`. Eight times the events should need at most
//! twelve times as long.

#![expect(clippy::print_stdout, reason = "a bench prints what it measured")]

use std::hint::black_box;
use std::task::Waker;

use quorate_proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use quorate_store::{Notification, ReplyMode, Store, WatchStep};

/// The number of events in one measurement, which must last for many ticks of the scheduler.
const EVENTS: u32 = 8_000_000;

fn main() {
    let [small, large] = [100_000, 800_000].map(|keys| {
        let mut store = Store::new();
        for number in 0..u64::from(keys) {
            let key = format!("k{:07}", number * 7_919 % u64::from(keys)).into();
            let put = PutRequest { key, value: vec![7; 32].into(), ..PutRequest::default() };
            store.put(&put, ReplyMode::NoReply).expect("a put without a lease succeeds");
        }
        let start = processor_millis();
        let replays = EVENTS / keys;
        (0..replays).for_each(|_| assert_eq!(replay(&store), keys));
        let millis = (processor_millis() - start) / f64::from(replays);
        println!("{keys} events: {millis:.1} ms");
        millis
    });
    println!("ratio: {:.1}", large / small);
}

/// Returns the number of events.
fn replay(store: &Store) -> u32 {
    let key = "k".into();
    let range_end = "l".into();
    let request = WatchCreateRequest { key, range_end, start_revision: 1, ..Default::default() };
    let mut stream = store.reader().watch();
    let mut count = 0;
    let mut out = Vec::new();
    stream.create(&request).expect("the request is valid");
    loop {
        match stream.step(Waker::noop()) {
            WatchStep::Send(Notification::Events { events, .. }) => {
                for event in events {
                    event.encode(&mut out);
                    count += 1;
                }
                black_box(&mut out).clear();
            }
            WatchStep::Send(_) | WatchStep::Again => {}
            WatchStep::Idle => return count,
        }
    }
}

/// Returns the CPU time of this thread.
fn processor_millis() -> f64 {
    let schedstat =
        std::fs::read_to_string("/proc/thread-self/schedstat").expect("procfs is mounted");
    let nanos = schedstat.split(' ').next().expect("its first number is the time");
    nanos.parse::<f64>().expect("the field is numeric") / 1e6
}
