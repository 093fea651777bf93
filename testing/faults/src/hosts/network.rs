//! A network namespace for each member, with this program as their router and name server.
//!
//! The clients run on the router. Only the packets between members are forwarded, so a filter on
//! forwarded packets never affects a client.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use super::MEMBERS;
use super::dns::NameServer;
use crate::cluster::launch::execute;
use crate::cluster::name;

/// The variable that is set after this program has entered its own namespaces.
const IN_NAMESPACES: &str = "QUORATE_FAULTS_IN_NETWORK";

const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(10, 53, 0, 1);

/// Restarts this program in private network and mount namespaces, unless it already has them.
pub(super) fn enter_namespaces() -> Result<()> {
    if is_private() {
        return Ok(());
    }

    // Only the real root can mount a disk image, so root gets no user namespace.
    let namespaces = if rustix::process::geteuid().is_root() { "-mn" } else { "-rmn" };
    let probe = "ip link add name one type veth && nft add table ip probe";
    execute(Command::new("unshare").args([namespaces, "sh", "-c", probe])).context(
        "cannot build a private network; install util-linux, iproute2 and nftables, and allow user \
         namespaces or use a privileged container",
    )?;

    let mut restart = Command::new("unshare");
    restart.arg(namespaces).arg(std::env::current_exe()?).args(std::env::args_os().skip(1));
    Err(restart.env(IN_NAMESPACES, "1").exec()).context("cannot start unshare")
}

/// Returns true if this program has entered its own namespaces.
fn is_private() -> bool {
    std::env::var_os(IN_NAMESPACES).is_some()
}

/// Returns the address of a member.
pub(super) fn address(member: usize) -> Ipv4Addr {
    in_subnet(member, 2)
}

/// Returns an address in the subnet of a member at which no host answers.
pub(super) fn former_address(member: usize) -> Ipv4Addr {
    in_subnet(member, 3)
}

fn in_subnet(member: usize, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 53, u8::try_from(member + 1).expect("a cluster is small"), host)
}

/// Returns the name by which peers dial a member.
pub(super) fn host_name(member: usize) -> String {
    format!("{}.test", name(member))
}

#[derive(Debug)]
pub(super) struct Network {
    pub(super) names: Rc<NameServer>,
    directory: TempDir,
    _tasks: JoinSet<()>,
}

impl Network {
    pub(super) async fn create() -> Result<Self> {
        ensure!(is_private(), "the network of the host must not be changed");
        ip("link set lo up")?;
        ip(&format!("address add {NAME_SERVER}/32 dev lo"))?;
        fs::write("/proc/sys/net/ipv4/ip_forward", "1").context("cannot forward packets")?;

        let names = Rc::new(NameServer::default());
        let mut tasks = JoinSet::new();
        tasks.spawn_local(names.clone().serve(UdpSocket::bind((NAME_SERVER, 53)).await?));

        let network = Self { names, directory: tempfile::tempdir()?, _tasks: tasks };
        network.replace_setting("resolv.conf", &format!("nameserver {NAME_SERVER}\n"))?;
        network.replace_setting("nsswitch.conf", "hosts: files dns\n")?;
        (0..MEMBERS).try_for_each(|member| network.add_host(member))?;
        Ok(network)
    }

    /// Returns the prefix of a command that runs on the host of a member.
    pub(super) fn wrapper(&self, member: usize) -> [String; 2] {
        ["nsenter".to_owned(), format!("--net={}", self.namespace(member).display())]
    }

    /// Silently drops the packets between members that match one of the nftables expressions.
    pub(super) fn drop_packets(&self, matches: &[String]) -> Result<()> {
        let mut rules = vec!["type filter hook forward priority 0".to_owned()];
        rules.extend(matches.iter().map(|packets| format!("{packets} counter drop")));

        let file = self.directory.path().join("rules");
        let rules = rules.join("\n");
        fs::write(&file, format!("table ip faults {{\nchain forward {{\n{rules}\n}}\n}}\n"))?;
        execute(Command::new("nft").arg("-f").arg(file))
    }

    /// Ends [`Self::drop_packets`], and returns the number of dropped packets.
    pub(super) fn deliver_packets(&self) -> Result<u64> {
        let listed = Command::new("nft").args(["list", "table", "ip", "faults"]).output()?;
        execute(Command::new("nft").args(["flush", "ruleset"]))?;

        let listed = String::from_utf8_lossy(&listed.stdout);
        let counters = listed.split("counter packets ").skip(1);
        Ok(counters.filter_map(|rest| rest.split(' ').next()?.parse::<u64>().ok()).sum())
    }

    fn namespace(&self, member: usize) -> PathBuf {
        self.directory.path().join(name(member))
    }

    /// Covers a file of `/etc` in the private mount namespace.
    fn replace_setting(&self, name: &str, text: &str) -> Result<()> {
        let file = self.directory.path().join(name);
        fs::write(&file, text)?;
        execute(Command::new("mount").arg("--bind").arg(file).arg(format!("/etc/{name}")))
    }

    fn add_host(&self, member: usize) -> Result<()> {
        let namespace = self.namespace(member);
        File::create(&namespace)?;
        execute(Command::new("unshare").arg(format!("--net={}", namespace.display())).arg("true"))?;

        let link = name(member);
        let router = in_subnet(member, 1);
        let mut add_link = Command::new("ip");
        add_link.args(["link", "add", "name", &link, "type", "veth", "peer", "name", "eth0"]);
        execute(add_link.arg("netns").arg(namespace))?;
        ip(&format!("address add {router}/24 dev {link}"))?;
        ip(&format!("link set {link} up"))?;
        ip(&format!("route add blackhole {}", former_address(member)))?;

        let [enter, option] = self.wrapper(member);
        for command in [
            "link set lo up".to_owned(),
            format!("address add {}/24 dev eth0", address(member)),
            "link set eth0 up".to_owned(),
            format!("route add default via {router}"),
        ] {
            execute(Command::new(&enter).args([&option, "ip"]).args(command.split(' ')))?;
        }
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // The directory cannot be removed while it has mount points.
        for member in 0..MEMBERS {
            drop(execute(Command::new("umount").arg("--lazy").arg(self.namespace(member))));
        }
    }
}

fn ip(command: &str) -> Result<()> {
    execute(Command::new("ip").args(command.split(' ')))
}
