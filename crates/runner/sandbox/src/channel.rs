//! The caller's handle, and its messages to and from the monitor.
//!
//! The caller sends the plan. The monitor answers with the program's ID and the sockets, or with an
//! error. The caller releases the program. From then on, the monitor sends its warnings.

use std::{
    fs::File,
    io::{self, Read, Write},
    net::{TcpListener, UdpSocket},
    os::{fd::AsRawFd, unix::net::UnixStream},
    process::Command,
    thread::{self, JoinHandle},
};

use serde::{Serialize, de::DeserializeOwned};

use crate::{Error, SandboxSpec, Sockets, error::Context, sys};

pub(crate) const STARTING: &str = "starting the sandbox";

/// The caller's end of a sandbox.
pub struct Sandbox(UnixStream);

/// A sandbox whose program waits for [`Sandbox::release`].
pub struct Started {
    /// The program's process ID outside. Send signals to it, and wait for the helper.
    pub program: i32,
    /// Notes and warnings about what differs inside.
    pub messages: Vec<String>,
    pub sockets: Sockets,
    /// Bound to `127.0.0.1:53` inside.
    pub dns: UdpSocket,
    /// One for each of [`SandboxSpec::ports`].
    pub listeners: Vec<TcpListener>,
}

impl Sandbox {
    /// Adds the argument `--sandbox=FD`, whose value the helper passes to [`crate::enter`].
    pub fn attach(helper: &mut Command) -> Result<Self, Error> {
        let (ours, theirs) = UnixStream::pair().during(STARTING)?;
        helper.arg(format!("--sandbox={}", theirs.as_raw_fd()));
        sys::net::pass(helper, theirs);
        Ok(Self(ours))
    }

    /// Blocks until the program is isolated. Spawn the helper and drop its `Command` first.
    pub fn start(&self, plan: &SandboxSpec) -> Result<Started, Error> {
        send(&self.0, plan).during(STARTING)?;
        let (program, messages) = receive::<Result<_, Error>>(&self.0).during(STARTING)??;
        let socket = || sys::net::receive(&self.0).during(STARTING);
        let listeners = plan.ports.iter().map(|_| socket().map(TcpListener::from));
        Ok(Started {
            program,
            messages,
            sockets: Sockets(UnixStream::from(socket()?).into()),
            dns: socket()?.into(),
            listeners: listeners.collect::<Result<_, _>>()?,
        })
    }

    /// Lets the program run. `report` receives each of the monitor's warnings, on another thread.
    pub fn release(self, report: impl Fn(&str) + Send + 'static) -> Result<Running, Error> {
        send(&self.0, &()).during(STARTING)?;
        let reader = thread::Builder::new().spawn(move || {
            while let Ok(warnings) = receive::<Vec<String>>(&self.0) {
                warnings.iter().for_each(|it| report(it));
            }
        });
        reader.map(Running).during(STARTING)
    }
}

/// A sandbox whose program has been released.
pub struct Running(JoinHandle<()>);

impl Running {
    /// Call it after the program has exited. Takes the terminal back if it was left to a process group
    /// inside, and waits for the monitor. If that was killed, its journal remains.
    pub fn finish(self) {
        let _ = self.0.join();
        if let Ok(terminal) = File::open("/dev/tty")
            && let group @ 2.. = sys::process::foreground_group(&terminal)
            && sys::process::kill(-group, 0).is_err_and(|it| it.raw_os_error() == Some(libc::ESRCH))
        {
            let _ = sys::process::take_foreground(&terminal);
        }
    }
}

pub(crate) fn send(mut channel: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let body = serde_json::to_vec(message)?;
    channel.write_all(&(body.len() as u64).to_be_bytes())?;
    channel.write_all(&body)
}

pub(crate) fn receive<T: DeserializeOwned>(mut channel: &UnixStream) -> io::Result<T> {
    let (mut length, mut body) = ([0; 8], Vec::new());
    let read = channel.read_exact(&mut length);
    read.map_err(|error| io::Error::new(error.kind(), "the process was interrupted"))?;
    channel
        .take(u64::from_be_bytes(length))
        .read_to_end(&mut body)?;
    Ok(serde_json::from_slice(&body)?)
}
