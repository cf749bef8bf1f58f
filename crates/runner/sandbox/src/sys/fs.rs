//! The mount API that works on descriptors, so that no path is resolved twice.

use std::{
    ffi::{CStr, CString},
    io,
    os::{
        fd::{AsRawFd, OwnedFd},
        unix::ffi::OsStrExt,
    },
    path::{Path, PathBuf},
    ptr::null,
};

use libc::{AT_EMPTY_PATH, AT_FDCWD, AT_RECURSIVE, O_CLOEXEC, syscall};

use super::{check, owned};

// From linux/mount.h.
const OPEN_TREE_CLONE: i32 = 1;
const FSOPEN_CLOEXEC: i32 = 1;
const FSMOUNT_CLOEXEC: i32 = 1;
const FSCONFIG_SET_STRING: i32 = 1;
const FSCONFIG_CMD_CREATE: i32 = 6;
const MOVE_MOUNT_EMPTY_PATHS: i32 = 0x44;
const MOUNT_ATTR_RDONLY: u64 = 1;
const MOUNT_ATTR_NOSUID: i32 = 2;

const EMPTY: *const libc::c_char = c"".as_ptr();

/// Opens a path without following any symbolic link. A link at its end is opened itself.
pub(crate) fn open(base: Option<&OwnedFd>, path: &Path) -> io::Result<OwnedFd> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let base = base.map_or(AT_FDCWD, AsRawFd::as_raw_fd);
    let flags = libc::O_PATH | libc::O_NOFOLLOW | O_CLOEXEC;
    let how = [flags as u64, 0, libc::RESOLVE_NO_SYMLINKS];
    let size = size_of_val(&how);
    // SAFETY: `how` has the layout of `open_how`, and the call returns a new descriptor.
    unsafe { owned(syscall(libc::SYS_openat2, base, path.as_ptr(), &how, size)) }
}

/// A path that leads to the open file, wherever it has been moved.
pub(crate) fn path_of(file: &OwnedFd) -> PathBuf {
    format!("/proc/self/fd/{}", file.as_raw_fd()).into()
}

/// A detached, recursive bind mount.
pub(crate) fn bind(source: &OwnedFd) -> io::Result<OwnedFd> {
    let flags = OPEN_TREE_CLONE | O_CLOEXEC | AT_EMPTY_PATH | AT_RECURSIVE;
    let source = source.as_raw_fd();
    // SAFETY: the string is static, and the call returns a new descriptor.
    unsafe { owned(syscall(libc::SYS_open_tree, source, EMPTY, flags)) }
}

/// A detached mount of a new file system.
pub(crate) fn create(kind: &CStr, options: &[(&CStr, &CStr)]) -> io::Result<OwnedFd> {
    // SAFETY: the strings outlive the calls, and `fsopen` and `fsmount` return new descriptors.
    unsafe {
        let context = owned(syscall(libc::SYS_fsopen, kind.as_ptr(), FSOPEN_CLOEXEC))?;
        let fd = context.as_raw_fd();
        let configure = |command: i32, key: *const libc::c_char, value: *const libc::c_char| {
            check(syscall(libc::SYS_fsconfig, fd, command, key, value, 0))
        };
        for (key, value) in options {
            configure(FSCONFIG_SET_STRING, key.as_ptr(), value.as_ptr())?;
        }
        configure(FSCONFIG_CMD_CREATE, null(), null())?;
        owned(syscall(
            libc::SYS_fsmount,
            fd,
            FSMOUNT_CLOEXEC,
            MOUNT_ATTR_NOSUID,
        ))
    }
}

pub(crate) fn set_read_only(mount: &OwnedFd, is_recursive: bool) -> io::Result<()> {
    let flags = AT_EMPTY_PATH | if is_recursive { AT_RECURSIVE } else { 0 };
    let change = [MOUNT_ATTR_RDONLY, 0, 0, 0];
    let mount = mount.as_raw_fd();
    let size = size_of_val(&change);
    // SAFETY: `change` has the layout of `mount_attr`.
    check(unsafe { syscall(libc::SYS_mount_setattr, mount, EMPTY, flags, &change, size) })
}

pub(crate) fn attach(mount: &OwnedFd, target: &OwnedFd) -> io::Result<()> {
    let from = mount.as_raw_fd();
    let to = target.as_raw_fd();
    let flags = MOVE_MOUNT_EMPTY_PATHS;
    // SAFETY: the strings are static.
    check(unsafe { syscall(libc::SYS_move_mount, from, EMPTY, to, EMPTY, flags) })
}

/// Moves this process to a mount namespace that shares no mount events with any other.
pub(crate) fn unshare_mounts() -> io::Result<()> {
    super::process::unshare(libc::CLONE_NEWNS)?;
    let flags = libc::MS_REC | libc::MS_PRIVATE;
    // SAFETY: a change of propagation reads only the target.
    check(unsafe { libc::mount(null(), c"/".as_ptr(), null(), flags, null()) })
}

/// Moves this process, which must have one thread, to another mount namespace and its root.
pub(crate) fn enter_mounts(namespace: &OwnedFd) -> io::Result<()> {
    // SAFETY: the call takes no pointer.
    check(unsafe { libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNS) })
}

/// Makes `root` the namespace's root, and detaches the previous one (pivot_root(2), NOTES).
pub(crate) fn pivot(root: &OwnedFd) -> io::Result<()> {
    let here = c".".as_ptr();
    // SAFETY: the string is static.
    unsafe {
        check(libc::fchdir(root.as_raw_fd()))?;
        check(syscall(libc::SYS_pivot_root, here, here))?;
        check(libc::umount2(here, libc::MNT_DETACH))
    }
}
