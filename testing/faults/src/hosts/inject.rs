//! The faults. Each method applies its fault, lets it last, removes it, and describes its effect.

use std::fs;
use std::io::Write;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use rustix::process::{Resource, Rlimit, Signal, getrlimit, prlimit};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::host::{Host, PEER_PORT};
use super::network::address;
use super::readiness::probe;
use super::run::Run;
use super::{Kind, MEMBERS};
use crate::cluster::disk::{HANG, SYNCS, Tracer, WRITES};
use crate::cluster::name;

const SLOW_ANSWER: Duration = Duration::from_millis(2500);
const SLOW_SYNC: Duration = Duration::from_millis(600);

/// The size of the largest packet that passes a link with a wrong MTU.
const PACKET_BYTES_MAX: usize = 1300;

/// More than a pipe holds.
const PIPE_BYTES: usize = 128 << 10;

impl Run<'_> {
    pub(super) async fn inject(&mut self, kind: Kind, member: usize) -> Result<String> {
        // These are the nftables expressions for the packets that a fault drops.
        let from = format!("ip saddr {}", address(member));
        let to = format!("ip daddr {}", address(member));
        let request = format!("tcp dport {PEER_PORT}");
        let reply = format!("tcp sport {PEER_PORT}");
        let large = format!("meta length > {PACKET_BYTES_MAX}");

        let effect = match kind {
            Kind::PowerLoss => return self.power_loss(),
            Kind::Replace => return self.replace_disks().await,
            Kind::Kill => self.kill(member).await,
            Kind::Pause => self.pause(member).await,
            Kind::Isolate => self.drop_packets([from, to]).await,
            Kind::CutLink => {
                let other = address((member + 1) % MEMBERS);
                let there = format!("{from} ip daddr {other}");
                let back = format!("ip saddr {other} {to}");
                self.drop_packets([there, back]).await
            }
            Kind::ClosedPort => {
                self.drop_packets([format!("{to} {request}"), format!("{from} {reply}")]).await
            }
            Kind::CannotDial => {
                self.drop_packets([format!("{from} {request}"), format!("{to} {reply}")]).await
            }
            Kind::LargePackets => {
                self.drop_packets([format!("{from} {large}"), format!("{to} {large}")]).await
            }
            Kind::SlowDns => self.restart_with_names(member, SLOW_ANSWER, None).await,
            Kind::StaleDns => self.restart_with_names(member, Duration::ZERO, Some(member)).await,
            Kind::WrongClock => self.wrong_clock(member).await,
            Kind::BlockedLog => self.blocked_log(member).await,
            Kind::NoDescriptors => self.no_descriptors(member).await,
            Kind::SlowDisk => self.delay_calls(member, SYNCS, SLOW_SYNC).await,
            Kind::HungDisk => self.delay_calls(member, WRITES, HANG).await,
            Kind::FullDisk => self.full_disk(member).await,
        };
        Ok(format!("{} {}", name(member), effect.with_context(|| format!("at {}", name(member)))?))
    }

    const fn duration(&self) -> Duration {
        Duration::from_secs(self.site.plan.options.seconds)
    }

    async fn kill(&mut self, member: usize) -> Result<String> {
        self.hosts[member].kill();
        self.pass(self.duration()).await?;
        self.hosts[member].start()?;
        Ok("was killed".to_owned())
    }

    async fn pause(&mut self, member: usize) -> Result<String> {
        self.hosts[member].process()?.signal(Signal::STOP);
        self.pass(self.duration()).await?;
        self.hosts[member].process()?.signal(Signal::CONT);
        Ok("was stopped".to_owned())
    }

    async fn drop_packets(&mut self, matches: [String; 2]) -> Result<String> {
        self.site.network.drop_packets(&matches)?;
        let passed = self.pass(self.duration()).await;
        let dropped = self.site.network.deliver_packets()?;

        passed?;
        ensure!(0 < dropped, "the fault had no effect: no packet was dropped");
        Ok(format!("lost {dropped} packets"))
    }

    /// Restarts a member during a fault of the name server, because only new connections need it.
    async fn restart_with_names(
        &mut self,
        member: usize,
        delay: Duration,
        stale: Option<usize>,
    ) -> Result<String> {
        let names = &self.site.network.names;
        let before = names.questions.get();
        names.delay.set(delay);
        names.stale.set(stale);

        self.hosts[member].restart()?;
        let passed = self.pass(self.duration()).await;
        names.delay.take();
        names.stale.take();

        passed?;
        let questions = names.questions.get() - before;
        ensure!(0 < questions, "the fault had no effect: nobody asked the name server");
        Ok(format!("restarted, and the name server received {questions} questions"))
    }

    async fn wrong_clock(&mut self, member: usize) -> Result<String> {
        // A certificate is valid from an hour before its creation, so both clocks allow TLS.
        self.hosts[member].set_clock(24 * 3600)?;
        self.pass(self.duration() / 2).await?;

        // The header `Date` shows the member's clock. A peer cannot serve for the comparison: hyper
        // never turns that header back, so a peer may still show the day of its own fault.
        let differs = async |_: &mut Self| {
            let shown = weekday(member).await?;
            let tomorrow = weekday_of_tomorrow()?;
            ensure!(shown == tomorrow, "the fault had no effect: the member answered on {shown}");
            Ok(())
        };
        if !self.is_etcd() {
            self.wait_for("the wrong date", differs).await?;
        }

        self.hosts[member].set_clock(-1800)?;
        self.pass(self.duration() / 2).await?;
        self.hosts[member].set_clock(0)?;
        Ok("had a wrong clock".to_owned())
    }

    async fn blocked_log(&mut self, member: usize) -> Result<String> {
        let host = &mut self.hosts[member];
        host.collector.signal(Signal::STOP);
        let mut output = host.output.try_clone()?;
        let filler = spawn_blocking(move || output.write_all(&b"\n".repeat(PIPE_BYTES)));

        // The member now has something to log, and the majority needs it for a while.
        self.hosts[(member + 1) % MEMBERS].restart()?;
        let passed = self.pass(self.duration()).await;
        let was_blocked = !filler.is_finished();
        self.hosts[member].collector.signal(Signal::CONT);
        filler.await??;

        passed?;
        ensure!(was_blocked, "the fault had no effect: the pipe accepted all data");
        Ok("could not write its log".to_owned())
    }

    async fn no_descriptors(&mut self, member: usize) -> Result<String> {
        let pid = self.hosts[member].process()?.pid();
        let none = Rlimit { current: Some(3), ..getrlimit(Resource::Nofile) };
        let usual = prlimit(Some(pid), Resource::Nofile, none)?;
        self.pass(self.duration()).await?;
        let has_accepted = probe(member).await.is_some();

        // etcd may have exited, and its next process has the usual limit.
        if self.hosts[member].process()?.pid() == pid {
            prlimit(Some(pid), Resource::Nofile, usual)?;
            ensure!(!has_accepted, "the fault had no effect: the member accepted a connection");
        }
        Ok("could open no file or socket".to_owned())
    }

    async fn delay_calls(&mut self, member: usize, calls: &str, delay: Duration) -> Result<String> {
        let host = &mut self.hosts[member];
        let action = format!("delay_enter={}", delay.as_micros());
        let output = host.log.with_extension("strace");
        let mut tracer = Tracer::attach(host.process()?.pid(), calls, &action, output)?;
        self.pass(self.duration()).await?;

        let delayed = tracer.begun()?;
        tracer.process.signal(Signal::TERM);
        let has_ended = async |_: &mut Self| tracer.process.has_ended().context("it still runs");
        self.wait_for("strace to exit", has_ended).await?;

        ensure!(0 < delayed, "the fault had no effect: no call was delayed");
        Ok(format!("waited in {delayed} calls"))
    }

    async fn full_disk(&mut self, member: usize) -> Result<String> {
        // The member may free some space, which the next round takes.
        let end = Instant::now() + self.duration();
        while Instant::now() < end {
            self.hosts[member].volume()?.fill()?;
            self.pass(Duration::from_millis(200)).await?;
        }
        self.hosts[member].volume()?.free()?;
        Ok("had no free space".to_owned())
    }

    fn power_loss(&mut self) -> Result<String> {
        // A running member would see the errors of its disk, which no real loss of power shows.
        for host in &mut self.hosts {
            host.process()?.signal(Signal::STOP);
        }
        for host in &mut self.hosts {
            host.volume()?.cut_power()?;
            host.kill();
            host.volume()?.restore_power()?;
        }
        self.hosts.iter_mut().try_for_each(Host::start)?;
        Ok("all members lost their unsynced writes".to_owned())
    }

    /// Replaces disks as a rolling update does, which waits only for `/readyz`.
    async fn replace_disks(&mut self) -> Result<String> {
        let begun = Instant::now();
        let count = self.site.plan.options.replacements;
        for _ in 0..count {
            let member = self.random.usize(..MEMBERS);
            self.hosts[member].kill();
            fs::remove_dir_all(&self.hosts[member].data_dir)?;

            if self.is_etcd() {
                let peer = self.admins[(member + 1) % MEMBERS].clone();
                let register = async |_: &mut Self| peer.register_again(member).await;
                self.wait_for("a change of the membership", register).await?;
                self.hosts[member].cluster_state = "existing";
            }

            self.hosts[member].start()?;
            self.wait_until_ready(member).await?;
        }
        Ok(format!("{count} disks were replaced in {:.1?}", begun.elapsed()))
    }
}

/// Returns the day of the week by the clock of a member, such as `mon`.
async fn weekday(member: usize) -> Result<String> {
    let response = probe(member).await.context("a probe had no response")?.to_lowercase();
    let date = response.lines().find_map(|line| line.strip_prefix("date: "));
    let (weekday, _) = date.and_then(|date| date.split_once(',')).context("a probe had no date")?;
    Ok(weekday.to_owned())
}

/// Returns the day of the week in 24 hours, by the clock of this test.
fn weekday_of_tomorrow() -> Result<&'static str> {
    const FROM_EPOCH: [&str; 7] = ["thu", "fri", "sat", "sun", "mon", "tue", "wed"];

    let today = UNIX_EPOCH.elapsed()?.as_secs() / (24 * 3600);
    Ok(FROM_EPOCH[usize::try_from((today + 1) % 7)?])
}
