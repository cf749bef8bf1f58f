//! The loopback interface, and passing descriptors between processes.

use std::{
    io,
    mem::zeroed,
    net::{IpAddr, UdpSocket},
    os::{
        fd::{AsRawFd, OwnedFd, RawFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    process::Command,
};

use super::{check, owned};

/// Makes a request whose argument, `ifreq` or `in6_ifreq`, has 16 bytes and then a value.
fn configure(socket: &str, request: libc::c_ulong, head: &[u8], value: &[u8]) -> io::Result<()> {
    let socket = UdpSocket::bind(socket)?;
    let mut argument = head.to_vec();
    argument.resize(libc::IFNAMSIZ, 0);
    argument.extend(value);
    argument.resize(size_of::<libc::ifreq>(), 0);
    // SAFETY: the buffer is as large as either structure, and these requests follow no pointer.
    check(unsafe { libc::ioctl(socket.as_raw_fd(), request as _, argument.as_mut_ptr()) })
}

pub(crate) fn raise_loopback() -> io::Result<()> {
    let flags = (libc::IFF_UP as i16).to_ne_bytes();
    configure("0.0.0.0:0", libc::SIOCSIFFLAGS, b"lo", &flags)
}

pub(crate) fn add_loopback_address(alias: usize, address: IpAddr) -> io::Result<()> {
    match address {
        IpAddr::V4(address) => {
            let name = format!("lo:{alias}");
            let family = (libc::AF_INET as u16).to_ne_bytes();
            let set = |request, octets: [u8; 4]| {
                let value = [family.as_slice(), &[0; 2], &octets].concat();
                configure("0.0.0.0:0", request, name.as_bytes(), &value)
            };
            set(libc::SIOCSIFADDR, address.octets())?;
            set(libc::SIOCSIFNETMASK, [255; 4])
        }
        IpAddr::V6(address) => {
            let prefix_length = 128_u32;
            let interface = 1_u32;
            let value = [prefix_length.to_ne_bytes(), interface.to_ne_bytes()].concat();
            configure("[::]:0", libc::SIOCSIFADDR, &address.octets(), &value)
        }
    }
}

/// A control message with one descriptor.
#[repr(C)]
struct Rights {
    header: libc::cmsghdr,
    fd: RawFd,
}

/// Calls `transfer` with a message of one byte and `fd`. Returns the descriptor that it holds then.
fn with_message(fd: RawFd, transfer: impl Fn(&mut libc::msghdr) -> isize) -> io::Result<RawFd> {
    // SAFETY: zero is valid for all fields.
    let mut rights: Rights = unsafe { zeroed() };
    // SAFETY: zero is valid for all fields.
    let mut message: libc::msghdr = unsafe { zeroed() };
    rights.header.cmsg_len = (size_of::<libc::cmsghdr>() + size_of::<RawFd>()) as _;
    rights.header.cmsg_level = libc::SOL_SOCKET;
    rights.header.cmsg_type = libc::SCM_RIGHTS;
    rights.fd = fd;
    let mut byte = 0_u8;
    let mut data = libc::iovec {
        iov_base: (&raw mut byte).cast(),
        iov_len: 1,
    };
    message.msg_iov = &raw mut data;
    message.msg_iovlen = 1;
    message.msg_control = (&raw mut rights).cast();
    message.msg_controllen = size_of::<Rights>() as _;
    check(transfer(&mut message) as i64)?;
    match rights.fd {
        0.. => Ok(rights.fd),
        _ => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

pub(crate) fn send(channel: &UnixStream, fd: &OwnedFd) -> io::Result<()> {
    // SAFETY: the message's buffers outlive the call.
    let transfer = |message: &mut _| unsafe {
        libc::sendmsg(channel.as_raw_fd(), message, libc::MSG_NOSIGNAL)
    };
    with_message(fd.as_raw_fd(), transfer).map(drop)
}

pub(crate) fn receive(channel: &UnixStream) -> io::Result<OwnedFd> {
    let channel = channel.as_raw_fd();
    let flags = libc::MSG_CMSG_CLOEXEC;
    // SAFETY: the message's buffers outlive the call, and a received descriptor is new.
    unsafe {
        owned(with_message(-1, |message| {
            libc::recvmsg(channel, message, flags)
        })?)
    }
}

/// Lets only this command's process inherit `channel`. Dropping the command closes it here.
pub(crate) fn pass(command: &mut Command, channel: UnixStream) {
    // SAFETY: `fcntl` is async-signal-safe.
    unsafe { command.pre_exec(move || check(libc::fcntl(channel.as_raw_fd(), libc::F_SETFD, 0))) };
}

/// A duplicate of the descriptor that [`pass`] has left open.
pub(crate) fn inherited(fd: RawFd) -> io::Result<UnixStream> {
    // SAFETY: the call returns a new descriptor.
    unsafe { owned(libc::fcntl(fd, libc::F_DUPFD_CLOEXEC, 3)) }.map(UnixStream::from)
}

/// Makes the kernel send this process `SIGIO` when `channel` becomes readable.
pub(crate) fn signal_input(channel: &UnixStream) -> io::Result<()> {
    let fd = channel.as_raw_fd();
    // SAFETY: these commands take no pointer.
    unsafe {
        check(libc::fcntl(fd, libc::F_SETOWN, libc::getpid()))?;
        check(libc::fcntl(fd, libc::F_SETFL, libc::O_ASYNC))
    }
}
