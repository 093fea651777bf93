//! A member whose state has diverged stops, fails its pending requests, and cannot restart. The
//! other members continue.

use std::io::{self, Read};
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use quorate_node::internal::{Command, OpenError, RawNode, RawStateMachine, ReplyMode, StartRaw};
use quorate_node::{Error, Halted, NodeBuilder, StartError, WriteSnapshot};
use tokio::time::timeout;

use crate::open_error;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The total size of all commands. A faulty instance adds one extra byte per command.
#[derive(Debug)]
struct Bytecount {
    count: u64,
    is_faulty: bool,
}

impl RawStateMachine for Bytecount {
    type Reply = u64;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<u64>) {
        for command in commands {
            self.count += command.body.len() as u64 + u64::from(self.is_faulty);
            if command.reply_mode == ReplyMode::Reply {
                replies.push(self.count);
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let count = self.count;
        Box::new(move |out| out.write_all(&count.to_be_bytes()))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        from.read_exact(&mut count)?;
        self.count = u64::from_be_bytes(count);
        Ok(())
    }

    fn digest(&self) -> u64 {
        self.count + 1
    }
}

/// Starts a member. Member 3 has the faulty state machine.
async fn start(
    dir: &Path,
    id: u64,
    addresses: &[String],
    listener: TcpListener,
) -> Result<RawNode<Bytecount>, StartError> {
    let member = NodeBuilder::new(id, dir.join(id.to_string())).members((1..).zip(addresses));
    member.listener(listener).start_raw(Bytecount { count: 0, is_faulty: id == 3 }).await
}

/// Proposes a large command. About two such commands trigger a consistency check.
async fn propose(node: &RawNode<Bytecount>) -> Result<u64, Error> {
    timeout(TIMEOUT, node.propose(vec![7; 600 << 10])).await.expect("in time")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_member_stops_with_a_reason() {
    let dir = tempfile::tempdir().unwrap();
    let listeners: Vec<_> = (0..3).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
    let addresses: Vec<_> =
        listeners.iter().map(|listener| listener.local_addr().unwrap().to_string()).collect();
    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        nodes.push(start(dir.path(), id, &addresses, listener).await.unwrap());
    }

    // Member 3 is faulty. `nodes` keeps the healthy members 1 and 2.
    let faulty = nodes.remove(2);
    assert_eq!(faulty.halted(), None);

    // A client of the faulty member proposes commands until a consistency check stops that member.
    let client = faulty.clone();
    let waiting = tokio::spawn(async move {
        loop {
            if let Err(error) = propose(&client).await {
                return error;
            }
        }
    });
    let Halted::Failed(reason) = timeout(TIMEOUT, faulty.stopped()).await.expect("in time") else {
        panic!("expected a failure");
    };

    assert!(reason.contains("differs from that of a majority"), "{reason}");
    assert!(reason.contains("with an empty data directory"), "{reason}");
    assert_eq!(faulty.halted(), Some(Halted::Failed(reason)));

    // Pending and new requests fail.
    let result = timeout(TIMEOUT, waiting).await.expect("the pending proposal ends");
    assert_eq!(result.expect("it ends"), Error::Stopped);
    let stale = timeout(TIMEOUT, faulty.stale_read(|machine| machine.count)).await;
    assert_eq!(stale.expect("in time"), Err(Error::Stopped), "stale reads fail too");
    drop(faulty);

    // The other members continue.
    for node in &nodes {
        propose(node).await.expect("the other members continue");
        assert_eq!(node.halted(), None);
    }

    // The faulty member refuses to start again.
    let again = start(dir.path(), 3, &addresses, TcpListener::bind("127.0.0.1:0").unwrap()).await;
    let rejected = again.expect_err("it is still wrong");
    assert!(matches!(open_error(&rejected), OpenError::Diverged { .. }), "{rejected}");
}
