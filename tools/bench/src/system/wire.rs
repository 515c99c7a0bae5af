//! `bench wire`: a switched network with a delay and a rate between namespaces. It needs no `netem` in the kernel.
//!
//! Each host has one full-duplex link. A packet waits for its sender's link, and then for its receiver's. No packet is dropped.

use std::collections::{BTreeMap, VecDeque};
use std::io::ErrorKind;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::event::{PollFd, PollFlags, poll};
use tappers::{Interface, Tun};

use super::hosts::Host;

/// The name of the device in each namespace.
pub const DEVICE: &str = "wire0";
/// Large packets stand in for a network card's segmentation offload.
pub const MTU: usize = 65_000;
/// Where an IPv4 header has the receiver's address.
const DESTINATION: std::ops::Range<usize> = 16..20;

/// The network, and who is on it.
#[derive(clap::Args)]
pub struct Arguments {
    /// One way.
    #[arg(long)]
    delay_us: u64,
    #[arg(long)]
    mbit: u64,
    /// Each as NAMESPACE:ADDRESS.
    hosts: Vec<Host>,
}

/// The packets that are under way. Times count from the start.
struct Switch {
    delay: Duration,
    mbit: u64,
    /// Until when each host's link is busy, from it and towards it.
    sending: Vec<Duration>,
    receiving: Vec<Duration>,
    /// By the time at which they have left their senders, and their numbers. Each has its receiver.
    leaving: BTreeMap<(Duration, u64), (usize, Vec<u8>)>,
    count: u64,
    /// For each receiver, with the times at which they are due.
    arriving: Vec<VecDeque<(Duration, Vec<u8>)>>,
}

impl Switch {
    fn new(hosts: usize, delay: Duration, mbit: u64) -> Self {
        let (idle, arriving) = (vec![Duration::ZERO; hosts], vec![VecDeque::new(); hosts]);
        Self { delay, mbit, sending: idle.clone(), receiving: idle, leaving: BTreeMap::new(), count: 0, arriving }
    }

    fn time_of(&self, packet: &[u8]) -> Duration {
        Duration::from_nanos(packet.len() as u64 * 8000 / self.mbit)
    }

    fn send(&mut self, now: Duration, from: usize, to: usize, packet: Vec<u8>) {
        self.sending[from] = self.sending[from].max(now) + self.time_of(&packet);
        self.count += 1;
        self.leaving.insert((self.sending[from], self.count), (to, packet));
    }

    /// A packet takes its place on the receiver's link only when it has left its sender. Otherwise one busy sender would hold up all.
    fn next_due(&mut self, now: Duration) -> Option<(usize, Vec<u8>)> {
        while let Some(first) = self.leaving.first_entry().filter(|first| first.key().0 <= now) {
            let ((left_at, _), (to, packet)) = first.remove_entry();
            self.receiving[to] = (self.receiving[to] + self.time_of(&packet)).max(left_at);
            self.arriving[to].push_back((self.receiving[to] + self.delay, packet));
        }
        let mut queues = self.arriving.iter_mut().enumerate();
        queues.find_map(|(to, queue)| Some((to, queue.pop_front_if(|(due, _)| *due <= now)?.1)))
    }

    fn wakes_at(&self) -> Option<Duration> {
        let leaving = self.leaving.keys().next().map(|(left_at, _)| *left_at + self.delay);
        self.arriving.iter().filter_map(|queue| Some(queue.front()?.0)).chain(leaving).min()
    }
}

/// Creates the devices, prints a line, and carries packets until it is ended.
pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let hosts = &arguments.hosts;
    let devices = hosts.iter().map(|host| host.inside(create_device)).collect::<anyhow::Result<Vec<Tun>>>()?;
    rustix::thread::set_current_timer_slack(Some(NonZeroU64::MIN))?;
    daemon::printing::print("ready\n")?;
    let mut switch = Switch::new(hosts.len(), Duration::from_micros(arguments.delay_us), arguments.mbit.max(1));
    let mut watched = Vec::from_iter(devices.iter().map(|device| PollFd::new(device, PollFlags::IN)));
    let (began, mut buffer) = (Instant::now(), vec![0; MTU]);
    loop {
        while let Some((to, packet)) = switch.next_due(began.elapsed()) {
            devices[to].send(&packet).context("cannot deliver a packet")?;
        }
        let timeout = switch.wakes_at().map(|at| at.saturating_sub(began.elapsed()).try_into()).transpose()?;
        poll(&mut watched, timeout.as_ref())?;
        for from in (0..hosts.len()).filter(|at| !watched[*at].revents().is_empty()) {
            loop {
                let packet = match devices[from].recv(&mut buffer) {
                    Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                    length => &buffer[..length.context("cannot take a packet")?],
                };
                let is_receiver = |host: &Host| packet[0] >> 4 == 4 && packet[DESTINATION] == host.address.octets();
                if let Some(to) = hosts.iter().position(is_receiver) {
                    switch.send(began.elapsed(), from, to, packet.to_vec());
                }
            }
        }
    }
}

/// A TUN device in the namespace of this thread. It goes when it is dropped.
fn create_device() -> anyhow::Result<Tun> {
    let mut device =
        Tun::new_named(Interface::new(DEVICE)?).with_context(|| format!("cannot create the device {DEVICE}"))?;
    device.set_nonblocking(true)?;
    Ok(device)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Sends packets that take 1 ms on a link, all at once. Returns their receivers with the microseconds of arrival.
    fn arrivals(routes: &[(usize, usize)]) -> Vec<(usize, u128)> {
        let mut switch = Switch::new(3, Duration::from_micros(50), 8);
        routes.iter().for_each(|(from, to)| switch.send(Duration::ZERO, *from, *to, vec![0; 1000]));
        let mut all = Vec::new();
        while let Some(now) = switch.wakes_at() {
            all.extend(std::iter::from_fn(|| switch.next_due(now)).map(|(to, _)| (to, now.as_micros())));
        }
        all
    }

    #[test]
    fn each_link_has_the_rate_in_both_directions() {
        assert_eq!(arrivals(&[(0, 1), (1, 0)]), [(0, 1050), (1, 1050)]);
        assert_eq!(arrivals(&[(0, 1), (0, 2)]), [(1, 1050), (2, 2050)]);
        assert_eq!(arrivals(&[(0, 2), (1, 2)]), [(2, 1050), (2, 2050)]);
    }

    #[test]
    fn the_queue_of_one_sender_does_not_hold_up_another() {
        assert_eq!(arrivals(&[(0, 1), (0, 1), (0, 2), (1, 2)]), [(1, 1050), (2, 1050), (1, 2050), (2, 3050)]);
    }
}
