//! Why a sandbox could not be set up, and what to do about it.

use std::{env, fmt, fs, io, path::Path};

use serde::{Deserialize, Serialize};

/// A failure to isolate. The program was not started.
#[derive(Debug, Serialize, Deserialize)]
pub struct Error {
    pub message: String,
    pub remedy: String,
    /// Whether this machine refuses isolation, whatever the plan.
    pub is_unavailable: bool,
}

impl Error {
    pub(crate) fn new(message: impl fmt::Display, remedy: &str) -> Self {
        Self {
            message: message.to_string(),
            remedy: remedy.to_owned(),
            is_unavailable: false,
        }
    }

    pub(crate) fn of_path(path: &Path, error: &io::Error) -> Self {
        Self::new(
            format_args!("`{}`: {error}", path.display()),
            "check that the path exists, and that you have access to it",
        )
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

pub(crate) trait Context<T> {
    /// For a step that depends on the kernel and its security policy.
    fn during(self, step: &str) -> Result<T, Error>;
    /// For a step that depends on a path.
    fn at(self, path: &Path) -> Result<T, Error>;
}

impl<T> Context<T> for io::Result<T> {
    fn during(self, step: &str) -> Result<T, Error> {
        // A setting that cannot be read only makes the remedy less specific.
        let sysctl = |name: &str| fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok();
        self.map_err(|error| {
            let known = remedy(&error, sysctl);
            let unknown = "run `chancery doctor --isolation` to check this machine";
            Error {
                message: format!("{step}: {error}"),
                is_unavailable: known.is_some(),
                remedy: known.unwrap_or_else(|| unknown.to_owned()),
            }
        })
    }

    fn at(self, path: &Path) -> Result<T, Error> {
        self.map_err(|error| Error::of_path(path, &error))
    }
}

fn remedy(error: &io::Error, sysctl: impl Fn(&str) -> Option<String>) -> Option<String> {
    let is = |name, value| sysctl(name).is_some_and(|actual| actual.trim() == value);
    let remedy = match error.raw_os_error() {
        Some(libc::ENOSPC | libc::EUSERS) => {
            "a limit on namespaces was reached: ask an administrator to raise \
             user.max_user_namespaces and the other user.max_*_namespaces with sysctl"
        }
        Some(libc::EPERM | libc::EACCES) if is("apparmor_restrict_unprivileged_userns", "1") => {
            return Some(apparmor_remedy(&env::current_exe().unwrap_or_default()));
        }
        Some(libc::EPERM) if is("unprivileged_userns_clone", "0") => {
            "ask an administrator to run `sysctl kernel.unprivileged_userns_clone=1`"
        }
        Some(libc::EPERM | libc::EACCES) => {
            "a container or a security policy forbids namespaces here: run on the host, or \
             restrict the container itself, as docs/guides/isolation.md describes"
        }
        Some(libc::ENOSYS | libc::EINVAL) => {
            "isolation needs Linux 5.12 or newer, with user namespaces and seccomp"
        }
        _ => return None,
    };
    Some(remedy.to_owned())
}

fn apparmor_remedy(binary: &Path) -> String {
    // The path stands in a shell's single quotes, and in a pattern, where `?` matches any character.
    let is_special = |letter: char| !letter.is_alphanumeric() && !"/._-+ ".contains(letter);
    let binary = binary.display().to_string().replace(is_special, "?");
    format!(
        "AppArmor restricts user namespaces. To allow them for this program, run: echo 'abi <abi/4.0>, \
         profile chancery \"{binary}\" flags=(unconfined) {{ userns, }}' | sudo tee \
         /etc/apparmor.d/chancery && sudo apparmor_parser -r /etc/apparmor.d/chancery"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_names_the_setting_that_forbids_namespaces() {
        let denied = io::Error::from_raw_os_error(libc::EPERM);
        assert!(
            remedy(&denied, |_| Some("1\n".into()))
                .unwrap()
                .contains("AppArmor")
        );
        assert!(
            remedy(&denied, |_| Some("0\n".into()))
                .unwrap()
                .contains("userns_clone")
        );
        assert!(remedy(&denied, |_| None).unwrap().contains("container"));
    }

    #[test]
    fn the_apparmor_profile_names_the_binary_and_stays_one_shell_word() {
        let remedy = apparmor_remedy(Path::new("/home/o'hara/my bin/chancery"));
        assert!(remedy.contains(r#"profile chancery "/home/o?hara/my bin/chancery" flags"#));
        assert_eq!(remedy.matches('\'').count(), 2);
    }
}
