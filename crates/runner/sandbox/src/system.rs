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
            is_root: fs::metadata("/proc/sys").map_or(true, |it| it.uid() == outside),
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
    fn passwd(&self) -> String {
        let mut passwd = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let (user, group) = (self.inside.to_string(), self.group);
        let is_listed = passwd.lines().any(|it| it.split(':').nth(2) == Some(&user));
        if !is_listed || self.inside != self.outside {
            let name = env::var("USER").unwrap_or_else(|_| "agent".to_owned());
            let home = env::var("HOME").unwrap_or_default();
            let shell = env::var("SHELL").unwrap_or_else(|_| "/bin/sh".to_owned());
            passwd.insert_str(0, &format!("{name}:x:{user}:{group}::{home}:{shell}\n"));
        }
        passwd
    }
}

/// The system's files that differ inside, with their contents.
pub(crate) fn files(user: &User) -> Vec<(PathBuf, String)> {
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let hosts = format!(
        "127.0.0.1 localhost\n::1 localhost\n127.0.0.1 {}\n",
        host.trim()
    );
    let services = "passwd: files\ngroup: files\nhosts: files dns\n";
    let generated = [
        ("/etc/hosts", hosts),
        ("/etc/nsswitch.conf", services.to_owned()),
        ("/etc/passwd", user.passwd()),
        ("/etc/profile", profile()),
        ("/etc/resolv.conf", "nameserver 127.0.0.1\n".to_owned()),
    ];
    let generated = generated.map(|(path, text)| (path.into(), text));
    generated.into_iter().chain(ssh_configuration()).collect()
}

/// Returns the sandbox's `/etc/profile`: the host's, wrapped so that it keeps the inherited `PATH`.
///
/// Debian's profile resets `PATH`, and the agent's home has no profile that restores it. Agents
/// that run each command in a login shell would otherwise not find the user's toolchains.
fn profile() -> String {
    let own = fs::read("/etc/profile").unwrap_or_default();
    format!(
        "chancery_path=$PATH\n{}\nPATH=${{chancery_path:+$chancery_path:}}$PATH\nunset chancery_path\n",
        String::from_utf8_lossy(&own)
    )
}

/// Copies of the files that ssh includes. It refuses the originals, whose owner appears as nobody.
fn ssh_configuration() -> BTreeMap<PathBuf, String> {
    let (directory, mut copies) = (Path::new("/etc/ssh"), BTreeMap::new());
    let mut pending = vec![directory.join("ssh_config")];
    while let Some(path) = pending.pop().map(|it| resolve(&it).path) {
        let is_public = path
            .metadata()
            .is_ok_and(|it| it.is_file() && it.mode() & 0o004 != 0);
        let is_system = DIRECTORIES.iter().any(|it| path.starts_with(it));
        if is_public
            && is_system
            && !copies.contains_key(&path)
            && let Ok(text) = fs::read_to_string(&path)
        {
            for mut words in text.lines().map(str::split_whitespace) {
                if words
                    .next()
                    .is_some_and(|it| it.eq_ignore_ascii_case("include"))
                {
                    pending.extend(
                        words.flat_map(|it| hiding::matches(&directory.join(it.trim_matches('"')))),
                    );
                }
            }
            copies.insert(path, text);
        }
    }
    copies
}

/// The contents of `/dev`. Of the machine's terminals, it has only the program's own.
pub(crate) fn devices() -> Vec<(PathBuf, Mount)> {
    let dev = Path::new("/dev");
    let mut mounts = vec![(dev.join("pts"), Mount::Terminals)];
    let devices = DEVICES.iter().map(|name| dev.join(name));
    mounts.extend(
        devices
            .filter(|it| it.exists())
            .map(|it| (it, Mount::ReadOnly)),
    );
    mounts.extend(DEVICE_LINKS.map(|(name, to)| (dev.join(name), Mount::Link(to.into()))));
    // ttyname(3) finds it under this name.
    mounts.extend(terminal().map(|it| (dev.join("console"), Mount::Replaced(it))));
    mounts
}

fn terminal() -> Option<PathBuf> {
    let streams = [
        io::stdin().is_terminal(),
        io::stdout().is_terminal(),
        io::stderr().is_terminal(),
    ];
    let stream = format!("/proc/self/fd/{}", streams.iter().position(|&it| it)?);
    let path = fs::read_link(&stream).ok()?;
    let (open, named) = (fs::metadata(stream).ok()?, path.metadata().ok()?);
    ((open.dev(), open.ino()) == (named.dev(), named.ino())).then_some(path)
}
