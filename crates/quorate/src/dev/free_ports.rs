//! The ports of `quorate dev --free-ports`.

use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::{fs, io};

use anyhow::{Context, Result};

/// The number of client ports to try for one member. The peer port above each may be in use.
const ATTEMPTS_MAX: usize = 100;

/// The file in the data directory that lists the last client ports, separated by commas.
const FILE: &str = "free-ports";

/// Ports that no other listener can have until this value is dropped.
pub(super) struct FreePorts {
    pairs: Vec<Pair>,
}

/// A client port, and the peer port above it.
struct Pair {
    client_port: u16,
    _listeners: [TcpListener; 2],
}

impl FreePorts {
    /// Reserves the ports of this many members. Each keeps those of the last run if they are free,
    /// so that running clients find it again.
    pub(super) fn reserve(members: u16, data_dir: &Path) -> Result<Self> {
        let saved = fs::read_to_string(data_dir.join(FILE)).unwrap_or_default();
        let mut last_ports = saved.trim().split(',').map(str::parse::<u16>);

        let mut pairs = Vec::new();
        for _ in 0..members {
            let last = last_ports.next().and_then(|port| Pair::at(port.ok()?).ok());
            let pair = last.map_or_else(Pair::anywhere, Ok);
            pairs.push(pair.context("cannot find free ports; name some with --client-ports")?);
        }
        Ok(Self { pairs })
    }

    /// Returns the client port of each member.
    pub(super) fn client_ports(&self) -> Vec<u16> {
        self.pairs.iter().map(|pair| pair.client_port).collect()
    }
}

/// Saves the client ports for the next run.
pub(super) fn save(client_ports: &[u16], data_dir: &Path) -> Result<()> {
    let texts = Vec::from_iter(client_ports.iter().map(u16::to_string));
    let path = data_dir.join(FILE);
    fs::write(&path, texts.join(",")).with_context(|| format!("cannot write {}", path.display()))
}

impl Pair {
    /// Reserves this client port, or one that the system chooses for 0, and the port above it.
    fn at(port: u16) -> io::Result<Self> {
        let client = listen(port)?;
        let client_port = client.local_addr()?.port();

        let peer = listen(client_port.checked_add(1).ok_or(io::ErrorKind::AddrNotAvailable)?)?;
        Ok(Self { client_port, _listeners: [client, peer] })
    }

    fn anywhere() -> io::Result<Self> {
        (1..ATTEMPTS_MAX).find_map(|_| Self::at(0).ok()).map_or_else(|| Self::at(0), Ok)
    }
}

fn listen(port: u16) -> io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}
