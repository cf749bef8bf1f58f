//! Loopback TCP whose links can be cut, each direction by itself.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::IpAddr,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use parking_lot::Mutex;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpListener, TcpStream},
    sync::watch,
};

use crate::peers::transport::{Connection, Later, Transport};

#[derive(Default)]
struct Wiring {
    /// The node of each address.
    numbers: BTreeMap<String, u64>,
    cut: BTreeSet<(u64, u64)>,
    held: BTreeSet<(u64, u64, Direction)>,
    /// Links that lose large packets, like a link with a smaller MTU and no ICMP.
    narrow: BTreeSet<(u64, u64)>,
}

/// The largest write that passes a narrow link.
const NARROW_BYTES: usize = 1_300;

/// A direction within the connections that one node has opened to another: forward is from the node
/// that opened the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Direction {
    Forward,
    Backward,
}

/// Every link of a cluster.
#[derive(Clone, Default)]
pub(super) struct Switchboard {
    wiring: Arc<Mutex<Wiring>>,
    /// Changes whenever a link is cut, released or restored.
    changed: Arc<watch::Sender<u64>>,
}

impl Switchboard {
    /// A listener for node `number`, at its previous address if it had any.
    pub(super) async fn listen(&self, number: u64, previous: Option<&str>) -> Arc<Wire> {
        let listener = loop {
            match TcpListener::bind(previous.unwrap_or("127.0.0.1:0")).await {
                Ok(listener) => break listener,
                // The last task of the previous process releases the address soon.
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    tokio::task::yield_now().await;
                }
                Err(error) => panic!("{error}"),
            }
        };
        let address = listener.local_addr().unwrap().to_string();
        self.wiring.lock().numbers.insert(address.clone(), number);
        Arc::new(Wire {
            number,
            address,
            listener,
            board: self.clone(),
        })
    }

    /// Cuts every link to and from `number`.
    pub(super) fn isolate(&self, number: u64) {
        {
            let mut wiring = self.wiring.lock();
            let others: Vec<u64> = wiring.numbers.values().copied().collect();
            for other in others {
                wiring.cut.insert((number, other));
                wiring.cut.insert((other, number));
            }
        }
        self.changed.send_modify(|changes| *changes += 1);
    }

    /// Ends the connections that `from` has opened to `to`, and prevents new ones.
    pub(super) fn cut(&self, from: u64, to: u64) {
        self.wiring.lock().cut.insert((from, to));
        self.changed.send_modify(|changes| *changes += 1);
    }

    /// Holds back the data that goes in this direction on connections that `from` has opened to
    /// `to`.
    pub(super) fn hold(&self, from: u64, to: u64, direction: Direction) {
        self.wiring.lock().held.insert((from, to, direction));
    }

    /// Lets the data that was held back continue.
    pub(super) fn release(&self, from: u64, to: u64, direction: Direction) {
        self.wiring.lock().held.remove(&(from, to, direction));
        self.changed.send_modify(|changes| *changes += 1);
    }

    /// Makes a connection that `from` has opened to `to` stop passing data once anything large is
    /// written to it.
    pub(super) fn narrow(&self, from: u64, to: u64) {
        self.wiring.lock().narrow.insert((from, to));
    }

    fn is_lost(&self, from: u64, to: u64, bytes: usize) -> bool {
        bytes > NARROW_BYTES && self.wiring.lock().narrow.contains(&(from, to))
    }

    /// Restores all links.
    pub(super) fn heal(&self) {
        {
            let mut wiring = self.wiring.lock();
            wiring.narrow.clear();
            wiring.cut.clear();
            wiring.held.clear();
        }
        self.changed.send_modify(|changes| *changes += 1);
    }

    fn is_cut(&self, from: u64, to: u64) -> bool {
        self.wiring.lock().cut.contains(&(from, to))
    }

    fn is_held(&self, from: u64, to: u64, direction: Direction) -> bool {
        self.wiring.lock().held.contains(&(from, to, direction))
    }

    /// Resolves when data in this direction is not held back.
    fn until_released(&self, from: u64, to: u64, direction: Direction) -> Later<'static, ()> {
        let (board, mut changed) = (self.clone(), self.changed.subscribe());
        Box::pin(async move {
            while board.is_held(from, to, direction) {
                if changed.changed().await.is_err() {
                    return;
                }
            }
        })
    }

    /// Resolves when the link is cut.
    fn until_cut(&self, from: u64, to: u64) -> Later<'static, ()> {
        let (board, mut changed) = (self.clone(), self.changed.subscribe());
        Box::pin(async move {
            while !board.is_cut(from, to) {
                if changed.changed().await.is_err() {
                    return;
                }
            }
        })
    }
}

/// The network of one node.
pub(super) struct Wire {
    number: u64,
    pub(super) address: String,
    listener: TcpListener,
    board: Switchboard,
}

fn cut() -> io::Error {
    io::Error::new(io::ErrorKind::ConnectionReset, "the link is cut")
}

impl Transport for Wire {
    fn dial<'a>(&'a self, address: &'a str) -> Later<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let to = self
                .board
                .wiring
                .lock()
                .numbers
                .get(address)
                .copied()
                .unwrap_or(0);
            if self.board.is_cut(self.number, to) {
                return Err(cut());
            }
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let link = Link {
                stream,
                until_cut: self.board.until_cut(self.number, to),
                board: self.board.clone(),
                ends: (self.number, to),
                reading: None,
                writing: None,
                is_stuck: false,
            };
            Ok(Box::new(link) as Box<dyn Connection>)
        })
    }

    fn accept(&self) -> Later<'_, io::Result<(Box<dyn Connection>, IpAddr)>> {
        Box::pin(async move {
            let (stream, from) = self.listener.accept().await?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as Box<dyn Connection>, from.ip()))
        })
    }
}

/// A connection that ends when its link is cut.
struct Link {
    stream: TcpStream,
    until_cut: Later<'static, ()>,
    board: Switchboard,
    ends: (u64, u64),
    /// Set while incoming data is held back. It resolves when the data is released.
    reading: Option<Later<'static, ()>>,
    writing: Option<Later<'static, ()>>,
    /// A large write was lost, and with it all that follows.
    is_stuck: bool,
}

impl Link {
    fn poll_released(&mut self, direction: Direction, cx: &mut Context<'_>) -> Poll<()> {
        let (from, to) = self.ends;
        let waiting = match direction {
            Direction::Forward => &mut self.writing,
            Direction::Backward => &mut self.reading,
        };
        if waiting.is_none() && !self.board.is_held(from, to, direction) {
            return Poll::Ready(());
        }
        let board = &self.board;
        let held = waiting.get_or_insert_with(|| board.until_released(from, to, direction));
        std::task::ready!(held.as_mut().poll(cx));
        *waiting = None;
        Poll::Ready(())
    }

    fn check(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.until_cut.as_mut().poll(cx).is_ready() {
            // A completed future must not be polled again, so one that is always ready takes its
            // place.
            self.until_cut = Box::pin(std::future::ready(()));
            return Err(cut());
        }
        Ok(())
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check(cx)?;
        std::task::ready!(self.poll_released(Direction::Backward, cx));
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        std::task::ready!(self.poll_released(Direction::Forward, cx));
        let (from, to) = self.ends;
        self.is_stuck |= self.board.is_lost(from, to, bytes.len());
        if self.is_stuck {
            // The sender's buffer takes the data, but it never arrives.
            return Poll::Ready(Ok(bytes.len()));
        }
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
