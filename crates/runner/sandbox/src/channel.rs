//! The caller's handle, and its messages to and from the monitor.
//!
//! The caller sends the plan. The monitor answers with the program's ID and the sockets, or with an
//! error. The caller releases the program. From then on, the monitor sends its warnings.

use std::{
    fmt,
    fs::File,
    io::{self, Read, Write},
    net::{TcpListener, UdpSocket},
    os::{fd::AsRawFd, unix::net::UnixStream},
    process::Command,
    thread::{self, JoinHandle},
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use crate::{
    Error, SandboxSpec, Sockets, error::Context, hiding, layout::Layout, paths::printable, sys,
    system::User,
};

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
    /// One listening socket for each port in [`SandboxSpec::ports`].
    pub listeners: Vec<TcpListener>,
}

/// A warning about a change to a protected file during a run. Either the sandbox has undone the
/// change, or the user should review it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Warning {
    /// True if the warning is about a hidden file, and false if it is about a git repository.
    pub is_hidden_file: bool,
    pub what: String,
    pub fix: String,
}

impl Warning {
    pub(crate) fn of_git(what: &str, fix: &str) -> Self {
        Self {
            is_hidden_file: false,
            what: printable(what),
            fix: printable(fix),
        }
    }

    pub(crate) fn of_hidden_file(what: &str) -> Self {
        let fix = "Replace any secret that the program must not know, and edit hidden files only between runs";
        Self {
            is_hidden_file: true,
            ..Self::of_git(what, fix)
        }
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}. {}", self.what, self.fix)
    }
}

impl Sandbox {
    /// Checks the user's paths as [`Self::start`] would, without starting or changing anything.
    pub fn check(plan: &SandboxSpec) -> Result<(), Error> {
        let mut layout = Layout::default();
        layout.add_system(plan, &User::current());
        let named = layout.add_named(plan)?;
        let hidden = [plan.hidden.clone(), hiding::expand(plan, &mut layout)].concat();
        hidden.iter().try_for_each(|path| layout.hide(path, &named))
    }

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
    pub fn release(self, report: impl Fn(Warning) + Send + 'static) -> Result<Running, Error> {
        send(&self.0, &()).during(STARTING)?;
        let reader = thread::Builder::new().spawn(move || {
            // The channel fails when the monitor exits.
            while let Ok(warnings) = receive::<Vec<Warning>>(&self.0) {
                warnings.into_iter().for_each(&report);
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
        // A panic has been printed already, and a shell takes its terminal back anyway.
        let _ = self.0.join();
        if let Ok(terminal) = File::open("/dev/tty")
            && let group @ 2.. = sys::process::foreground_group(&terminal)
            && sys::process::kill(-group, 0)
                .is_err_and(|error| error.raw_os_error() == Some(libc::ESRCH))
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
    let mut length = [0; 8];
    let mut body = Vec::new();
    let read = channel.read_exact(&mut length);
    read.map_err(|error| io::Error::new(error.kind(), "the process was interrupted"))?;
    channel
        .take(u64::from_be_bytes(length))
        .read_to_end(&mut body)?;
    Ok(serde_json::from_slice(&body)?)
}
