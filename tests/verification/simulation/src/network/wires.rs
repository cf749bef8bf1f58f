//! The segments between machines, in order, each with the time at which it arrives.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque},
    ops::Range,
    task::Waker,
    time::Duration,
};

use super::{Port, stream::Stream};

/// How long it takes until a lost segment or an unanswered connection request is sent again. After
/// a cut link is restored, segments wait at most this long.
pub(super) const RETRANSMISSION: Duration = Duration::from_millis(200);
/// The time over which buffered segments are delivered to a resumed process, in microseconds.
const READING_US: Range<u64> = 1_000..40_000;

/// The largest segment that passes a narrow link, bytes.
const NARROW_BYTES: usize = 1_300;

/// The impairment of one direction of a link.
#[derive(Clone, Debug)]
pub struct Impairment {
    /// The latency of a segment.
    pub latency_us: Range<u64>,
    /// The percentage of segments that are lost and sent again. Later segments of the same
    /// connection wait for them.
    pub lost: u8,
    /// Whether the impairment affects only a random half of the link's connections.
    pub spares_a_path: bool,
}

/// What a firewall does to the existing connections from one machine to another. A firewall always
/// drops new connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenConnections {
    /// They keep working, as with a stateful firewall.
    Spared,
    /// Their segments are dropped.
    Dropped,
    /// They are closed.
    Reset,
}

/// One direction of a connection.
#[derive(Default)]
pub(super) struct Pipe {
    pub(super) from: u64,
    pub(super) to: u64,
    /// Whether this pipe suffers impairments that affect only half of a link's connections
    /// (`Impairment::spares_a_path`). Chosen at random when the pipe is created.
    pub(super) is_second: bool,
    /// The segments in flight, in order, with their arrival times; `None` is the end of the stream.
    pub(super) in_flight: VecDeque<(u64, Option<Vec<u8>>)>,
    pub(super) last_due: u64,
    /// The bytes that have arrived and were not read yet.
    pub(super) arrived: VecDeque<Vec<u8>>,
    pub(super) ended: bool,
    pub(super) reader: Option<Waker>,
    pub(super) reader_is_gone: bool,
    /// Its writer lost power: the reader does not notice that the connection is over.
    pub(super) is_silent: bool,
    /// Whether delivery is blocked by a cut link, a lost large segment or a paused reader.
    pub(super) waits: bool,
    /// Whether its reader opened the connection and sends requests on it.
    pub(super) is_of_asker: bool,
    /// After a large segment was lost: how many of the segments on their way still arrive.
    pub(super) still_passes: Option<usize>,
}

impl Pipe {
    /// The machine that opened the connection, and the one that accepted it.
    pub(super) const fn ends(&self) -> (u64, u64) {
        if self.is_of_asker {
            (self.to, self.from)
        } else {
            (self.from, self.to)
        }
    }
}

#[derive(Default)]
pub(super) struct Listener {
    pub(super) incoming: VecDeque<Stream>,
    pub(super) acceptor: Option<Waker>,
}

pub(super) struct Wires {
    pub(super) now_us: u64,
    pub(super) random: fastrand::Rng,
    pub(super) pipes: BTreeMap<u64, Pipe>,
    pub(super) next_pipe: u64,
    /// Pending deliveries, earliest first: (due time in microseconds, sequence number, pipe id).
    pub(super) due: BinaryHeap<Reverse<(u64, u64, u64)>>,
    pub(super) sent: u64,
    pub(super) listeners: BTreeMap<(u64, Port), Listener>,
    pub(super) cut: BTreeSet<(u64, u64)>,
    pub(super) impaired: BTreeMap<(u64, u64), Impairment>,
    /// Links on which large packets are lost, as with a smaller MTU and no ICMP.
    pub(super) narrow: BTreeSet<(u64, u64)>,
    /// The pairs of machines of which the first cannot connect to the second.
    pub(super) firewalls: BTreeMap<(u64, u64), OpenConnections>,
    /// The bandwidth of each connection on a slow link, in kilobits a second.
    pub(super) bandwidths: BTreeMap<(u64, u64), u64>,
    pub(super) latency_us: Range<u64>,
    pub(super) unplugged: BTreeSet<u64>,
    /// Machines whose process is paused, so that incoming segments are held back.
    pub(super) held: BTreeSet<u64>,
}

impl Wires {
    pub(super) fn is_cut(&self, from: u64, to: u64) -> bool {
        self.cut.contains(&(from, to))
            || self.unplugged.contains(&from)
            || self.unplugged.contains(&to)
    }

    fn is_blocked(&self, pipe: &Pipe) -> bool {
        self.is_cut(pipe.from, pipe.to)
            || self.held.contains(&pipe.to)
            || self.firewalls.get(&pipe.ends()) == Some(&OpenConnections::Dropped)
    }

    pub(super) fn latency(&mut self, from: u64, to: u64, is_second: bool) -> u64 {
        let impaired = self.impaired.get(&(from, to));
        let impaired = impaired.filter(|impaired| is_second || !impaired.spares_a_path);
        let Some(Impairment {
            latency_us, lost, ..
        }) = impaired.cloned()
        else {
            return self.random.u64(self.latency_us.clone());
        };
        let mut latency_us = self.random.u64(latency_us);
        let mut again_us = RETRANSMISSION.as_micros() as u64;
        while self.random.u8(0..100) < lost {
            latency_us += again_us;
            again_us *= 2;
        }
        latency_us
    }

    pub(super) fn send(&mut self, id: u64, bytes: Option<Vec<u8>>) {
        let Some(pipe) = self.pipes.get(&id) else {
            return;
        };
        let (from, to, is_second) = (pipe.from, pipe.to, pipe.is_second);
        let arrives = self.now_us + self.latency(from, to, is_second);
        let is_large = bytes.as_ref().is_some_and(|it| it.len() > NARROW_BYTES);
        let is_lost = is_large && self.narrow.contains(&(from, to));
        let bits = bytes.as_ref().map_or(0, |it| it.len() as u64 * 8);
        let kilobits = self.bandwidths.get(&(from, to));
        let sending_us = kilobits.map_or(0, |kilobits| bits * 1_000 / kilobits);
        let Some(pipe) = self.pipes.get_mut(&id) else {
            return;
        };
        if is_lost && pipe.still_passes.is_none() {
            pipe.still_passes = Some(pipe.in_flight.len());
        }
        let due = arrives.max(pipe.last_due) + sending_us;
        pipe.last_due = due;
        pipe.in_flight.push_back((due, bytes));
        self.sent += 1;
        self.due.push(Reverse((due, self.sent, id)));
    }

    /// Delivers what is due on a pipe. Returns the waker of its reader.
    pub(super) fn arrive(&mut self, id: u64) -> Option<Waker> {
        let pipe = self.pipes.get(&id)?;
        let is_blocked = self.is_blocked(pipe);
        let now_us = self.now_us;
        let pipe = self.pipes.get_mut(&id)?;
        if is_blocked {
            pipe.waits = true;
            return None;
        }
        while let Some((due, _)) = pipe.in_flight.front() {
            if *due > now_us {
                break;
            }
            if let Some(still_passes) = &mut pipe.still_passes {
                if *still_passes == 0 {
                    pipe.waits = true;
                    break;
                }
                *still_passes -= 1;
            }
            match pipe.in_flight.pop_front() {
                Some((_, Some(bytes))) if !pipe.reader_is_gone => pipe.arrived.push_back(bytes),
                Some((_, Some(_))) => {}
                _ => pipe.ended = true,
            }
        }
        pipe.reader.take()
    }

    /// Sends again, after a while, what waited for links that work again.
    pub(super) fn resume(&mut self) {
        let healed: Vec<u64> = self
            .pipes
            .iter()
            .filter(|(_, pipe)| pipe.waits && pipe.still_passes != Some(0))
            .filter(|(_, pipe)| !self.is_blocked(pipe))
            .map(|(id, _)| *id)
            .collect();
        for id in healed {
            let wait = self.random.u64(0..RETRANSMISSION.as_micros() as u64);
            let Some(pipe) = self.pipes.get_mut(&id) else {
                continue;
            };
            let (from, to, is_second) = (pipe.from, pipe.to, pipe.is_second);
            let latency = self.latency(from, to, is_second);
            let again = self.now_us + wait + latency;
            let Some(pipe) = self.pipes.get_mut(&id) else {
                continue;
            };
            pipe.waits = false;
            for (due, _) in &mut pipe.in_flight {
                *due = again.max(*due);
                self.sent += 1;
                self.due.push(Reverse((*due, self.sent, id)));
                pipe.last_due = pipe.last_due.max(*due);
            }
        }
    }

    /// Removes the bandwidth limit of a link, and delivers the segments that it has queued.
    pub(super) fn speed_up(&mut self, link: (u64, u64)) {
        self.bandwidths.remove(&link);
        let latest_us = self.now_us + self.latency_us.end;
        let pipes = self.pipes.iter_mut();
        for (id, pipe) in pipes.filter(|(_, pipe)| (pipe.from, pipe.to) == link) {
            for (due, _) in &mut pipe.in_flight {
                *due = latest_us.min(*due);
            }
            pipe.last_due = latest_us.min(pipe.last_due);
            self.sent += 1;
            self.due.push(Reverse((pipe.last_due, self.sent, *id)));
        }
    }

    /// Sends again what was lost on links that are no longer narrow.
    pub(super) fn widen(&mut self) {
        let narrow = &self.narrow;
        for pipe in self.pipes.values_mut() {
            if !narrow.contains(&(pipe.from, pipe.to)) {
                pipe.still_passes = None;
            }
        }
        self.resume();
    }

    /// Delivers what arrived for a process while it was stopped, in small pieces: first the answers
    /// to it, or first the requests of others, or in random order.
    pub(super) fn read_on(&mut self, to: u64) {
        let now_us = self.now_us;
        let all_us = now_us + self.random.u64(READING_US);
        let half_us = now_us.midpoint(all_us);
        let is_asker_first = self
            .random
            .choice([None, Some(true), Some(false)])
            .flatten();
        let pipes = self.pipes.iter_mut();
        for (id, pipe) in pipes.filter(|(_, pipe)| pipe.waits && pipe.to == to) {
            pipe.waits = false;
            let (mut read_us, last_us) = match is_asker_first {
                None => (now_us, all_us),
                Some(first) if first == pipe.is_of_asker => (now_us, half_us),
                Some(_) => (half_us, all_us),
            };
            for (due, _) in &mut pipe.in_flight {
                read_us = self.random.u64(read_us..=last_us);
                *due = read_us.max(*due);
                self.sent += 1;
                self.due.push(Reverse((*due, self.sent, *id)));
                pipe.last_due = pipe.last_due.max(*due);
            }
        }
    }

    pub(super) fn close(&mut self, id: u64) {
        let is_silent = self.pipes.get(&id).is_none_or(|pipe| pipe.is_silent);
        if !is_silent {
            self.send(id, None);
        }
    }

    pub(super) fn pipe(&mut self, from: u64, to: u64) -> u64 {
        self.next_pipe += 1;
        let pipe = Pipe {
            from,
            to,
            is_second: self.random.bool(),
            last_due: self.now_us,
            ..Pipe::default()
        };
        self.pipes.insert(self.next_pipe, pipe);
        self.next_pipe
    }
}
