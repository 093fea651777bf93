//! The map, and its snapshot in one file.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

use bench_load::Key;
use bytes::Bytes;
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, Snapshot, StoredMembership};
use serde::{Deserialize, Serialize};

use crate::{C, Put};

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct State {
    /// It comes first, so that it can be decoded alone.
    meta: SnapshotMetaOf<C>,
    pub values: HashMap<Key, Bytes>,
    pub commands: u64,
}

#[derive(Clone)]
pub struct Machine {
    state: Arc<RwLock<State>>,
    directory: Arc<Mutex<PathBuf>>,
    snapshots: Arc<AtomicU64>,
}

impl Machine {
    pub fn open(directory: &str) -> io::Result<Self> {
        let directory = Arc::new(Mutex::new(directory.into()));
        let machine = Self { state: Arc::default(), directory, snapshots: Arc::default() };
        if let Some(saved) = machine.load()? {
            *machine.state.write().unwrap() = decode(&saved.snapshot)?;
        }
        Ok(machine)
    }

    pub fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap()
    }

    pub fn snapshots(&self) -> u64 {
        self.snapshots.load(Relaxed)
    }

    fn load(&self) -> io::Result<Option<SnapshotOf<C, Bytes>>> {
        match fs::read(self.directory.lock().unwrap().join("snapshot")) {
            Ok(bytes) => Ok(Some(Snapshot { meta: decode(&bytes)?, snapshot: bytes.into() })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn save(&self, bytes: &[u8]) -> io::Result<()> {
        let directory = self.directory.lock().unwrap();
        let mut file = File::create(directory.join("snapshot.new"))?;
        file.write_all(bytes)?;
        file.sync_all()?;
        fs::rename(directory.join("snapshot.new"), directory.join("snapshot"))?;
        File::open(&*directory)?.sync_all()
    }
}

fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> io::Result<T> {
    postcard::from_bytes(bytes).map_err(io::Error::other)
}

impl RaftStateMachine<C> for Machine {
    type SnapshotData = Bytes;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<C>>, StoredMembershipOf<C>)> {
        let meta = self.read().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<C>>> + Unpin + Send,
    {
        let entries: Vec<_> = entries.try_collect().await?;
        let mut state = self.state.write().unwrap();
        for (entry, responder) in entries {
            state.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Normal(Put(key, value)) => {
                    state.values.insert(key, value);
                    state.commands += 1;
                }
                EntryPayload::Membership(members) => {
                    state.meta.last_membership = StoredMembership::new(Some(entry.log_id), members);
                }
                EntryPayload::Blank => {}
            }
            if let Some(responder) = responder {
                responder.send(state.commands);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMetaOf<C>, bytes: Bytes) -> io::Result<()> {
        tokio::task::block_in_place(|| {
            self.save(&bytes)?;
            *self.state.write().unwrap() = decode(&bytes)?;
            Ok(())
        })
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<C, Bytes>>> {
        tokio::task::block_in_place(|| self.load())
    }
}

impl RaftSnapshotBuilder<C> for Machine {
    type SnapshotData = Bytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<C, Bytes>> {
        tokio::task::block_in_place(|| {
            let state = self.read().clone();
            let bytes = postcard::to_stdvec(&state).map_err(io::Error::other)?;
            self.save(&bytes)?;
            self.snapshots.fetch_add(1, Relaxed);
            Ok(Snapshot { meta: state.meta, snapshot: bytes.into() })
        })
    }
}
