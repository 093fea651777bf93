//! A session sends each request to etcd and to quorate, and collects the differences.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Write};
use std::path::Path;
use std::time::Duration;

use futures_util::future::{OptionFuture, join_all};
use quorate_proto::etcdserverpb::{CompactionRequest, HashKvRequest, WatchCreateRequest};
use tonic::Code;

use super::build::{get, put};
use super::calls::{Answer, Exchange, Request};
use super::comparison::{Exception, compare, has_changed_twice, skip_reason};
use super::summary::Summary;
use super::target::{ETCD, Target};
use crate::servers::Servers;

/// The number of differences after which a random run stops.
const DIFFERENCES_MAX: usize = 5;
/// The number of compactions whose hashes etcd caches.
const CACHED_HASHES: usize = 10;
/// The timeout of a call or scenario.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// The number of characters that a report shows of a request or response.
const SHOWN_MAX: usize = 2000;

/// The servers and the results so far.
pub(crate) struct Session {
    pub(crate) etcd: Servers,
    pub(crate) single: Servers,
    cluster: Option<Servers>,
    /// The targets, beginning with etcd.
    targets: Vec<Target>,
    /// The latest revision in a response.
    revision: i64,
    /// The revisions of all compactions.
    compactions: Vec<i64>,
    /// The revisions at which etcd cannot compact safely.
    changed_twice: BTreeSet<i64>,
    /// The watchers of the targets' watch streams, by id.
    watchers: BTreeMap<i64, Start>,
    /// The revision through which the events of all watchers have been compared.
    settled: i64,
    summary: Summary,
    differences: Vec<String>,
}

/// The start revision of a watcher.
#[derive(Clone, Copy, PartialEq)]
enum Start {
    At(i64),
    Compacted,
}

impl Session {
    /// Starts etcd, one quorate member and, if `has_cluster` is set, a cluster of three.
    pub(crate) async fn start(etcd: &Path, has_cluster: bool) -> Self {
        let cluster = OptionFuture::from(has_cluster.then(|| Servers::quorate(3)));
        let (etcd, single, cluster) =
            tokio::join!(Servers::etcd(etcd), Servers::quorate(1), cluster);
        let mut targets = vec![
            Target::connect(ETCD, &etcd.urls).await,
            Target::connect("quorate, one member", &single.urls).await,
        ];
        if let Some(cluster) = &cluster {
            targets.push(Target::connect("quorate, three members", &cluster.urls).await);
        }
        Self {
            etcd,
            single,
            cluster,
            targets,
            revision: 1,
            compactions: Vec::new(),
            changed_twice: BTreeSet::new(),
            watchers: BTreeMap::new(),
            settled: 0,
            summary: Summary::default(),
            differences: Vec::new(),
        }
    }

    pub(crate) fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns the last compacted revision, or -1.
    pub(crate) fn compacted(&self) -> i64 {
        self.compactions.last().copied().unwrap_or(-1)
    }

    pub(crate) fn watch_ids(&self) -> Vec<i64> {
        self.watchers.keys().copied().collect()
    }

    /// Returns true if `calls` calls were compared, or if enough differences were found to stop.
    pub(crate) fn is_over(&self, calls: u64) -> bool {
        self.summary.calls() >= calls || self.differences.len() >= DIFFERENCES_MAX
    }

    /// Sends a request to all servers and compares the responses. Returns etcd's response.
    pub(crate) async fn send(&mut self, request: impl Into<Request>) -> Answer {
        let request = request.into();
        let is_unsafe =
            matches!(&request, Request::Compact(at) if self.changed_twice.contains(&at.revision));
        if let Some(exception) =
            skip_reason(&request).or(is_unsafe.then_some(Exception::ChangedTwice))
        {
            self.summary.excuse(exception);
            return Answer::Error(Code::Unknown, "skipped".to_owned());
        }
        let send = async |target: &mut Target| target.send(request.clone()).await;
        let mut answers = self.on_all(&request, send).await;
        self.summary.count(request.kind(), &answers[0]);
        let used = answers[1..].iter().try_fold(BTreeSet::new(), |used, ours| {
            Some(&used | &compare(&request, &answers[0], ours)?)
        });
        match used {
            Some(used) => used.into_iter().for_each(|exception| self.summary.excuse(exception)),
            None => self.differ(&request, &answers),
        }
        let mut theirs = answers.swap_remove(0);
        self.revision = theirs.revision().unwrap_or(self.revision);
        if let (Request::Compact(request), Answer::Compact(_)) = (&request, &theirs) {
            self.compactions.push(request.revision);
        } else if let (Request::Txn(request), Answer::Txn(answer)) = (&request, &theirs)
            && has_changed_twice(request, answer)
        {
            self.changed_twice.insert(self.revision);
        }
        theirs
    }

    /// Sends a request and asserts that etcd returns this error. The assertion confirms that the
    /// test case triggers the intended rule.
    pub(crate) async fn rejected(&mut self, request: impl Into<Request>, code: Code, text: &str) {
        let request = request.into();
        let answer = self.send(request.clone()).await;
        let expected = Answer::Error(code, format!("etcdserver: {text}"));
        assert_eq!(answer, expected, "{}", self.wrong_about(&request));
    }

    /// Sends a request and asserts that it succeeds.
    pub(crate) async fn accepted(&mut self, request: impl Into<Request>) -> Answer {
        let request = request.into();
        let answer = self.send(request.clone()).await;
        let is_error = matches!(answer, Answer::Error(..));
        assert!(!is_error, "{}: {answer:?}", self.wrong_about(&request));
        answer
    }

    /// Compares `HashKV` at a revision.
    pub(crate) async fn hash(&mut self, revision: i64) {
        if self.compactions.iter().rev().take(CACHED_HASHES).any(|cached| *cached == revision) {
            return self.summary.excuse(Exception::CachedHash);
        }
        // Without live keys, etcd's hash depends on the progress of its compaction. A repeated
        // compaction fails, but waits for the first one.
        self.send(CompactionRequest { revision: self.compacted(), physical: true }).await;
        self.send(HashKvRequest { revision }).await;
    }

    /// Runs a script with concurrent calls on each target. The returned answers must be equal.
    pub(crate) async fn scenario(&mut self, script: impl AsyncFn(&mut Target) -> Vec<Answer>) {
        let name = std::any::type_name_of_val(&script);
        let lists = self.on_all(&name, script).await;
        for (position, theirs) in lists[0].iter().enumerate() {
            self.summary.count("in scenarios", theirs);
            let answers: Vec<_> = lists.iter().map(|list| list[position].clone()).collect();
            if answers.iter().any(|answer| answer != theirs) {
                self.differ(&(name, position), &answers);
            }
        }
        self.accepted(get("\0")).await;
    }

    /// Creates a watcher, whose events [`Self::settle`] compares.
    pub(crate) async fn watch(&mut self, request: WatchCreateRequest) {
        let WatchCreateRequest { watch_id, start_revision, .. } = request;
        // Only etcd reserves the id of a compacted watcher. Settling frees it before any reuse.
        if watch_id != 0 && self.watchers.get(&watch_id) == Some(&Start::Compacted) {
            self.settle().await;
        }
        if let Answer::Watch(responses) = self.send(Exchange::WatchCreate(request)).await
            && !responses[0].canceled
        {
            let is_compacted = (1..self.compacted()).contains(&start_revision);
            let start = if is_compacted { Start::Compacted } else { Start::At(start_revision) };
            self.watchers.insert(responses[0].watch_id, start);
            self.settled = 0;
            if watch_id != 0 && is_compacted {
                self.settle().await;
            }
        }
    }

    /// Cancels a watcher, after all of its events have arrived.
    pub(crate) async fn cancel(&mut self, id: i64) {
        if self.watchers.contains_key(&id) {
            self.settle().await;
        }
        self.watchers.remove(&id);
        self.send(Exchange::WatchCancel(id)).await;
    }

    /// Waits for the events of all watchers and compares them. This must precede a compaction,
    /// whose effect on a replaying watcher would depend on timing.
    pub(crate) async fn settle(&mut self) {
        if self.watchers.is_empty() || self.settled == self.revision {
            return;
        }
        // A new revision distinguishes this progress response from late ones.
        self.accepted(put("d", "settled")).await;
        for (id, start) in std::mem::take(&mut self.watchers) {
            match start {
                // A watcher with a future start revision suppresses progress responses.
                Start::At(revision) if revision > self.revision => {
                    self.send(Exchange::WatchCancel(id)).await;
                }
                Start::At(_) => self.watchers.extend([(id, start)]),
                Start::Compacted => {}
            }
        }
        self.send(Exchange::WatchProgress(self.revision)).await;
        self.settled = self.revision;
    }

    /// Compares the remaining events, and replaces the watch streams with new ones.
    pub(crate) async fn reopen(&mut self) {
        self.settle().await;
        self.watchers.clear();
        self.on_all(&"a new watch stream", Target::reopen).await;
    }

    /// Panics with `hint` if any response differed.
    pub(crate) async fn finish(mut self, hint: &str) -> Summary {
        self.settle().await;
        self.check();
        assert!(self.differences.is_empty(), "{}\n\n{hint}", self.differences.join("\n\n"));
        self.summary
    }

    async fn on_all<T>(
        &mut self,
        what: &impl Debug,
        run: impl AsyncFn(&mut Target) -> T,
    ) -> Vec<T> {
        let runs =
            self.targets.iter_mut().map(|target| tokio::time::timeout(WAIT_MAX, run(target)));
        let results = join_all(runs).await;
        if let Some(late) = results.iter().position(Result::is_err) {
            self.check();
            let name = self.targets[late].name;
            let differences = self.differences.join("\n\n");
            panic!("{differences}\n\n{name} does not respond to {}", short(what, 0));
        }
        results.into_iter().flatten().collect()
    }

    fn wrong_about(&self, request: &Request) -> String {
        let differences = self.differences.join("\n\n");
        format!("{differences}\n\nthe script, or this etcd, is wrong about {}", short(request, 0))
    }

    fn differ(&mut self, request: &impl Debug, answers: &[Answer]) {
        self.check();
        let mut text = format!(
            "call {} at revision {}, compacted {}:\n  {}",
            self.summary.calls(),
            self.revision,
            self.compacted(),
            short(request, 0),
        );
        // Long answers are shown from shortly before their first difference.
        let ours = answers.iter().find(|answer| **answer != answers[0]).unwrap();
        let [theirs, ours] = [&answers[0], ours].map(|answer| format!("{answer:?}"));
        let equal = theirs.chars().zip(ours.chars()).take_while(|(a, b)| a == b).count();
        for (target, answer) in self.targets.iter().zip(answers) {
            let shown = short(answer, equal.saturating_sub(SHOWN_MAX / 4));
            write!(text, "\n  {}: {shown}", target.name).unwrap();
        }
        self.differences.push(text);
    }

    fn check(&mut self) {
        for servers in [&mut self.etcd, &mut self.single].into_iter().chain(&mut self.cluster) {
            servers.check();
        }
    }
}

/// Returns at most [`SHOWN_MAX`] characters of the debug output, beginning at `start`.
fn short(value: &impl Debug, start: usize) -> String {
    let text = format!("{value:?}");
    let shown: String = text.chars().skip(start).take(SHOWN_MAX).collect();
    if shown == text { shown } else { format!("{shown} (part of {} bytes)", text.len()) }
}
