//! Replaces the system functions from which libraries get randomness and the time of day, for the
//! whole process, so that both follow from the seed and the simulation. `getrandom` is used by the
//! standard library's hash maps, openraft's election timeouts and the server's request ids.
//! `clock_gettime` is used for HTTP's `date` header, whose length can decide whether two writes are
//! merged, and by h2, which forgets a stream a second after it was reset.
//!
//! Only TLS gets its randomness elsewhere. That shows in the bytes on the network, and nothing in
//! the simulation depends on those.

#![allow(unsafe_code, reason = "a C function is defined")]

use std::sync::atomic::{AtomicU64, Ordering};

static STATE: AtomicU64 = AtomicU64::new(0);
/// Microseconds since the Unix epoch; 0 while no simulation runs.
static TIME: AtomicU64 = AtomicU64::new(0);

/// Sets the simulated time, microseconds since the Unix epoch; 0 restores the machine's own time.
pub fn set_time(us: u64) {
    TIME.store(us, Ordering::Relaxed);
}

/// Sets the seed from which all randomness follows.
pub fn seed(seed: u64) {
    STATE.store(seed, Ordering::Relaxed);
}

/// SplitMix64.
fn draw() -> u64 {
    const STEP: u64 = 0x9e37_79b9_7f4a_7c15;
    let mut word = STATE.fetch_add(STEP, Ordering::Relaxed).wrapping_add(STEP);
    word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// `getrandom(2)`.
///
/// # Safety
/// `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: u32) -> isize {
    for at in 0..length {
        // SAFETY: the caller guarantees it.
        unsafe { buffer.add(at).write(draw() as u8) };
    }
    length as isize
}

/// `getentropy(3)`.
///
/// # Safety
/// `buffer` has room for `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getentropy(buffer: *mut u8, length: usize) -> i32 {
    // SAFETY: the caller guarantees it.
    unsafe { getrandom(buffer, length, 0) };
    0
}

/// `struct timespec`.
#[repr(C)]
pub struct TimeSpec {
    seconds: i64,
    nanoseconds: i64,
}

const CLOCK_REALTIME: i32 = 0;
const CLOCK_MONOTONIC: i32 = 1;
#[cfg(target_arch = "x86_64")]
const SYS_CLOCK_GETTIME: i64 = 228;
#[cfg(target_arch = "aarch64")]
const SYS_CLOCK_GETTIME: i64 = 113;

unsafe extern "C" {
    fn syscall(number: i64, ...) -> i64;
}

/// `clock_gettime(2)`: the wall clock and the monotonic clock are those of the simulation while it
/// runs, all others are the machine's.
///
/// # Safety
/// `time` points to a `struct timespec`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: i32, time: *mut TimeSpec) -> i32 {
    let us = TIME.load(Ordering::Relaxed);
    if !matches!(clock, CLOCK_REALTIME | CLOCK_MONOTONIC) || us == 0 {
        // SAFETY: the same system call, with the caller's arguments.
        return unsafe { syscall(SYS_CLOCK_GETTIME, clock, time) } as i32;
    }
    let simulated = TimeSpec {
        seconds: i64::try_from(us / 1_000_000).unwrap_or(i64::MAX),
        nanoseconds: i64::try_from(us % 1_000_000 * 1_000).unwrap_or(0),
    };
    // SAFETY: the caller guarantees it.
    unsafe { time.write(simulated) };
    0
}
