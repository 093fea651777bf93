//! The peer port of a member that has not decided how to start.
//!
//! Members that start together ask each other about their logs, so each must answer while it asks.
//!
//! **Invariant.** The member takes no part in Raft meanwhile, so the log that it reports is stable.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use quorate_raft::NodeId;
use quorate_replica::{HistoryId, Survivor};
use tokio::runtime::Builder;
use tokio::sync::{mpsc, oneshot};

use crate::config::NodeConfig;
use crate::driver::local_identity;
use crate::error::StartError;
use crate::platform::Platform;
use crate::transport::{LocalIdentity, PeerEvent, Peers, Transport, event_queue};

/// The pause before a member is asked again.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A peer that belongs to a founded cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Witness {
    pub(super) peer: NodeId,
    pub(super) history: HistoryId,
}

impl Witness {
    /// Returns `None` unless `history` is that of a founded cluster.
    pub(super) fn new(peer: NodeId, history: HistoryId) -> Option<Self> {
        matches!(history, HistoryId::Founded(_)).then_some(Self { peer, history })
    }
}

/// Runs `work`, and meanwhile answers each survey with `own`. If a member with data connects,
/// `on_call` runs. If it returns a result, that result is returned without waiting for `work`.
pub(super) async fn while_answering<T: Send + 'static>(
    config: &NodeConfig,
    own: Survivor,
    work: impl Future<Output = T> + Send + 'static,
    on_call: fn(Witness) -> Option<T>,
) -> Result<T, StartError> {
    let cluster = own.members.cluster(own.founded);
    let local = local_identity(config, cluster, own.member, own.members.history_id());
    let local = LocalIdentity { founded: own.founded, ..local };
    let states = Arc::new(Peers::new(config.names.clone()));
    let (sink, events) = event_queue();

    let run = async move {
        tokio::select! {
            result = work => result,
            result = answer(events, &own, on_call) => result,
        }
    };

    match &config.platform {
        Platform::Real => {
            let listeners = config.peer_listeners();
            let result = in_own_runtime(async move {
                let _transport = Transport::start(local, listeners, states, sink)?;
                Ok(run.await)
            });
            let unusable = |error| StartError::Io { what: "cannot serve the peer URL", error };
            result.await.map_err(unusable)
        }
        #[cfg(feature = "testing")]
        Platform::Memory(host) => {
            let _transport = Transport::in_memory(local, &host.network.switch, states, sink);
            Ok(run.await)
        }
    }
}

/// Runs `work` in a new runtime, whose shutdown closes all accepted connections. Peers would
/// otherwise keep using those connections, and never reach the member that starts afterwards.
async fn in_own_runtime<T: Send + 'static>(
    work: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let (mut sender, receiver) = oneshot::channel();

    let thread = std::thread::Builder::new().name("quorate-survey".into()).spawn(move || {
        let result = Builder::new_current_thread().enable_all().build().and_then(|runtime| {
            // Stop the work if the caller drops its future. A cancelled start must free its ports.
            let result = runtime.block_on(async {
                tokio::select! {
                    result = work => result,
                    () = sender.closed() => Err(io::ErrorKind::Interrupted.into()),
                }
            });
            runtime.shutdown_background();
            result
        });
        sender.send(result).ok();
    })?;

    let mut survey = SurveyThread { receiver, thread: Some(thread) };
    (&mut survey.receiver).await.map_err(io::Error::other)?
}

/// The thread of [`in_own_runtime`], with the channel of its result.
struct SurveyThread<T> {
    receiver: oneshot::Receiver<T>,
    thread: Option<JoinHandle<()>>,
}

impl<T> Drop for SurveyThread<T> {
    /// Ends the thread, which takes only a moment. The next start could otherwise find the port
    /// still in use.
    fn drop(&mut self) {
        self.receiver.close();
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

/// Answers the surveys of other members, until `on_call` returns a result.
async fn answer<T>(
    mut events: mpsc::UnboundedReceiver<PeerEvent>,
    own: &Survivor,
    on_call: fn(Witness) -> Option<T>,
) -> T {
    loop {
        let event = events.recv().await.expect("the transport keeps its sink");
        if let PeerEvent::Survey(waiter) = event {
            waiter.send(own.clone()).ok();
        } else if let PeerEvent::Contacted(peer, history) | PeerEvent::Expected(peer, history, _) =
            event
            && let Some(result) = Witness::new(peer, history).and_then(on_call)
        {
            return result;
        }
    }
}
