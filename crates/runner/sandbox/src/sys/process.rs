//! Processes, signals and privileges.

use std::{
    ffi::{CStr, CString},
    fs::{self, File},
    io::{self, Write},
    mem::zeroed,
    os::unix::{ffi::OsStrExt, process::CommandExt},
    os::{fd::AsRawFd, unix::process::ExitStatusExt},
    path::PathBuf,
    process::Command,
    process::ExitStatus,
    ptr::{null, null_mut},
    time::Duration,
};

use libc::{c_ulong, syscall};

use super::{check, owned};

const CAPABILITY_VERSION_3: u32 = 0x2008_0522;

pub(crate) fn user_and_group() -> (u32, u32) {
    // SAFETY: no pointers.
    unsafe { (libc::geteuid(), libc::getegid()) }
}

pub(crate) fn unshare(namespaces: i32) -> io::Result<()> {
    // SAFETY: no pointers.
    check(unsafe { libc::unshare(namespaces) })
}

/// Returns the child's ID in the parent, and `None` in the child.
pub(crate) fn fork() -> io::Result<Option<i32>> {
    if fs::read_dir("/proc/self/task")?.count() != 1 {
        return Err(io::Error::other("the process has several threads"));
    }
    // SAFETY: no other thread can hold a lock.
    let pid = unsafe { libc::fork() };
    check(pid).map(|()| (pid != 0).then_some(pid))
}

fn set(option: i32, value: c_ulong) -> io::Result<()> {
    let unused: c_ulong = 0;
    // SAFETY: the options in this file take no pointers.
    check(unsafe { libc::prctl(option, value, unused, unused, unused) })
}

pub(crate) fn on_parent_death(signal: i32) -> io::Result<()> {
    set(libc::PR_SET_PDEATHSIG, signal as c_ulong)
}

/// Prevents core dumps, tracing, and access through `/proc`.
pub(crate) fn set_undumpable() -> io::Result<()> {
    set(libc::PR_SET_DUMPABLE, 0)
}

pub(crate) fn drop_privileges() -> io::Result<()> {
    set(libc::PR_SET_NO_NEW_PRIVS, 1)?;
    let mut header = [CAPABILITY_VERSION_3, 0];
    let sets = [0_u32; 6];
    // SAFETY: the arrays have the layouts that capset(2) describes.
    check(unsafe { syscall(libc::SYS_capset, &mut header, &sets) })
}

pub(crate) fn install_filter(filter: &mut [libc::sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    // Without the flag, kernels before 5.16 slow the program down with speculation barriers.
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel copies the program.
    check(unsafe { syscall(libc::SYS_seccomp, mode, flags, &program) })
}

/// Closes everything but the standard streams at the next `exec`.
pub(crate) fn close_others_on_exec() -> io::Result<()> {
    // SAFETY: no descriptor is closed yet.
    check(unsafe {
        syscall(
            libc::SYS_close_range,
            3,
            u32::MAX,
            libc::CLOSE_RANGE_CLOEXEC,
        )
    })
}

/// Closes all descriptors, and has the kernel reap children, until this process is killed.
pub(crate) fn reap_forever() -> ! {
    // SAFETY: no owner of a descriptor runs again.
    unsafe {
        libc::signal(libc::SIGCHLD, libc::SIG_IGN);
        syscall(libc::SYS_close_range, 0, u32::MAX, 0);
        loop {
            libc::pause();
        }
    }
}

/// Blocks all signals in this thread until it is dropped.
pub(crate) struct BlockedSignals {
    all: libc::sigset_t,
    previous: libc::sigset_t,
}

impl BlockedSignals {
    pub(crate) fn new() -> Self {
        // SAFETY: zero is a valid set, and the sets outlive the calls.
        unsafe {
            let mut all = zeroed();
            let mut previous = zeroed();
            libc::sigfillset(&mut all);
            libc::pthread_sigmask(libc::SIG_BLOCK, &all, &mut previous);
            Self { all, previous }
        }
    }

    /// Waits for any signal, and discards it.
    pub(crate) fn wait(&self, timeout: Duration) {
        let timeout = libc::timespec {
            tv_sec: timeout.as_secs() as _,
            tv_nsec: timeout.subsec_nanos().into(),
        };
        // SAFETY: the arguments outlive the call.
        unsafe { libc::sigtimedwait(&self.all, null_mut(), &timeout) };
    }
}

impl Drop for BlockedSignals {
    fn drop(&mut self) {
        // SAFETY: the set outlives the call.
        unsafe { libc::pthread_sigmask(libc::SIG_SETMASK, &self.previous, null_mut()) };
    }
}

pub(crate) fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: no pointers.
    check(unsafe { libc::kill(pid, signal) })
}

/// Reaps one child of any kind. Returns `None` if none is left or, with `WNOHANG`, has exited.
pub(crate) fn reap(flags: i32) -> Option<(i32, ExitStatus)> {
    let mut status = 0;
    // SAFETY: `status` outlives the call.
    let pid = unsafe { libc::waitpid(-1, &mut status, flags | libc::__WALL) };
    (pid > 0).then(|| (pid, ExitStatus::from_raw(status)))
}

/// Ends this process with the same exit code or signal.
pub(crate) fn exit_like(status: ExitStatus) -> ! {
    // SAFETY: zero is the empty set, which outlives the calls.
    unsafe {
        if let Some(signal) = status.signal() {
            let mut only = zeroed();
            libc::sigaddset(&mut only, signal);
            libc::signal(signal, libc::SIG_DFL);
            libc::pthread_sigmask(libc::SIG_UNBLOCK, &only, null_mut());
            libc::raise(signal);
        }
        libc::_exit(status.code().unwrap_or(1))
    }
}

pub(crate) fn start_session() -> io::Result<()> {
    // SAFETY: no pointers.
    check(unsafe { libc::setsid() })
}

pub(crate) fn start_group() -> io::Result<()> {
    // SAFETY: no pointers.
    check(unsafe { libc::setpgid(0, 0) })
}

pub(crate) fn group() -> i32 {
    // SAFETY: no pointers.
    unsafe { libc::getpgrp() }
}

pub(crate) fn foreground_group(terminal: &File) -> i32 {
    // SAFETY: no pointers.
    unsafe { libc::tcgetpgrp(terminal.as_raw_fd()) }
}

pub(crate) fn take_foreground(terminal: &File) -> io::Result<()> {
    let _no_sigttou = BlockedSignals::new();
    // SAFETY: no pointers.
    check(unsafe { libc::tcsetpgrp(terminal.as_raw_fd(), group()) })
}

/// Makes the kernel end a command's process after this time.
pub(crate) fn limit_time(command: &mut Command, seconds: u32) {
    // SAFETY: `alarm` is async-signal-safe.
    unsafe {
        command.pre_exec(move || {
            libc::alarm(seconds);
            Ok(())
        })
    };
}

/// Runs a command in its own user and mount namespaces, in which these paths are empty. The command
/// does not start if that fails.
pub(crate) fn hide_paths<'a>(
    command: &mut Command,
    paths: impl Iterator<Item = &'a PathBuf>,
) -> io::Result<()> {
    let paths = paths.map(|path| CString::new(path.as_os_str().as_bytes()));
    let paths = paths.collect::<Result<Vec<_>, _>>()?;
    let (user, group) = user_and_group();
    let maps = [
        (c"/proc/self/setgroups", "deny".to_owned()),
        (c"/proc/self/uid_map", format!("{user} {user} 1")),
        (c"/proc/self/gid_map", format!("{group} {group} 1")),
    ];
    let mount = |source: &CStr, path: &CStr, flags| {
        let kind = c"tmpfs".as_ptr();
        // SAFETY: the strings outlive the call.
        check(unsafe { libc::mount(source.as_ptr(), path.as_ptr(), kind, flags, null()) })
    };
    let hide = move || {
        // Because the mount namespace belongs to a new user namespace, the mounts below do not
        // propagate to the parent process.
        unshare(libc::CLONE_NEWUSER | libc::CLONE_NEWNS)?;
        for (file, text) in &maps {
            // SAFETY: the string is static, and the call returns a new descriptor.
            let file = unsafe { owned(libc::open(file.as_ptr(), libc::O_WRONLY)) }?;
            File::from(file).write_all(text.as_bytes())?;
        }
        for path in &paths {
            let hidden = mount(c"tmpfs", path, libc::MS_RDONLY);
            hidden.or_else(|error| match error.kind() {
                // The path has been deleted, or is below one that is hidden already.
                io::ErrorKind::NotFound => Ok(()),
                // The program has the same permissions, so it cannot reach this path either, and
                // there is nothing to hide.
                _ if error.raw_os_error() == Some(libc::EACCES) => Ok(()),
                _ => mount(c"/dev/null", path, libc::MS_BIND),
            })?;
        }
        Ok(())
    };
    // SAFETY: `hide` makes only system calls, and allocates nothing.
    unsafe { command.pre_exec(hide) };
    Ok(())
}
