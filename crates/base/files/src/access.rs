//! Checks which users can read a private key besides its owner.

use std::{
    fs::Metadata,
    os::unix::fs::{MetadataExt, PermissionsExt},
};

/// An environment variable that Kubernetes sets in every container, used to detect a pod.
const KUBERNETES: &str = "KUBERNETES_SERVICE_HOST";

/// The process that reads a key.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Reader {
    user: u32,
    in_kubernetes: bool,
}

impl Reader {
    pub(crate) fn this_process() -> Self {
        Self {
            user: rustix::process::geteuid().as_raw(),
            in_kubernetes: std::env::var_os(KUBERNETES).is_some_and(|host| !host.is_empty()),
        }
    }

    /// Returns a key file's permission bits if they grant too much access, and `None` otherwise.
    ///
    /// A group may read the key in two cases, in which the process has no other way to read it.
    /// Another user owns the file and shares it through its group, as secrets are mounted for a
    /// process that is not root. Or the platform sets the group's bits on everything that it
    /// mounts: `fsGroup` does so in a pod, on the node's own files too, and only the pod has
    /// that group.
    pub(crate) fn exposed(self, file: &Metadata) -> Option<u32> {
        let mode = file.permissions().mode() & 0o777;
        let is_shared = self.user != 0 && file.uid() != self.user;
        let allowed = if self.in_kubernetes {
            0o770
        } else if is_shared {
            0o740
        } else {
            0o700
        };
        (mode & !allowed != 0).then_some(mode)
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, Permissions};

    use super::*;

    #[test]
    fn a_group_readable_key_is_accepted_only_when_the_process_needs_group_access() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let owner = file.as_file().metadata().unwrap().uid();
        let [root, itself, other] = [0, owner, owner + 1000];
        let exposed = |mode, user, in_kubernetes| {
            let reader = Reader {
                user,
                in_kubernetes,
            };
            fs::set_permissions(file.path(), Permissions::from_mode(mode)).unwrap();
            reader.exposed(&file.as_file().metadata().unwrap())
        };
        for (mode, user, in_kubernetes, is_exposed) in [
            (0o600, itself, false, false),
            (0o640, itself, false, true),
            (0o640, root, false, true),
            // Shared through its group, which may read the file and not replace it.
            (0o440, other, false, false),
            (0o640, other, false, false),
            (0o660, other, false, true),
            // `fsGroup`: on a mounted secret, and on a volume with the node's own keys.
            (0o640, root, true, false),
            (0o660, itself, true, false),
            (0o644, other, true, true),
            (0o604, other, false, true),
        ] {
            let found = exposed(mode, user, in_kubernetes);
            let case = format!("{mode:o} read by {user}, Kubernetes: {in_kubernetes}");
            assert_eq!(found, is_exposed.then_some(mode), "{case}");
        }
    }
}
