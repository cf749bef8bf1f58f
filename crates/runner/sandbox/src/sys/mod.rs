//! Wrappers of system calls. All of the crate's unsafe code is here.

pub(crate) mod fs;
pub(crate) mod net;
pub(crate) mod process;

use std::{
    io,
    os::fd::{FromRawFd, OwnedFd, RawFd},
};

fn check(result: impl Into<i64>) -> io::Result<()> {
    match result.into() {
        0.. => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// # Safety
/// `result` is negative, or an open descriptor that nothing else owns.
unsafe fn owned(result: impl Into<i64>) -> io::Result<OwnedFd> {
    let result = result.into();
    check(result)?;
    // SAFETY: the caller's promise.
    Ok(unsafe { OwnedFd::from_raw_fd(result as RawFd) })
}
