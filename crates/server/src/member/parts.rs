//! The parts of the local member. Each one owns the state for one concern.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_http::budget::Budgets;
use quorate_http::delivery::Deliveries;
use quorate_node::internal::{Availability, Names};
use quorate_proto::entry::Publish;
use quorate_state::Attributes;
use quorate_store::Reader;
use tokio::sync::{OnceCell, SetOnce, watch};
use tokio::time::Instant;

use super::admission::Admission;
use super::hashes::RecentHashes;
use super::space::SharedSpace;
use super::waiters::Waiters;
use crate::events::EventLog;
use crate::figures::Figures;
use crate::limits::memory::Memory;
use crate::limits::pool::ThreadPool;
use crate::limits::scans::Scans;
use crate::limits::workers::{Readers, Workers};
use crate::metrics::ServerMetrics;
use crate::metrics::calls::Calls;
use crate::metrics::probes::Probes;
use crate::metrics::syncs::RecentSyncs;
use crate::requests::load::LoadMeter;
use crate::requests::slow::SlowLog;

/// The ids and the name of this member.
#[derive(Debug)]
pub(crate) struct MemberIdentity {
    /// The cluster's id.
    pub(crate) cluster: u64,
    pub(crate) id: u64,
    pub(crate) name: String,
}

/// The URLs that the dashboard of `quorate dev` needs. All have the host `127.0.0.1`.
#[derive(Clone, Debug)]
pub struct DevUrls {
    /// The client URL of this member.
    pub member: String,
    /// The URL that leads to any running member.
    pub dashboard: String,
    /// The secret URL that stops, starts and isolates the members.
    pub controls: String,
    /// The command that starts all members, for an operator who cannot use the controls.
    pub start_command: String,
}

/// The views of the replicated state, and the signals of its changes.
#[derive(Debug)]
pub(crate) struct LocalData {
    pub(crate) reader: Reader,
    pub(crate) topics: quorate_queue::Reader,
    /// The requests that are blocked on empty topics.
    pub(crate) waiters: Arc<Waiters>,
    /// The attributes that the members have published.
    pub(crate) attributes: Attributes,
    /// The attributes that this member wants to have published.
    pub(crate) own_attributes: watch::Sender<Publish>,
    /// The names of all members.
    pub(crate) names: Names,
    pub(crate) space: Arc<SharedSpace>,
    /// True from the discard of the state until a peer's snapshot is loaded.
    pub(crate) is_loading: watch::Sender<bool>,
    /// True while compacted versions are being freed.
    pub(crate) is_freeing: watch::Receiver<bool>,
    pub(crate) hashes: RecentHashes,
}

impl LocalData {
    /// Waits until [`Self::is_loading`] has this value.
    pub(crate) fn until_loading(&self, is_loading: bool) -> impl Future<Output = ()> + use<> {
        let mut receiver = self.is_loading.subscribe();
        async move {
            receiver.wait_for(|current| *current == is_loading).await.ok();
        }
    }
}

/// The memory and the threads that the calls share.
#[derive(Debug)]
pub(crate) struct Resources {
    pub(crate) admission: Admission,
    pub(crate) budgets: Budgets,
    /// The calls that use `budgets.responses`.
    pub(crate) deliveries: Arc<Deliveries>,
    pub(crate) decoders: Workers,
    /// The threads for large writes from their admission on. Behind its owner's other requests, a
    /// write would keep its share from the other owners.
    pub(crate) proposers: Workers,
    pub(crate) readers: Readers,
    /// The threads that read the values of a response or a write from files.
    pub(crate) loaders: Workers,
    pub(crate) scans: Scans,
    /// The maximum number of pairs in a response.
    pub(crate) pairs_max: usize,
}

impl Resources {
    /// Divides the member's memory. Large requests and long reads run on `pool`.
    pub(crate) fn new(memory: Memory, pool: ThreadPool) -> Self {
        let budgets = memory.budgets();
        Self {
            admission: Admission::new(memory),
            deliveries: Deliveries::new(budgets.responses.clone()),
            budgets,
            decoders: Workers::decoders(pool.clone()),
            proposers: Workers::decoders(pool.clone()),
            readers: Readers::new(pool),
            loaders: Workers::loaders(),
            scans: Scans::default(),
            pairs_max: memory.pairs_max(),
        }
    }
}

/// The measurements of the member, for its operators.
#[derive(Debug)]
pub(crate) struct Telemetry {
    pub(crate) metrics: Arc<ServerMetrics>,
    /// The gRPC metrics.
    pub(crate) calls: Calls,
    pub(crate) probes: Probes,
    pub(crate) slow_log: Arc<SlowLog>,
    pub(crate) load: LoadMeter,
    pub(crate) started_at: Instant,
    /// A random number, which tells apart two processes that run on copies of one directory.
    pub(crate) run_id: u64,
    pub(crate) events: Arc<EventLog>,
    /// The signal that `events` has the end of this run.
    pub(crate) has_recorded_stop: OnceCell<()>,
    pub(crate) figures: Figures,
    pub(crate) recent_syncs: RecentSyncs,
    /// The ids of the voters, for `figures`. They are up to a second old.
    pub(crate) voters: Mutex<Vec<u64>>,
}

impl Telemetry {
    /// Creates the measurements around `metrics`, which the state machine also updates. `directory`
    /// has the member's files.
    pub(crate) fn new(
        metrics: Arc<ServerMetrics>,
        calls: Calls,
        slow_request_threshold: Duration,
        directory: &Path,
    ) -> Self {
        Self {
            metrics,
            calls,
            probes: Probes::default(),
            slow_log: SlowLog::new(slow_request_threshold),
            load: LoadMeter::new(),
            started_at: Instant::now(),
            run_id: u64::from_le_bytes(quorate_node::internal::random_bytes()),
            events: Arc::new(EventLog::load(directory)),
            has_recorded_stop: OnceCell::new(),
            figures: Figures::default(),
            recent_syncs: RecentSyncs::default(),
            voters: Mutex::default(),
        }
    }
}

/// The signals of the member's progress from its start to its shutdown.
#[derive(Debug, Default)]
pub(crate) struct Lifecycle {
    /// The signal that a request would get the right time and revision. It precedes `caught_up`.
    pub(crate) has_time_and_revision: SetOnce<()>,
    /// The signal that the member has applied all entries committed before its latest start.
    pub(crate) caught_up: SetOnce<()>,
    /// The ability to serve clients, which all probes, tools and listeners use.
    pub(crate) availability: watch::Sender<Availability>,
    /// The signal of which each delayed removal of this member holds a receiver.
    pub(crate) own_removals: watch::Sender<()>,
    /// True once a shutdown has begun. Each listener and connection holds a receiver.
    pub(crate) is_stopping: watch::Sender<bool>,
}

impl Lifecycle {
    /// Returns the reason why load balancers must send no further clients, if a removal is near.
    pub(crate) fn removal_notice(&self) -> Option<String> {
        let is_near = self.own_removals.receiver_count() > 0;
        is_near.then(|| "the member is about to be removed".to_owned())
    }

    /// Returns true once [`Self::caught_up`] is set.
    pub(crate) fn has_caught_up(&self) -> bool {
        self.caught_up.initialized()
    }
}
