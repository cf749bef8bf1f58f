//! The caller's handle, and its messages to and from the monitor.
//!
//! The caller sends the plan. The monitor answers with the program's ID and the sockets, or with an
//! error. After the program has exited, the monitor sends its warnings.

use std::{
    fs::File,
    io::{self, Read, Write},
    net::{TcpListener, UdpSocket},
    os::{fd::AsRawFd, unix::net::UnixStream},
    process::Command,
};

use serde::{Serialize, de::DeserializeOwned};

use crate::{Error, Plan, error::Context, sys};

pub(crate) const STARTING: &str = "starting the sandbox";

/// The caller's end of a sandbox.
pub struct Sandbox(UnixStream);

/// A sandbox whose program is running.
pub struct Started {
    /// The program's process ID outside. Send signals to it, and wait for the helper.
    pub program: i32,
    pub warnings: Vec<String>,
    /// Bound to `127.0.0.1:53` inside.
    pub dns: UdpSocket,
    /// One for each of [`Plan::ports`].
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
    pub fn start(&self, plan: &Plan) -> Result<Started, Error> {
        send(&self.0, plan).during(STARTING)?;
        let (program, warnings) = receive::<Result<_, Error>>(&self.0).during(STARTING)??;
        let socket = || sys::net::receive(&self.0).during(STARTING);
        let listeners = plan.ports.iter().map(|_| socket().map(TcpListener::from));
        Ok(Started {
            program,
            warnings,
            dns: socket()?.into(),
            listeners: listeners.collect::<Result<_, _>>()?,
        })
    }

    /// Call it after the program has exited. Takes the terminal back if it was left to a process
    /// group inside, and returns the monitor's warnings.
    pub fn finish(self) -> Vec<String> {
        let warnings = receive(&self.0);
        if let Ok(terminal) = File::open("/dev/tty")
            && let group @ 2.. = sys::process::foreground_group(&terminal)
            && sys::process::kill(-group, 0).is_err_and(|it| it.raw_os_error() == Some(libc::ESRCH))
        {
            let _ = sys::process::take_foreground(&terminal);
        }
        warnings.unwrap_or_else(|_| {
            vec!["the sandbox was killed: check .git/config before you run git".to_owned()]
        })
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
