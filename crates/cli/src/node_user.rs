//! Temporarily switches a command that runs as root to the Unix user who owns the node's directory.
//!
//! Files that the command creates under `sudo` then belong to that user. The switch also prevents a
//! symlink attack, in which that user redirects root's writes to files that the user cannot write.

use std::{
    fs,
    marker::PhantomData,
    os::unix::fs::{MetadataExt as _, lchown},
    path::Path,
};

use chancery_admin::Failure;
use chancery_admission::PEER_KEY_FILE;
use chancery_files::managed::create_private_directory;
use chancery_machine::stderr;
use rustix::{
    io::Result as SystemResult,
    process::{Gid, Uid, getegid, geteuid, getgroups},
    thread::{
        CapabilitySet, capabilities, set_capabilities, set_thread_groups, set_thread_res_gid,
        set_thread_res_uid,
    },
};

/// The user that the Debian package creates for the node. Its home is the node's directory.
const PACKAGE_USER: &str = "chancery";

/// A guard that makes the current thread act as another Unix user until it is dropped. Threads that
/// are started in the meantime stay that user for their whole life. The guard has no effect unless
/// the process runs as root.
#[must_use = "the thread is root again when this is dropped"]
pub struct ActingUser {
    /// The group and supplementary groups to restore when this value is dropped. `None` if the user
    /// was not changed.
    previous: Option<(Gid, Vec<Gid>)>,
    /// Makes this type `!Send`, because the user is changed for only one thread.
    _not_send: PhantomData<*const ()>,
}

/// Switches this thread to the user who owns `directory`, a node's directory or a profile. The
/// thread can then write only where that user may.
pub fn act_as_owner(directory: &Path) -> ActingUser {
    if let Some(user) = untrusted_link_owner(directory) {
        return ActingUser::switch_to(user);
    }
    let acting = ActingUser::switch_to(owner(directory));
    // Keep root's ability to read any file. A passphrase file, or the path to a container's volume,
    // may be accessible only to root.
    acting.keep(CapabilitySet::DAC_READ_SEARCH);
    acting
}

/// Like [`act_as_owner`], for a command that may create the node.
///
/// If `directory` is the home of the Debian package's `chancery` user and has no node yet, this
/// first makes that user its owner. It does so only if the directory is missing or belongs to root,
/// as a newly mounted disk does.
pub fn act_as_new_owner(directory: &Path) -> Result<ActingUser, Failure> {
    let is_unclaimed =
        geteuid().is_root() && owner(directory).0 == 0 && !directory.join(PEER_KEY_FILE).exists();
    if is_unclaimed && let Some((uid, gid)) = package_user(&read("/etc/passwd"), directory) {
        create_private_directory(directory)?;
        let given = lchown(directory.join("."), Some(uid), Some(gid));
        given.map_err(|error| Failure::of_file(directory, error))?;
    }
    Ok(act_as_owner(directory))
}

/// Makes new files belong to the node's user, but keeps root's privileges: a node that is started
/// as root may need them for a low port or a key file.
pub fn create_files_as_owner(directory: &Path) -> ActingUser {
    let acting = ActingUser::switch_to(owner(directory));
    acting.keep(CapabilitySet::all());
    acting
}

impl ActingUser {
    fn switch_to((uid, gid): (u32, u32)) -> Self {
        let mut acting = Self {
            previous: None,
            _not_send: PhantomData,
        };
        if !geteuid().is_root() || uid == 0 {
            return acting;
        }
        acting.previous = Some((getegid(), getgroups().unwrap_or_default()));
        let (gid, groups) = groups_of(&read("/etc/passwd"), &read("/etc/group"), uid, gid);
        let groups = Vec::from_iter(groups.into_iter().map(Gid::from_raw));
        // Change only the effective IDs. The real and saved user IDs stay root's, so that the user
        // cannot attach to this thread with `ptrace`.
        let switched = set_thread_groups(&groups)
            .and_then(|()| set_thread_res_gid(None, Gid::from_raw(gid), None))
            .and_then(|()| set_thread_res_uid(None, Uid::from_raw(uid), None));
        if let Err(error) = switched {
            acting.switch_back();
            stderr::write_line(format!(
                "warning: cannot act as the directory's owner, user {uid} ({error}), so new files \
                 will belong to root"
            ));
        }
        acting
    }

    /// Re-enables these Linux capabilities after a switch of user, as far as the process is
    /// permitted to have them.
    fn keep(&self, privileges: CapabilitySet) {
        if self.previous.is_some()
            && let Ok(mut sets) = capabilities(None)
        {
            sets.effective = sets.permitted & privileges;
            // Ignore a failure. An operation that needs a missing capability reports its own error.
            let _ = set_capabilities(None, sets);
        }
    }

    fn switch_back(&mut self) {
        if let Some((gid, groups)) = self.previous.take() {
            // A failure leaves the thread with fewer permissions, which is safe.
            let _: SystemResult<()> = set_thread_res_uid(None, Uid::ROOT, None)
                .and_then(|()| set_thread_res_gid(None, gid, None))
                .and_then(|()| set_thread_groups(&groups));
        }
    }
}

impl Drop for ActingUser {
    fn drop(&mut self) {
        self.switch_back();
    }
}

/// Returns the user and group IDs of the node's owner. They come from the node's key file if it
/// exists, because a node may run as root in another user's directory. Otherwise they come from the
/// directory, or from its nearest existing parent.
fn owner(directory: &Path) -> (u32, u32) {
    let directory = std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned());
    let key = directory.join(PEER_KEY_FILE).symlink_metadata().ok();
    let key = key.filter(fs::Metadata::is_file);
    let found = key.or_else(|| directory.ancestors().find_map(|it| it.metadata().ok()));
    found.map_or((0, 0), |found| (found.uid(), found.gid()))
}

/// If the path contains a symbolic link that belongs to neither root nor the caller of `sudo`,
/// returns the user and group IDs of its owner. That user chose where the path leads, so it must be
/// followed with that user's permissions.
fn untrusted_link_owner(directory: &Path) -> Option<(u32, u32)> {
    let caller = std::env::var("SUDO_UID").ok();
    let caller = caller.and_then(|uid| uid.parse().ok());
    // Remove any trailing slash by rebuilding the path. With the slash, `symlink_metadata` would
    // follow a link in the last component.
    let directory: std::path::PathBuf = directory.components().collect();
    (directory.ancestors())
        .filter_map(|path| path.symlink_metadata().ok())
        .filter(|it| it.is_symlink() && it.uid() != 0 && Some(it.uid()) != caller)
        .last()
        .map(|link| (link.uid(), link.gid()))
}

fn read(path: &str) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

/// The fields of each line of passwd(5) or group(5).
fn records(text: &str) -> impl Iterator<Item = Vec<&str>> {
    text.lines().map(|line| line.split(':').collect())
}

/// The user and group IDs of the Debian package's user, if `directory` is that user's home.
fn package_user(passwd: &str, directory: &Path) -> Option<(u32, u32)> {
    let directory = std::path::absolute(directory).ok()?;
    records(passwd).find_map(|fields| match fields[..] {
        [PACKAGE_USER, _, uid, gid, _, home, _] if directory == Path::new(home) => {
            Some((uid.parse().ok()?, gid.parse().ok()?))
        }
        _ => None,
    })
}

/// Returns a user's primary group and supplementary groups. The user may need a supplementary group
/// to access a PKCS #11 hardware token. A user who is not in `passwd` gets only the group
/// `file_gid`.
fn groups_of(passwd: &str, group: &str, uid: u32, file_gid: u32) -> (u32, Vec<u32>) {
    let listed = records(passwd).find_map(|fields| match fields[..] {
        [name, _, id, gid, ..] if id.parse() == Ok(uid) => Some((name, gid.parse().ok()?)),
        _ => None,
    });
    let Some((name, gid)) = listed else {
        return (file_gid, Vec::new());
    };
    let groups = records(group).filter_map(|fields| match fields[..] {
        [_, _, gid, members] if members.split(',').any(|it| it == name) => gid.parse().ok(),
        _ => None,
    });
    (gid, groups.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nnonsense\n\
        chancery:x:998:997::/var/lib/chancery:/usr/sbin/nologin\nwww:x:33:33::/var/www:/bin/sh\n";

    #[test]
    fn the_package_user_is_found_only_for_its_own_home_directory() {
        let user = |directory| package_user(PASSWD, Path::new(directory));
        assert_eq!(user("/var/lib/chancery/"), Some((998, 997)));
        assert_eq!(user("/var/lib/chancery-gateway"), None);
        assert_eq!(user("/var/www"), None);
    }

    #[test]
    fn a_user_in_passwd_gets_its_own_groups_and_any_other_user_gets_the_files_group() {
        let group = "root:x:0:\ntss:x:105:www,chancery\nadm:x:4:chancery-agent\n";
        assert_eq!(groups_of(PASSWD, group, 998, 0), (997, vec![105]));
        assert_eq!(groups_of(PASSWD, group, 7411, 7412), (7412, vec![]));
    }
}
