//! The option with which `restore` and `recover` replace the keys of admins.

use std::path::PathBuf;

use chancery_admin::{Failure, key_file::public_key};
use chancery_backup::Operators;
use chancery_client::Profile;
use chancery_credential::{KeyThumbprint, PrincipalName};
use clap::Args;

/// Options that say which operators control the restored or recovered cluster.
#[derive(Debug, Clone, Args)]
pub struct OperatorArgs {
    /// An operator's profile. The new cluster starts suspended, and only that operator can resume
    /// it. If none of the profile's nodes is reachable, the profile is updated to point to the new
    /// cluster
    #[arg(long, env = "CHANCERY_PROFILE", value_name = "DIR")]
    pub profile: Option<PathBuf>,
    /// Replace all keys of the admin NAME with the public key in FILE, and also give that admin the
    /// responder role. Create the key with `chancery operator key`. Repeat for several admins.
    /// Without --profile, only the first of these admins can resume the new cluster
    #[arg(long = "replace-admin-key", value_name = "NAME=FILE", value_parser = name_and_file)]
    replacements: Vec<(PrincipalName, PathBuf)>,
}

fn name_and_file(text: &str) -> Result<(PrincipalName, PathBuf), String> {
    let parts = text.split_once('=').filter(|(_, file)| !file.is_empty());
    let (name, file) = parts.ok_or("expected NAME=FILE, such as alice=profile/identity.pub")?;
    let name = name.parse().map_err(|error| format!("{error}"))?;
    Ok((name, file.into()))
}

impl OperatorArgs {
    pub const fn replaces_keys(&self) -> bool {
        !self.replacements.is_empty()
    }

    /// Reads the public keys given with `--replace-admin-key`, and the profile's key.
    pub fn read(&self) -> Result<Operators, Failure> {
        let mut admin_keys: Vec<(PrincipalName, KeyThumbprint)> = Vec::new();
        for (name, file) in &self.replacements {
            if admin_keys.iter().any(|(earlier, _)| earlier == name) {
                let twice = format_args!("--replace-admin-key names {name} twice");
                return Err(Failure::usage(twice).next(
                    "give each admin one key now, and add others later with `chancery operator \
                     update`",
                ));
            }
            admin_keys.push((name.clone(), KeyThumbprint::of_spki(&public_key(file)?)));
        }
        Ok(Operators {
            restorer: self.key_of_profile(),
            admin_keys,
        })
    }

    /// The thumbprint of the profile's key, or `None` if the profile has no readable key.
    fn key_of_profile(&self) -> Option<KeyThumbprint> {
        let key = Profile::load(self.profile.as_deref()?).ok()?.identity?;
        let identity = chancery_admin::profile::read_identity(&key).ok()?;
        Some(identity.key_thumbprint())
    }
}

/// Names, separated by commas.
pub fn listed(names: &[PrincipalName]) -> String {
    Vec::from_iter(names.iter().map(PrincipalName::as_str)).join(", ")
}
