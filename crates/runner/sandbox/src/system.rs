//! The user, the devices and the system files that the program sees.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, IsTerminal},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use crate::{hiding, layout::Mount, paths::resolve, sys};

/// Shared read-only, where they exist.
pub(crate) const DIRECTORIES: &[&str] = &[
    "/bin",
    "/etc",
    "/gnu/store",
    "/lib",
    "/lib32",
    "/lib64",
    "/nix/store",
    "/opt",
    "/run/current-system",
    "/sbin",
    "/snap",
    "/sys",
    "/usr",
    "/var/cache/fontconfig",
    "/var/cache/man",
    "/var/lib/ca-certificates",
    "/var/lib/dictionaries-common",
    "/var/lib/dpkg",
    "/var/lib/gems",
    "/var/lib/ghc",
    "/var/lib/texmf",
];
pub(crate) const TEMPORARY: [&str; 3] = ["/dev/shm", "/tmp", "/var/tmp"];
const DEVICES: [&str; 6] = ["full", "null", "random", "tty", "urandom", "zero"];
const DEVICE_LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("ptmx", "pts/ptmx"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
];
/// Root's ID inside. User 0 cannot set up a nested namespace without capabilities.
const ROOT_INSIDE: u32 = 1000;

pub(crate) struct User {
    outside: u32,
    inside: u32,
    group: u32,
    /// Whether the user owns the kernel's settings, and so can change them without capabilities.
    pub(crate) is_root: bool,
}

impl User {
    pub(crate) fn current() -> Self {
        let (outside, group) = sys::process::user_and_group();
        Self {
            outside,
            inside: if outside == 0 { ROOT_INSIDE } else { outside },
            group,
            is_root: fs::metadata("/proc/sys").map_or(true, |settings| settings.uid() == outside),
        }
    }

    pub(crate) fn enter_namespace(&self) -> io::Result<()> {
        sys::process::unshare(libc::CLONE_NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write(
            "/proc/self/uid_map",
            format!("{} {} 1", self.inside, self.outside),
        )?;
        fs::write("/proc/self/gid_map", format!("{0} {0} 1", self.group))
    }

    /// `/etc/passwd` with an entry for this user, who may come from a directory service.
    fn passwd(&self) -> Vec<u8> {
        // Without the file, other users merely have no names inside.
        let mut passwd = fs::read("/etc/passwd").unwrap_or_default();
        let user = self.inside.to_string();
        let group = self.group;
        let has_id = |line: &[u8]| line.split(|byte| *byte == b':').nth(2) == Some(user.as_bytes());
        let is_listed = passwd.split(|byte| *byte == b'\n').any(has_id);
        if !is_listed || self.inside != self.outside {
            let name = env::var("USER").unwrap_or_else(|_| "agent".to_owned());
            let home = env::var("HOME").unwrap_or_default();
            let shell = env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned());
            let entry = format!("{name}:x:{user}:{group}::{home}:{shell}\n");
            passwd = [entry.into_bytes(), passwd].concat();
        }
        passwd
    }
}

/// The system's files that differ inside, with their contents.
pub(crate) fn files(user: &User) -> Vec<(PathBuf, Vec<u8>)> {
    // Without the host's name, only `localhost` resolves.
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let hosts = format!(
        "127.0.0.1 localhost\n::1 localhost\n127.0.0.1 {}\n",
        host.trim()
    );
    let services = "passwd: files\ngroup: files\nhosts: files dns\n";
    let generated = [
        ("/etc/hosts", hosts.into()),
        ("/etc/nsswitch.conf", services.into()),
        ("/etc/passwd", user.passwd()),
        ("/etc/profile", profile()),
        ("/etc/resolv.conf", "nameserver 127.0.0.1\n".into()),
    ];
    let generated = generated.map(|(path, text)| (path.into(), text));
    generated.into_iter().chain(ssh_configuration()).collect()
}

/// Returns the sandbox's `/etc/profile`: the host's, wrapped so that it keeps the inherited `PATH`.
///
/// Debian's profile resets `PATH`, and the agent's home has no profile that restores it. Agents
/// that run each command in a login shell would otherwise not find the user's toolchains.
fn profile() -> Vec<u8> {
    // A shell would skip an unreadable profile too.
    let own = fs::read("/etc/profile").unwrap_or_default();
    let restore = b"\nPATH=${chancery_path:+$chancery_path:}$PATH\nunset chancery_path\n";
    [b"chancery_path=$PATH\n", own.as_slice(), restore].concat()
}

/// Copies of the files that ssh includes. It refuses the originals, whose owner appears as nobody.
fn ssh_configuration() -> BTreeMap<PathBuf, Vec<u8>> {
    let directory = Path::new("/etc/ssh");
    let mut copies = BTreeMap::new();
    let mut pending = vec![directory.join("ssh_config")];
    while let Some(path) = pending.pop().map(|path| resolve(&path).path) {
        let is_public = path
            .metadata()
            .is_ok_and(|file| file.is_file() && file.mode() & 0o004 != 0);
        let is_system = DIRECTORIES
            .iter()
            .any(|directory| path.starts_with(directory));
        // A file that is not copied stays as it is, and ssh reports it.
        if is_public
            && is_system
            && !copies.contains_key(&path)
            && let Ok(text) = fs::read_to_string(&path)
        {
            for pattern in text.lines().flat_map(included_patterns) {
                pending.extend(hiding::matches(&directory.join(pattern)));
            }
            copies.insert(path, text.into());
        }
    }
    copies
}

/// The arguments of a line of ssh's configuration, if it is an `Include`.
fn included_patterns(line: &str) -> Vec<&str> {
    let mut words = line.split_whitespace();
    match words.next() {
        Some(keyword) if keyword.eq_ignore_ascii_case("include") => {
            words.map(|word| word.trim_matches('"')).collect()
        }
        _ => Vec::new(),
    }
}

/// The contents of `/dev`. Of the machine's terminals, it has only the program's own.
pub(crate) fn devices() -> Vec<(PathBuf, Mount)> {
    let dev = Path::new("/dev");
    let mut mounts = vec![(dev.join("pts"), Mount::Terminals)];
    for device in DEVICES.map(|name| dev.join(name)) {
        if device.exists() {
            mounts.push((device, Mount::ReadOnly));
        }
    }
    mounts.extend(DEVICE_LINKS.map(|(name, to)| (dev.join(name), Mount::Link(to.into()))));
    // ttyname(3) finds it under this name.
    mounts.extend(terminal().map(|path| (dev.join("console"), Mount::Replaced(path))));
    mounts
}

/// The terminal of a standard stream. `None` if it has no name here, and then there is no `/dev/console`.
fn terminal() -> Option<PathBuf> {
    let streams = [
        io::stdin().is_terminal(),
        io::stdout().is_terminal(),
        io::stderr().is_terminal(),
    ];
    let stream = format!(
        "/proc/self/fd/{}",
        streams.iter().position(|&is_terminal| is_terminal)?
    );
    let path = fs::read_link(&stream).ok()?;
    let open = fs::metadata(stream).ok()?;
    let named = path.metadata().ok()?;
    ((open.dev(), open.ino()) == (named.dev(), named.ino())).then_some(path)
}
