//! The ends of connections, with the interfaces that the product uses.

use std::{
    io,
    net::{IpAddr, Ipv4Addr},
    pin::Pin,
    task::{Context, Poll},
};

use chancery_consensus::{Connection, Later, Transport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Network, Port, parse_address, wires::RETRANSMISSION};

/// One machine's end of the network.
pub struct Wire {
    pub(super) node: u64,
    pub(super) port: Port,
    pub(super) network: Network,
}

impl Transport for Wire {
    fn dial<'a>(&'a self, address: &'a str) -> Later<'a, io::Result<Box<dyn Connection>>> {
        Box::pin(async move {
            let (to, port) = parse_address(address).ok_or(io::ErrorKind::AddrNotAvailable)?;
            loop {
                let Some(round_trip) = self.network.round_trip(self.node, to) else {
                    tokio::time::sleep(RETRANSMISSION).await;
                    continue;
                };
                tokio::time::sleep(round_trip).await;
                let stream = self.network.connect(self.node, (to, port))?;
                return Ok(Box::new(stream) as Box<dyn Connection>);
            }
        })
    }

    fn accept(&self) -> Later<'_, io::Result<(Box<dyn Connection>, IpAddr)>> {
        Box::pin(std::future::poll_fn(move |context| {
            let mut wires = self.network.wires.lock();
            let Some(listener) = wires.listeners.get_mut(&(self.node, self.port)) else {
                return Poll::Pending;
            };
            if let Some(stream) = listener.incoming.pop_front() {
                let from = IpAddr::V4(Ipv4Addr::from_bits((10 << 24) + stream.peer as u32));
                return Poll::Ready(Ok((Box::new(stream) as Box<dyn Connection>, from)));
            }
            let previous = listener.acceptor.replace(context.waker().clone());
            drop(wires);
            drop(previous);
            Poll::Pending
        }))
    }
}

/// One end of a connection.
pub(super) struct Stream {
    pub(super) network: Network,
    pub(super) write: u64,
    pub(super) read: u64,
    pub(super) peer: u64,
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut wires = self.network.wires.lock();
        let Some(pipe) = wires.pipes.get_mut(&self.read) else {
            return Poll::Ready(Ok(()));
        };
        if let Some(mut bytes) = pipe.arrived.pop_front() {
            let taken = bytes.len().min(buffer.remaining());
            let rest = bytes.split_off(taken);
            buffer.put_slice(&bytes);
            if !rest.is_empty() {
                pipe.arrived.push_front(rest);
            }
            return Poll::Ready(Ok(()));
        }
        if pipe.ended {
            return Poll::Ready(Ok(()));
        }
        let previous = pipe.reader.replace(context.waker().clone());
        drop(wires);
        drop(previous);
        Poll::Pending
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut wires = self.network.wires.lock();
        let is_gone = wires
            .pipes
            .get(&self.read)
            .is_none_or(|back| back.ended && back.arrived.is_empty());
        if is_gone {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        wires.send(self.write, Some(bytes.to_vec()));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.wires.lock().close(self.write);
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut wires = self.network.wires.lock();
        wires.close(self.write);
        let reader = wires.pipes.get_mut(&self.read).and_then(|pipe| {
            pipe.reader_is_gone = true;
            pipe.reader.take()
        });
        // A pipe is removed when both of its ends are dropped.
        for (own, is_reader) in [(self.read, true), (self.write, false)] {
            let over = wires.pipes.get(&own).is_some_and(|pipe| {
                let end = pipe
                    .in_flight
                    .back()
                    .is_some_and(|(_, bytes)| bytes.is_none());
                pipe.reader_is_gone && (pipe.ended || end || !is_reader || pipe.is_silent)
            });
            if over {
                wires.pipes.remove(&own);
            }
        }
        drop(wires);
        drop(reader);
    }
}
