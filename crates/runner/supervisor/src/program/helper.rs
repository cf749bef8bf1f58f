//! The steps for which the wrapper executes this binary again. Within one process they would need
//! unsafe code: running code between `fork` and `exec`, and restoring a signal's default action.

use std::{
    ffi::OsString,
    io::ErrorKind,
    os::unix::process::{CommandExt, ExitStatusExt},
    path::Path,
    process::{self, Command, ExitStatus},
};

use chancery_admin::Failure;
use chancery_sandbox::Sandbox;
use rustix::process::{
    DumpableBehavior, Resource, Signal, getpid, getppid, getrlimit, kill_process,
    set_dumpable_behavior, set_parent_process_death_signal, setrlimit,
};

use crate::isolation::cannot_isolate;

/// This executable, even after an upgrade has replaced its file.
const OWN_EXECUTABLE: &str = "/proc/self/exe";

/// The command line of the helper subcommand `name`.
pub(crate) fn command(name: &str) -> Command {
    let invoked_as = std::env::args_os().next().unwrap_or_default();
    let mut command = if Path::new(OWN_EXECUTABLE).exists() {
        Command::new(OWN_EXECUTABLE)
    } else {
        Command::new(&invoked_as)
    };
    command.arg0(invoked_as).args(["agent", "helper", name]);
    command
}

/// Builds the command for [`Program::start`](super::Program::start).
pub struct Launcher {
    open_files: Option<u64>,
    json_errors: bool,
}

impl Launcher {
    /// Records this process's current open-file limit, which the program gets even if this process
    /// raises its own later.
    pub fn new(json_errors: bool) -> Self {
        Self {
            open_files: getrlimit(Resource::Nofile).current,
            json_errors,
        }
    }

    /// Builds the command that executes `program`, a program name and its arguments, through the
    /// helper.
    pub fn command(&self, program: &[OsString]) -> Command {
        self.complete(command("exec"), program)
    }

    /// Like [`Self::command`], but the helper first waits for [`Sandbox::start`].
    pub(crate) fn isolated(&self, program: &[OsString]) -> Result<(Command, Sandbox), Failure> {
        let mut command = command("exec");
        let sandbox = Sandbox::attach(&mut command).map_err(cannot_isolate)?;
        Ok((self.complete(command, program), sandbox))
    }

    fn complete(&self, mut command: Command, program: &[OsString]) -> Command {
        command
            .arg(format!("--parent={}", process::id()))
            .args(self.open_files.map(|limit| format!("--open-files={limit}")))
            .args(self.json_errors.then_some("--output=json"))
            .arg("--")
            .args(program);
        command
    }
}

/// Replaces this process with `command`, which the kernel kills when `parent` dies. With
/// `sandbox`, an isolated child executes it instead.
pub fn exec(
    parent: i32,
    open_files: Option<u64>,
    sandbox: Option<i32>,
    command: &[OsString],
) -> Result<(), Failure> {
    let Some((program, arguments)) = command.split_first() else {
        return Err(Failure::usage(
            "no program was given: put the command to run after `--`",
        ));
    };
    // If the wrapper is killed, the program gets SIGKILL too, as it would have without a wrapper.
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(Failure::local)?;
    if getppid().is_none_or(|actual| actual.as_raw_pid() != parent) {
        return Err(Failure::local(
            "the program was not started, because its parent process has exited",
        ));
    }
    let entered = sandbox.map(|channel| chancery_sandbox::enter(channel, command));
    let variables = entered
        .transpose()
        .map_err(cannot_isolate)?
        .unwrap_or_default();
    let mut limit = getrlimit(Resource::Nofile);
    if open_files.is_some() && open_files != limit.current {
        limit.current = open_files;
        setrlimit(Resource::Nofile, limit).map_err(Failure::local)?;
    }
    let error = Command::new(program).args(arguments).envs(variables).exec();
    let next = match error.kind() {
        ErrorKind::PermissionDenied => "make the program executable with `chmod +x`",
        _ if sandbox.is_some() => {
            "check that the program after `--` is installed. If it or its interpreter is outside PATH and the working directory, pass --allow-read DIR"
        }
        _ => "check that the program after `--` is installed on this machine",
    };
    Err(Failure::of_file(program.as_ref(), error).next(next))
}

/// Ends this process as the program ended: with its exit code, or by its signal. No destructor runs.
pub fn exit_like(status: ExitStatus) -> ! {
    let Some(signal) = status.signal() else {
        process::exit(status.code().unwrap_or(1))
    };
    // `exec` resets the signal handlers.
    let _ = command("raise").arg(signal.to_string()).exec();
    exit_as_shell(signal)
}

/// Terminates this process with the signal `number`.
pub fn raise(number: i32) -> ! {
    // A core dump of this process would overwrite the program's.
    let _ = set_dumpable_behavior(DumpableBehavior::NotDumpable);
    if let Some(signal) = Signal::from_named_raw(number) {
        // Rust's stack overflow handler consumes the first SIGSEGV or SIGBUS.
        for _ in 0..2 {
            let _ = kill_process(getpid(), signal);
        }
    }
    // The signal is ignored, as SIGPIPE is, or this process is PID 1.
    exit_as_shell(number)
}

/// Exits with the code that a shell reports for a signal.
fn exit_as_shell(signal: i32) -> ! {
    process::exit(128_i32.saturating_add(signal))
}
