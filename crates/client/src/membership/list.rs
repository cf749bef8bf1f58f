//! The members that a client has learned, and the file that keeps them across restarts.

use std::{
    io::{self, Write as _},
    path::{Path, PathBuf},
};

use chancery_credential::ConsistencyToken;
use chancery_files::{MAX_KEY_FILE, durable, read};
use chancery_wire::v1;
use serde::{Deserialize, Serialize};

use crate::pin::ClusterId;

/// The file in which clients save the cluster's members. It is a cache: a client ignores a file
/// that is damaged, or that was written for other endpoints than its own.
pub const MEMBERS_FILE: &str = "members.toml";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) address: String,
    pub(super) voter: bool,
    pub(super) check_only: bool,
}

/// The membership at one revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MemberList {
    /// The configured endpoints from which the list was learned.
    seeds: Vec<String>,
    pub(super) cluster_id: ClusterId,
    pub(super) revision: u64,
    pub(super) removed: Vec<String>,
    pub(super) members: Vec<Member>,
}

impl MemberList {
    /// Builds the list from a node's response; `None` if that has no valid consistency token.
    pub(super) fn new(seeds: &[String], response: v1::ListMembersResponse) -> Option<Self> {
        let state: ConsistencyToken = response.consistency_token.parse().ok()?;
        let members = response.members.into_iter().map(|member| Member {
            address: member.address,
            voter: member.voter,
            check_only: member.check_only,
        });
        Some(Self {
            seeds: seeds.to_vec(),
            cluster_id: ClusterId(state.lineage),
            revision: state.revision.0,
            removed: response.removed,
            members: members.collect(),
        })
    }

    /// The seeds that were not removed. If any was removed, all other members are appended.
    pub(super) fn endpoints(&self) -> Vec<String> {
        let mut endpoints = self.seeds.clone();
        endpoints.retain(|seed| !self.removed.contains(seed));
        if endpoints.len() < self.seeds.len() {
            endpoints.extend(self.learned().cloned());
        }
        endpoints
    }

    /// The addresses of the members that are not seeds.
    fn learned(&self) -> impl Iterator<Item = &String> {
        let addresses = self.members.iter().map(|member| &member.address);
        addresses.filter(|address| !self.seeds.contains(address))
    }

    /// Whether this list differs from `previous`, or from the seeds if there is no previous list.
    pub(super) fn differs_from(&self, previous: Option<&Self>) -> bool {
        match previous {
            Some(it) => {
                (it.cluster_id, &it.members, &it.removed)
                    != (self.cluster_id, &self.members, &self.removed)
            }
            None => self.learned().next().is_some() || self.endpoints() != self.seeds,
        }
    }

    /// The newest list that was saved for these seeds.
    pub(super) fn load(directory: &Path, seeds: &[String]) -> Option<Self> {
        paths(directory)
            .filter_map(|path| toml::from_str::<Self>(&read(&path, MAX_KEY_FILE).ok()?).ok())
            .filter(|list| list.seeds == seeds && !list.members.is_empty())
            .max_by_key(|list| (list.cluster_id, list.revision))
    }

    /// Saves the list in `directory`, or else in `$STATE_DIRECTORY`. Returns whether that worked.
    pub(super) fn save(&self, directory: &Path) -> bool {
        paths(directory).any(|path| self.write(&path).is_ok())
    }

    /// Replaces the file atomically, because several processes may share a profile.
    fn write(&self, path: &Path) -> io::Result<()> {
        let text = toml::to_string(self).map_err(io::Error::other)?;
        let unique = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
        let temporary = path.with_extension(format!("{unique:016x}.tmp"));
        durable::replace(path, &temporary, 0o666, |file| {
            file.write_all(text.as_bytes())
        })
        .map(drop)
    }
}

/// The possible paths of the members file: in `directory`, then in `$STATE_DIRECTORY`. A systemd
/// service often has a read-only profile.
fn paths(directory: &Path) -> impl Iterator<Item = PathBuf> {
    let state = std::env::var_os("STATE_DIRECTORY").unwrap_or_default();
    let state = std::env::split_paths(&state).find(|path| path.is_absolute());
    let directories = [Some(directory.to_owned()), state].into_iter().flatten();
    directories.map(|directory| directory.join(MEMBERS_FILE))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::membership) fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    /// Builds a list from space-separated names. Only `n…` members vote; `checker…` ones do not
    /// mint.
    pub(in crate::membership) fn list(seeds: &str, members: &str, removed: &str) -> MemberList {
        let member = |address: String| Member {
            voter: address.starts_with('n'),
            check_only: address.starts_with("checker"),
            address,
        };
        MemberList {
            seeds: words(seeds),
            cluster_id: "1-0000000000000001".parse().unwrap(),
            revision: 10,
            removed: words(removed),
            members: words(members).into_iter().map(member).collect(),
        }
    }

    #[test]
    fn members_are_added_to_the_endpoints_only_if_a_seed_was_removed() {
        assert_eq!(list("balancer", "n2 n3", "n1").endpoints(), ["balancer"]);
        assert_eq!(list("n1", "n1 n2", "").endpoints(), ["n1"]);
        assert_eq!(list("n1 n3", "n2 n3", "n1").endpoints(), ["n3", "n2"]);
    }

    #[test]
    fn a_member_list_equal_to_the_seeds_is_not_saved() {
        assert!(!list("n1 n2", "n1 n2", "").differs_from(None));
        assert!(list("n1", "n1 n2", "").differs_from(None));
        assert!(list("n1 n2", "n2", "n1").differs_from(None));
    }
}
