//! The three processes of a sandbox: the monitor, init and the program.

use std::{
    env,
    ffi::OsString,
    fs::File,
    io::{self, IsTerminal, Read},
    os::{
        fd::{OwnedFd, RawFd},
        unix::{fs::chroot, net::UnixStream, process::parent_id},
    },
    path::Path,
    process::{ExitStatus, exit},
    time::{Duration, Instant},
};

use crate::{
    Error, SandboxSpec,
    channel::{STARTING, Warning, receive, send},
    error::Context,
    git::Guard,
    hiding::{self, Covers},
    journal::Journal,
    layout::Layout,
    mounts::{self, Namespaces},
    network::Network,
    seccomp,
    sys::{self, process::BlockedSignals},
    system::User,
};

/// How often the repositories that existed at the start are checked while the program runs.
const GUARD_INTERVAL: Duration = Duration::from_millis(200);
const SHELLS: [&str; 8] = ["ash", "bash", "dash", "fish", "ksh", "sh", "tcsh", "zsh"];

/// Returns in a new, isolated process, which should execute `command` with the returned variables.
/// The calling process becomes the monitor and does not return. It must have only one thread.
///
/// # Errors
/// If `channel` does not come from [`crate::Sandbox::attach`]. Other errors are sent through it.
pub fn enter(channel: RawFd, command: &[OsString]) -> Result<Vec<(String, String)>, Error> {
    let channel = sys::net::inherited(channel).during(STARTING)?;
    let plan = receive(&channel).during(STARTING)?;
    match start(&plan, command) {
        Ok(Role::Program(variables)) => Ok(variables),
        Ok(Role::Monitor(monitor)) => monitor.run(&channel),
        Err(error) => {
            // If the caller is gone, nobody is left to tell.
            let _ = send(&channel, &Err::<(), _>(error));
            exit(1)
        }
    }
}

enum Role {
    Program(Vec<(String, String)>),
    Monitor(Box<Monitor>),
}

fn start(plan: &SandboxSpec, command: &[OsString]) -> Result<Role, Error> {
    let caller = parent_id();
    let user = User::current();
    let terminal = terminal_of_shell(command);
    refuse_directory_streams()?;
    user.enter_namespace().during("creating a user namespace")?;
    // This process can now read all of the user's directories, whatever mode a program gave them.
    let (layout, guard) = Layout::new(plan, &user, command.first())?;
    let covers = Covers::new(&layout);
    let (network, sockets) = Network::create(plan)?;
    // A process can return only to a mount namespace that its user namespace owns.
    sys::fs::unshare_mounts().during("creating a mount namespace")?;
    let own = Namespaces::current().during(STARTING)?;
    sys::process::unshare(libc::CLONE_NEWPID | libc::CLONE_NEWIPC)
        .during("creating PID and IPC namespaces")?;
    sys::process::set_undumpable().during(STARTING)?;
    let signals = BlockedSignals::new();
    let init = start_init()?;
    let (to_program, to_monitor) = UnixStream::pair().during(STARTING)?;
    let Some(program) = sys::process::fork().during(STARTING)? else {
        drop(to_program);
        let confined = confine(&layout, plan, &user);
        let released = send(&to_monitor, &confined)
            .and_then(|()| sys::net::send(&to_monitor, &Namespaces::current()?))
            .and_then(|()| receive::<()>(&to_monitor));
        if confined.is_err() || released.is_err() {
            exit(1);
        }
        if let Some(terminal) = terminal {
            // If this fails, the shell runs without job control.
            let _ =
                sys::process::start_group().and_then(|()| sys::process::take_foreground(&terminal));
        }
        return Ok(Role::Program(layout.variables));
    };
    drop(to_monitor);
    receive::<Result<(), Error>>(&to_program).during(STARTING)??;
    let inside = sys::net::receive(&to_program).during(STARTING)?;
    let journal = plan
        .journal
        .as_deref()
        .map(|path| Journal::write(path, &layout, &guard).at(path));
    // The monitor has to survive both the caller and a signal to the program's process group.
    sys::process::start_session().during(STARTING)?;
    sys::process::on_parent_death(libc::SIGCONT).during(STARTING)?;
    Ok(Role::Monitor(Box::new(Monitor {
        journal: journal.transpose()?,
        namespaces: Namespaces { own, inside },
        network,
        covers,
        caller,
        init,
        program,
        to_program,
        sockets,
        signals,
        layout,
        guard,
    })))
}

fn refuse_directory_streams() -> Result<(), Error> {
    if (0..3).any(|fd| Path::new(&format!("/proc/self/fd/{fd}")).is_dir()) {
        return Err(Error::new(
            "a standard stream is a directory, through which the program could reach any file",
            "redirect it to a file, a pipe or a terminal",
        ));
    }
    Ok(())
}

/// The terminal, if the command is an interactive shell in the foreground. Such a shell returns to
/// its first process group when it exits, and cannot name a group outside its PID namespace.
fn terminal_of_shell(command: &[OsString]) -> Option<File> {
    let (program, arguments) = command.split_first()?;
    let is_option = |argument: &OsString| argument.as_encoded_bytes().starts_with(b"-");
    let is_shell = SHELLS.contains(&Path::new(program).file_name()?.to_str()?);
    if !(is_shell && arguments.iter().all(is_option) && io::stdin().is_terminal()) {
        return None;
    }
    let terminal = File::open("/dev/tty").ok()?;
    (sys::process::foreground_group(&terminal) == sys::process::group()).then_some(terminal)
}

fn start_init() -> Result<i32, Error> {
    let (mut ready, notify) = UnixStream::pair().during(STARTING)?;
    if let Some(init) = sys::process::fork().during(STARTING)? {
        drop(notify);
        receive::<Result<(), Error>>(&ready).during(STARTING)??;
        // The stream ends once init has closed all of its descriptors.
        return ready
            .read_to_end(&mut Vec::new())
            .map(|_| init)
            .during(STARTING);
    }
    drop(ready);
    // The program can see this process, so its root is an empty directory. Sending fails if the
    // monitor died before the signal was set.
    let prepared = sys::process::on_parent_death(libc::SIGKILL)
        .and_then(|()| sys::process::start_session())
        .and_then(|()| sys::fs::unshare_mounts())
        .and_then(|()| sys::fs::create(c"tmpfs", &[]))
        .and_then(|empty| chroot(sys::fs::path_of(&empty)))
        .and_then(|()| env::set_current_dir("/"))
        .during("starting init");
    match (send(&notify, &prepared), prepared) {
        (Ok(()), Ok(())) => sys::process::reap_forever(),
        _ => exit(1),
    }
}

fn confine(layout: &Layout, plan: &SandboxSpec, user: &User) -> Result<(), Error> {
    mounts::enter(layout, user)?;
    hiding::check_spellings(layout)?;
    env::set_current_dir(&plan.directory).at(&plan.directory)?;
    sys::process::close_others_on_exec().during("closing inherited descriptors")?;
    sys::process::drop_privileges().during("dropping capabilities")?;
    seccomp::install().during("installing a seccomp filter")
}

/// Keeps the user's view of the file system, and is invisible to the program.
struct Monitor {
    caller: u32,
    init: i32,
    program: i32,
    to_program: UnixStream,
    sockets: Vec<OwnedFd>,
    signals: BlockedSignals,
    layout: Layout,
    guard: Guard,
    journal: Option<Journal>,
    namespaces: Namespaces,
    network: Network,
    covers: Covers,
}

impl Monitor {
    fn run(mut self, channel: &UnixStream) -> ! {
        // Releasing fails only if the caller or the program has died.
        let status = self.release(channel).ok().and_then(|()| self.wait(channel));
        // Init exits only after every other process inside has, so the last check has no race.
        // The signal fails only if init is gone already.
        let _ = sys::process::kill(self.init, libc::SIGKILL);
        while sys::process::reap(0).is_some() {}
        self.guard.follow_worktrees(&self.layout, &self.namespaces);
        self.guard.report_discarded_hooks(&self.namespaces);
        let warnings = self.guard.finish(&self.layout);
        // Without a caller, the next run shows the warnings.
        let has_caller = parent_id() == self.caller;
        if let Some(journal) = self.journal {
            journal.close(if has_caller { &[] } else { &warnings });
        }
        let _ = send(channel, &warnings);
        match status {
            Some(status) => sys::process::exit_like(status),
            None => exit(1),
        }
    }

    /// Hands the sockets to the caller, and lets the program start.
    fn release(&mut self, channel: &UnixStream) -> io::Result<()> {
        send(
            channel,
            &Ok::<_, Error>((self.program, &self.layout.messages)),
        )?;
        for socket in self.sockets.drain(..) {
            sys::net::send(channel, &socket)?;
        }
        receive::<()>(channel)?;
        send(&self.to_program, &())
    }

    /// Returns the program's status, or `None` if the caller dies first.
    fn wait(&mut self, channel: &UnixStream) -> Option<ExitStatus> {
        let mut checked = Instant::now();
        while parent_id() == self.caller {
            match sys::process::reap(libc::WNOHANG) {
                Some((pid, status)) if pid == self.program => return Some(status),
                Some(_) => {}
                None if self.network.answer().is_ok() => {}
                None => self.signals.wait(GUARD_INTERVAL),
            }
            if checked.elapsed() >= GUARD_INTERVAL {
                for warning in self.covers.restore(&self.namespaces) {
                    self.guard.report(Warning::of_hidden_file(&warning));
                }
                self.guard.follow_worktrees(&self.layout, &self.namespaces);
                self.guard.check(&self.layout);
                let warnings = self.guard.new_warnings();
                if !warnings.is_empty() {
                    // If the caller has died, the loop ends, and the guard still finishes.
                    let _ = send(channel, &warnings);
                }
                checked = Instant::now();
            }
        }
        None
    }
}
