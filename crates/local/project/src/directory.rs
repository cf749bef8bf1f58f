//! The project around the working directory. An agent can have written anything in it.

use std::{env, path::PathBuf};

use chancery_admin::Failure;
use chancery_supervisor::outside::{Writable, first_line, http_url};

pub(crate) const GITHUB: &str = "github.com";

pub(crate) struct Project {
    /// The top of the git repository, or else the working directory.
    pub(crate) directory: PathBuf,
    pub(crate) git_directory: Option<PathBuf>,
    /// The URL of `origin`, which may hold a password.
    origin: Option<String>,
    upstream: Option<String>,
}

impl Project {
    /// Also adds the project to `projects`, from which no program is run.
    pub(crate) fn find(projects: &mut Writable) -> Result<Self, Failure> {
        let here = env::current_dir()
            .map_err(|error| Failure::local(format_args!("the working directory: {error}")))?;
        let home = env::home_dir().and_then(|it| it.canonicalize().ok());
        let is_too_wide = |it: &std::path::Path| {
            home.as_ref().is_some_and(|home| home.starts_with(it))
                || env::temp_dir().starts_with(it)
        };
        let problem = match here.to_str() {
            _ if is_too_wide(&here) => {
                Some("would expose your home directory or your temporary files")
            }
            None => Some("is not valid UTF-8"),
            Some(_) => None,
        };
        if let Some(problem) = problem {
            return Err(Failure::usage(format_args!(
                "the working directory `{}` {problem}",
                here.display()
            ))
            .next("change to a project's directory"));
        }
        // A home directory may be a repository of dotfiles.
        let mut above = here.ancestors().take_while(|it| !is_too_wide(it));
        let top = above.find(|it| it.join(".git").exists());
        let directory = top.unwrap_or(&here).to_owned();
        projects.add([&directory]);
        let program = top.and_then(|_| projects.find_git());
        let git = |arguments: &[&str]| {
            first_line(projects.git(program.as_ref()?, &here)?.args(arguments))
        };
        let common = git(&["rev-parse", "--git-common-dir"]);
        Ok(Self {
            git_directory: common.and_then(|it| here.join(it).canonicalize().ok()),
            origin: git(&["remote", "get-url", "origin"]),
            upstream: git(&["remote", "get-url", "upstream"]),
            directory,
        })
    }

    pub(crate) fn origin_digest(&self) -> Option<String> {
        self.origin.as_deref().map(crate::plan::digest)
    }

    /// Like [`Self::remote`], but for the git remote named `upstream`.
    pub(crate) fn upstream(&self, hosts: &[String]) -> Option<String> {
        remote_name(self.upstream.as_ref()?, hosts)
    }

    /// `origin` as `HOST/OWNER/NAME`, if it is at one of `hosts`.
    pub(crate) fn remote(&self, hosts: &[String]) -> Option<String> {
        remote_name(self.origin.as_ref()?, hosts)
    }
}

fn remote_name(url: &str, hosts: &[String]) -> Option<String> {
    let without_port = |host: &str| host.split(':').next().unwrap_or(host).to_owned();
    let urls = Vec::from_iter(
        hosts
            .iter()
            .map(|it| (without_port(it), format!("https://{it}/"))),
    );
    let url = http_url(url, &urls).unwrap_or_else(|| url.to_owned());
    let (authority, path) = url.split_once("://")?.1.split_once('/')?;
    let host = authority.rsplit('@').next()?.to_ascii_lowercase();
    let path = path.trim_end_matches('/');
    let name = format!("{host}/{}", path.strip_suffix(".git").unwrap_or(path));
    repository_name(&name)
        .ok()
        .filter(|it| hosts.contains(&host) && *it == name)
}

/// Completes `OWNER/NAME` to `HOST/OWNER/NAME`. Its characters have no meaning in a grant.
pub fn repository_name(text: &str) -> Result<String, String> {
    let is_name = |name: &str| {
        let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_.".contains(it);
        (1..=100).contains(&name.len()) && name.chars().all(is_plain) && !matches!(name, "." | "..")
    };
    match Vec::from_iter(text.split('/'))[..] {
        [owner, name] if is_name(owner) && is_name(name) => Ok(format!("{GITHUB}/{text}")),
        [host, owner, name] if host.split(':').chain([owner, name]).all(is_name) => {
            Ok(text.to_owned())
        }
        _ => Err("expected OWNER/NAME or HOST/OWNER/NAME, such as `acme/app`".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_proposes_one_plain_repository_at_a_known_host() {
        let hosts = [GITHUB.to_owned(), "git.test:3000".to_owned()];
        for url in [
            "https://github.com/acme/app.git",
            "https://ada:secret@GitHub.com/acme/app/",
            "git@github.com:acme/app.git",
            "ssh://git@ssh.github.com:443/acme/app",
        ] {
            assert_eq!(
                remote_name(url, &hosts).unwrap(),
                "github.com/acme/app",
                "{url}"
            );
        }
        assert_eq!(
            remote_name("git@git.test:a/b", &hosts).unwrap(),
            "git.test:3000/a/b"
        );
        for url in [
            "https://github.com.evil.test/acme/app",
            "https://github.com@evil.test/acme/app",
            "https://github.com/acme/*",
            "https://github.com/acme/app) ANY /",
            "https://github.com/acme/app,branch=main",
            "https://github.com/acme",
            "https://github.com/acme/..",
            "../other",
        ] {
            assert_eq!(remote_name(url, &hosts), None, "{url}");
        }
    }
}
