//! The resources that a server gets from its host.

use std::io;
use std::path::Path;
#[cfg(feature = "testing")]
use std::sync::Arc;

use quorate_backup::data_dir::files;
use quorate_http::connections::ConnectionTables;
use quorate_node::internal::Platform;
#[cfg(feature = "testing")]
use quorate_node::internal::testing::MemoryHost;
use quorate_state::space::HostResources;
#[cfg(feature = "testing")]
use quorate_state::space::Volume;
use rustix::process::{Resource, getrlimit};

use super::ServerError;
use super::probes::ProbeThread;
use crate::limits::memory::Memory;
use crate::limits::pool::ThreadPool;
use crate::limits::volume::{TemporaryFile, directory_bytes, measure_volume};
use crate::limits::workers::POOL_THREADS_MAX;
use crate::member::clock::HostClock;

/// The free space, beside that for a copy of the memory, above which a member's own files hardly
/// change its capacity.
const AMPLE_FREE_BYTES: u64 = 8 << 30;

/// The memory, the file descriptors, the disk and the peer network on which servers run.
///
/// The members of one process use clones of one host, so that they share its limits.
#[derive(Clone, Debug)]
pub struct Host {
    /// The memory limit of each member at its start.
    pub(super) memory: Memory,
    pub(super) connections: ConnectionTables,
    kind: Kind,
}

#[derive(Clone, Debug)]
enum Kind {
    /// A process of the operating system, with this number of members.
    Process { members: u64 },
    #[cfg(feature = "testing")]
    InMemory { host: MemoryHost, measured: Arc<parking_lot::Mutex<Measured>> },
}

/// The figures that the member of an in-memory host measures.
#[cfg(feature = "testing")]
#[derive(Debug)]
struct Measured {
    resources: HostResources,
    resident_bytes: u64,
}

impl Host {
    /// Reads the limits of this process. Its `members` get equal shares of the memory.
    ///
    /// # Errors
    /// Fails if `QUORATE_MEMORY_LIMIT` is invalid.
    pub fn detect(members: usize) -> Result<Self, ServerError> {
        let members = members.max(1) as u64;
        let memory = Memory::detect().map_err(ServerError::MemoryLimit)?;

        let limit = getrlimit(Resource::Nofile).current;
        let descriptors = limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);

        Ok(Self {
            memory: memory.divided_by(members),
            // All members share these tables, so they are sized for the whole process.
            connections: ConnectionTables::new(memory.connections_max(), descriptors),
            kind: Kind::Process { members },
        })
    }

    /// Returns the host of one member whose log and peers are at `host`. The member derives its
    /// limits from `memory`, and from `descriptors`, which stands for `ulimit -n`.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn in_memory(host: MemoryHost, memory: Memory, descriptors: usize) -> Self {
        let resources = HostResources::with_memory(memory.into());
        let measured = Arc::new(Measured { resources, resident_bytes: 0 }.into());
        Self {
            memory,
            connections: ConnectionTables::new(memory.connections_max(), descriptors),
            kind: Kind::InMemory { host, measured },
        }
    }

    /// Changes the memory limit and the volume that the member of an in-memory host measures.
    #[cfg(feature = "testing")]
    pub fn resize(&self, memory: Memory, volume: Volume) {
        if let Kind::InMemory { measured, .. } = &self.kind {
            measured.lock().resources =
                HostResources { memory: memory.into(), volume, own_bytes: 0 };
        }
    }

    /// Changes the resident memory that the member of an in-memory host measures.
    #[cfg(feature = "testing")]
    pub fn set_resident_bytes(&self, bytes: u64) {
        if let Kind::InMemory { measured, .. } = &self.kind {
            measured.lock().resident_bytes = bytes;
        }
    }

    /// Returns one member's share of the memory limit, and of the volume that has `data_dir`. A
    /// resource that cannot be measured keeps its `last` value. This may block.
    pub(crate) fn measure(&self, data_dir: &Path, last: HostResources) -> HostResources {
        match &self.kind {
            Kind::Process { members } => {
                let memory = Memory::detect_change().map(|memory| memory.divided_by(*members));
                let memory = memory.map_or(last.memory, Into::into);

                // At a first start, the directory of the files may not exist yet.
                let directory = files(data_dir);
                let measure = || {
                    let volume = measure_volume(&directory).or_else(|_| measure_volume(data_dir));
                    volume.map_or(last.volume, |volume| volume.divided_by(*members))
                };

                // A large directory is costly to list.
                let mut volume = measure();
                if AMPLE_FREE_BYTES + memory.bytes() < volume.free_bytes {
                    return HostResources { memory, volume, own_bytes: 0 };
                }

                let listed = directory_bytes(&directory);
                let unlisted = TemporaryFile::total_bytes() / members;
                let own_bytes = listed.map_or(last.own_bytes, |listed| listed + unlisted);

                // An own file that was removed during the listing is neither listed nor free yet in
                // the first measurement. It would look like another program's file.
                volume.free_bytes = volume.free_bytes.max(measure().free_bytes);
                HostResources { memory, volume, own_bytes }
            }
            #[cfg(feature = "testing")]
            Kind::InMemory { measured, .. } => measured.lock().resources,
        }
    }

    /// Leaves enough file descriptors for the value files of each member, which has about `files`.
    pub(crate) fn reserve_descriptors(&self, files: u64) {
        let members = match &self.kind {
            Kind::Process { members } => *members,
            #[cfg(feature = "testing")]
            Kind::InMemory { .. } => 1,
        };
        self.connections.reserve_descriptors((members * files).try_into().unwrap_or(usize::MAX));
    }

    /// Returns one member's share of the resident memory in bytes, if it is known.
    pub(crate) fn resident_bytes(&self) -> Option<u64> {
        match &self.kind {
            Kind::Process { members } => Some(quorate_os::anonymous_memory()? / members),
            // The memory of this process belongs to all tests, and must affect none of them.
            #[cfg(feature = "testing")]
            Kind::InMemory { measured, .. } => Some(measured.lock().resident_bytes),
        }
    }

    /// Starts the thread for the metrics URLs, unless all tasks must share one runtime.
    pub(super) fn start_probe_thread(&self) -> io::Result<Option<ProbeThread>> {
        match &self.kind {
            Kind::Process { .. } => ProbeThread::start().map(Some),
            // Another runtime would not follow the paused clock of a test.
            #[cfg(feature = "testing")]
            Kind::InMemory { .. } => Ok(None),
        }
    }

    /// Returns the threads for the large requests and the long reads of one member.
    pub(super) fn request_pool(&self) -> ThreadPool {
        match &self.kind {
            Kind::Process { .. } => ThreadPool::bounded(POOL_THREADS_MAX),
            // The paused clock of a test waits only for the blocking threads of its own runtime.
            #[cfg(feature = "testing")]
            Kind::InMemory { .. } => ThreadPool::shared(),
        }
    }

    /// Returns the clock from which the cluster's time is derived.
    pub(super) const fn clock(&self) -> HostClock {
        match &self.kind {
            Kind::Process { .. } => HostClock::System,
            #[cfg(feature = "testing")]
            Kind::InMemory { .. } => HostClock::Runtime,
        }
    }

    /// Returns the file system and the peer network of this host.
    pub(super) fn platform(&self) -> Platform {
        match &self.kind {
            Kind::Process { .. } => Platform::Real,
            #[cfg(feature = "testing")]
            Kind::InMemory { host, .. } => Platform::Memory(host.clone()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_temporary_file_counts_as_the_members_own_while_it_exists() {
        // A member measures its files only if its share of the volume is small.
        const MEMBERS: usize = 1 << 20;
        let host = Host::detect(MEMBERS).unwrap();
        let directory = tempfile::tempdir().unwrap();
        let last = HostResources::with_memory(host.memory.into());

        let mut file = TemporaryFile::create_in(directory.path()).unwrap();
        file.write_all(&vec![0; 3 * MEMBERS]).unwrap();
        assert_eq!(host.measure(directory.path(), last).own_bytes, 3);

        drop(file);
        assert_eq!(host.measure(directory.path(), last).own_bytes, 0);
    }
}
