//! Refuses the system calls that reach past namespaces.

use std::io;

use libc::{BPF_ABS, BPF_JEQ, BPF_JGE, BPF_JMP, BPF_LD, BPF_RET, c_long, sock_filter};

use crate::sys;

/// `AUDIT_ARCH_*` of linux/audit.h.
const ARCHITECTURE: Option<u32> = if cfg!(target_arch = "x86_64") {
    Some(0xc000_003e)
} else if cfg!(all(target_arch = "aarch64", target_endian = "little")) {
    Some(0xc000_00b7)
} else {
    None
};
const FIRST_X32_CALL: u32 = 0x4000_0000;

// Offsets in `seccomp_data`. The kernel ignores the high halves of the arguments that are checked.
const NUMBER: u32 = 0;
const ARCH: u32 = 4;
const FIRST: u32 = 16;
const SECOND: u32 = 24;

/// Calls that appear not to exist.
const MISSING: [c_long; 5] = [
    // The user's keyrings, with Kerberos tickets for example.
    libc::SYS_add_key,
    libc::SYS_keyctl,
    libc::SYS_request_key,
    // Its operations bypass this filter.
    libc::SYS_io_uring_setup,
    // The kernel's log.
    libc::SYS_syslog,
];

/// Calls that are refused if an argument has a value.
const REFUSED: [(c_long, u32, u32); 4] = [
    // Typing or pasting into the user's terminal, and changing its line discipline.
    (libc::SYS_ioctl, SECOND, libc::TIOCSTI as u32),
    (libc::SYS_ioctl, SECOND, libc::TIOCLINUX as u32),
    (libc::SYS_ioctl, SECOND, libc::TIOCSETD as u32),
    // Sockets to a virtual machine's host.
    (libc::SYS_socket, FIRST, libc::AF_VSOCK as u32),
];

pub(crate) fn install() -> io::Result<()> {
    let architecture = ARCHITECTURE.ok_or(io::ErrorKind::Unsupported)?;
    let instruction = |code: u32, k, jt, jf| sock_filter {
        code: code as u16,
        jt,
        jf,
        k,
    };
    let load = |offset| instruction(BPF_LD | BPF_ABS, offset, 0, 0);
    let skip_unless = |value, count| instruction(BPF_JMP | BPF_JEQ, value, 0, count);
    let answer = |action| instruction(BPF_RET, action, 0, 0);
    let fail = |errno: i32| answer(libc::SECCOMP_RET_ERRNO | errno as u32);
    // Other ABIs number their calls differently.
    let mut filter = vec![
        load(ARCH),
        instruction(BPF_JMP | BPF_JEQ, architecture, 1, 0),
        answer(libc::SECCOMP_RET_KILL_PROCESS),
        load(NUMBER),
        instruction(BPF_JMP | BPF_JGE, FIRST_X32_CALL, 0, 1),
        fail(libc::ENOSYS),
    ];
    for call in MISSING {
        filter.extend([skip_unless(call as u32, 1), fail(libc::ENOSYS)]);
    }
    for (call, argument, value) in REFUSED {
        filter.extend([load(NUMBER), skip_unless(call as u32, 3)]);
        filter.extend([load(argument), skip_unless(value, 1), fail(libc::EPERM)]);
    }
    filter.push(answer(libc::SECCOMP_RET_ALLOW));
    sys::process::install_filter(&mut filter)
}
