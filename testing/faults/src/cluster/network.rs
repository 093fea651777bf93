//! A TCP proxy in front of each peer port, which holds or delays the traffic between members.
//!
//! The proxy does not read the peer protocol, so it works with every version. It identifies a
//! caller by the process that owns the socket.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;
use procfs::process::{FDTarget, Process};
use rustix::process::Pid;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

/// The limits of the data that one direction of a connection holds.
const CHUNK_BYTES_MAX: usize = 64 * 1024;
const CHUNKS_MAX: usize = 64;

/// The state of the links between the members.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Condition {
    #[default]
    Healthy,
    /// All links of a member hold their data. As in TCP, the data arrives after the fault.
    Isolated(usize),
    /// The link between two members holds its data.
    Cut(usize, usize),
    /// All links of a member delay their data.
    Slow(usize, Duration),
}

impl Condition {
    fn holds(self, ends: [usize; 2]) -> bool {
        match self {
            Self::Isolated(member) => ends.contains(&member),
            Self::Cut(one, other) => ends.contains(&one) && ends.contains(&other),
            Self::Healthy | Self::Slow(..) => false,
        }
    }

    fn delay(self, ends: [usize; 2]) -> Option<Duration> {
        match self {
            Self::Slow(member, delay) => ends.contains(&member).then_some(delay),
            Self::Healthy | Self::Isolated(_) | Self::Cut(..) => None,
        }
    }
}

/// The state that all proxies share.
#[derive(Debug)]
pub(crate) struct Network {
    condition: watch::Sender<Condition>,
    /// The latest process of each member.
    pids: RefCell<Vec<Option<Pid>>>,
    /// The bytes that the current condition has held.
    held_bytes: Cell<usize>,
    /// The result of the last search for the members' sockets.
    sockets: Mutex<Sockets>,
}

/// The open TCP connections of the members at one time.
#[derive(Debug, Default)]
struct Sockets {
    /// The time at which the search began.
    searched_at: Option<Instant>,
    /// The member that owns each socket.
    owners: BTreeMap<Ports, usize>,
}

/// The two ports of a connection, as its socket's owner sees them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Ports {
    local: u16,
    remote: u16,
}

impl Network {
    pub(crate) fn new(members: usize) -> Rc<Self> {
        let condition = watch::Sender::default();
        let pids = RefCell::new(vec![None; members]);
        Rc::new(Self { condition, pids, held_bytes: Cell::new(0), sockets: Mutex::default() })
    }

    pub(crate) fn set(&self, condition: Condition) {
        self.held_bytes.set(0);
        self.condition.send_replace(condition);
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes.get()
    }

    pub(super) fn on_started(&self, member: usize, pid: Pid) {
        self.pids.borrow_mut()[member] = Some(pid);
    }

    /// Forwards the connections of `listener` to `member`, which listens on `port`.
    pub(super) async fn serve(self: Rc<Self>, listener: TcpListener, member: usize, port: u16) {
        let mut connections = JoinSet::new();
        loop {
            match listener.accept().await {
                Ok((caller, _)) => {
                    connections.spawn_local(self.clone().connect(caller, member, port));
                }
                Err(_) => sleep(Duration::from_millis(10)).await,
            }
            // A connection that fails is closed, and its caller retries.
            while connections.try_join_next().is_some() {}
        }
    }

    async fn connect(self: Rc<Self>, caller: TcpStream, to: usize, port: u16) -> Result<()> {
        let callee = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).await?;
        caller.set_nodelay(true)?;
        callee.set_nodelay(true)?;
        let Some(from) = self.identify(&caller).await? else { return Ok(()) };

        let caller = caller.into_split();
        let callee = callee.into_split();
        let ends = [from, to];
        tokio::join!(self.copy(caller.0, callee.1, ends), self.copy(callee.0, caller.1, ends));
        Ok(())
    }

    /// Returns the member that has opened a connection, unless it has already closed it.
    ///
    /// A search is slow, so one serves all waiting connections. Otherwise the members would give up
    /// on a busy machine, and each new attempt would add another search.
    async fn identify(&self, caller: &TcpStream) -> Result<Option<usize>> {
        let accepted_at = Instant::now();
        let ports =
            Ports { local: caller.peer_addr()?.port(), remote: caller.local_addr()?.port() };

        let mut sockets = self.sockets.lock().await;
        if sockets.searched_at < Some(accepted_at) {
            let searched_at = Some(Instant::now());
            let pids = self.pids.borrow().clone();
            let owners = spawn_blocking(move || find_owners(&pids)).await??;
            *sockets = Sockets { searched_at, owners };
        }
        Ok(sockets.owners.get(&ports).copied())
    }

    /// Copies one direction of a connection until either side closes it.
    async fn copy(&self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf, ends: [usize; 2]) {
        let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
        let read = async move {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            while let Ok(length @ 1..) = from.read(&mut buffer).await {
                let condition = *self.condition.borrow();
                if condition.holds(ends) {
                    self.held_bytes.update(|held| held + length);
                }
                let due = condition.delay(ends).map(|delay| Instant::now() + delay);
                if sender.send((due, buffer[..length].to_vec())).await.is_err() {
                    break;
                }
            }
        };
        let write = async move {
            let mut condition = self.condition.subscribe();
            while let Some((due, chunk)) = chunks.recv().await {
                if let Some(due) = due {
                    sleep_until(due).await;
                }
                let is_open = condition.wait_for(|now| !now.holds(ends)).await.is_ok();
                if !is_open || to.write_all(&chunk).await.is_err() {
                    break;
                }
            }
        };
        tokio::join!(read, write);
    }
}

/// Returns the connections of these processes, each with the index of its process.
fn find_owners(pids: &[Option<Pid>]) -> Result<BTreeMap<Ports, usize>> {
    let mut by_inode = BTreeMap::new();
    for (member, pid) in pids.iter().enumerate() {
        // A process may end at any time, and then has no files.
        let files = pid.and_then(|pid| Process::new(pid.as_raw_pid()).ok()?.fd().ok());
        for file in files.into_iter().flatten().flatten() {
            if let FDTarget::Socket(inode) = file.target {
                by_inode.insert(inode, member);
            }
        }
    }

    let table = std::fs::read_to_string("/proc/self/net/tcp")?;
    let connections = table.lines().filter_map(parse_connection);
    Ok(connections.filter_map(|(ports, inode)| Some((ports, *by_inode.get(&inode)?))).collect())
}

/// Returns the ports and the inode in a line of `/proc/net/tcp`, if its connection is established.
/// Most lines are of closed ones, and the parser of `procfs` would be too slow for them all.
fn parse_connection(line: &str) -> Option<(Ports, u64)> {
    const ESTABLISHED: &str = "01";
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();

    let mut fields = line.split_ascii_whitespace().skip(1);
    let local = fields.next()?;
    let remote = fields.next()?;
    if fields.next()? != ESTABLISHED {
        return None;
    }

    let inode = fields.nth(5)?.parse().ok()?;
    Some((Ports { local: port(local)?, remote: port(remote)? }, inode))
}

#[cfg(test)]
mod tests {
    use tokio::task::{LocalSet, spawn_local, yield_now};

    use super::*;

    /// Connects this process, as member 0, through a proxy to member 1.
    async fn connect(network: &Rc<Network>) -> (TcpStream, TcpStream) {
        network.on_started(0, rustix::process::getpid());
        let bind = async || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
        let proxy = bind().await;
        let member = bind().await;
        let address = proxy.local_addr().unwrap();
        spawn_local(network.clone().serve(proxy, 1, member.local_addr().unwrap().port()));
        // The kernel's list of sockets can omit one while others change.
        for _ in 0..100 {
            let mut caller = TcpStream::connect(address).await.unwrap();
            let (mut callee, _) = member.accept().await.unwrap();
            if caller.write_u8(0).await.is_ok() && callee.read_u8().await.is_ok() {
                return (caller, callee);
            }
        }
        panic!("the proxy does not identify its caller");
    }

    #[tokio::test]
    async fn a_condition_affects_only_its_links() {
        let test = async {
            let network = Network::new(3);
            let (mut caller, mut callee) = connect(&network).await;
            for condition in [Condition::Isolated(2), Condition::Cut(1, 2)] {
                network.set(condition);
                caller.write_u8(1).await.unwrap();
                assert_eq!((callee.read_u8().await.unwrap(), network.held_bytes()), (1, 0));
            }
            for condition in [Condition::Isolated(0), Condition::Isolated(1), Condition::Cut(1, 0)]
            {
                network.set(condition);
                caller.write_u8(2).await.unwrap();
                callee.write_u8(3).await.unwrap();
                while network.held_bytes() < 2 {
                    yield_now().await;
                }
                yield_now().await;
                assert!(caller.try_read(&mut [0]).is_err() && callee.try_read(&mut [0]).is_err());
                network.set(Condition::Healthy);
                assert_eq!(callee.read_u8().await.unwrap(), 2);
                assert_eq!(caller.read_u8().await.unwrap(), 3);
            }
            let begun = Instant::now();
            let delay = Duration::from_millis(50);
            network.set(Condition::Slow(0, delay));
            caller.write_u8(4).await.unwrap();
            assert_eq!(callee.read_u8().await.unwrap(), 4);
            assert!(delay <= begun.elapsed());
        };
        let test = tokio::time::timeout(Duration::from_secs(60), test);
        LocalSet::new().run_until(test).await.unwrap();
    }
}
