//! The settings of the OAuth client that the cluster does not store: its secret, its redirect port and
//! further scopes.
//! They are saved in the profile, so that only the first `chancery login` needs options.

use std::path::Path;

use chancery_admin::Failure;
use chancery_client::v1;
use chancery_files::read_secret;
use serde::{Deserialize, Serialize};

use super::profile::write_private;

const FILE: &str = "login.json";

/// The locally saved settings of one OAuth client at one identity provider.
#[derive(Default, Serialize, Deserialize)]
pub struct ClientSettings {
    issuer: String,
    client_id: String,
    /// The redirect listener's port; 0 means any free port.
    pub port: u16,
    pub secret: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<String>,
    /// Whether the identity provider has been seen to end all of a person's logins when one refresh
    /// token is revoked. If true, a new login does not revoke that person's previous token, because
    /// that would end the new login too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revokes_all: bool,
    /// The provider's name, if the last login was a person's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub person_at: Option<String>,
}

impl ClientSettings {
    /// The options, and the saved values for those that are not given. What was saved for another
    /// provider or client is ignored, so a secret is never sent to another provider.
    pub fn load(
        directory: &Path,
        place: &v1::SignInPlace,
        port: Option<u16>,
        secret_file: Option<&Path>,
    ) -> Result<Self, Failure> {
        let saved = Self::saved(&directory.join(FILE))?;
        let saved = saved.filter(|it| it.issuer == place.issuer && it.client_id == place.client_id);
        let saved = saved.unwrap_or_default();
        Ok(Self {
            issuer: place.issuer.clone(),
            client_id: place.client_id.clone(),
            port: port.unwrap_or(saved.port),
            secret: secret_file.map(secret_in).transpose()?.or(saved.secret),
            person_at: None,
            ..saved
        })
    }

    /// The provider at which a person last logged in with this profile.
    pub fn last_person_at(directory: &Path) -> Result<Option<String>, Failure> {
        Ok(Self::saved(&directory.join(FILE))?.and_then(|it| it.person_at))
    }

    fn saved(file: &Path) -> Result<Option<Self>, Failure> {
        if !file.exists() {
            return Ok(None);
        }
        // The parser's message could quote the secret.
        serde_json::from_str(&read_secret(file)?).map_err(|_| {
            Failure::local(format_args!("`{}` is damaged", file.display())).next(
                "delete the damaged file, and give --port and --client-secret-file again if \
                     you need them",
            )
        })
    }

    /// Saves the settings in a file that only its owner can read.
    pub fn save(&self, directory: &Path) -> Result<(), Failure> {
        write_private(&directory.join(FILE), self)
    }
}

fn secret_in(file: &Path) -> Result<String, Failure> {
    // The error does not quote the argument, which may be the secret itself.
    if !file.exists() {
        return Err(
            Failure::usage("the file given with --client-secret-file does not exist")
                .next("save the client secret in a file, and give the name of that file"),
        );
    }
    let text = read_secret(file)?;
    let secret = text.trim();
    if secret.is_empty() || secret.starts_with('{') || secret.contains('\n') {
        return Err(Failure::usage(format_args!(
            "`{}` must contain only the client secret, on one line",
            file.display()
        )));
    }
    Ok(secret.to_owned())
}

#[cfg(test)]
mod tests {
    use chancery_files::managed::{replace_private, write_new_private};

    use super::*;

    #[test]
    fn saved_settings_apply_only_to_their_own_provider_and_client() {
        let profile = tempfile::tempdir().unwrap();
        let file = profile.path().join("secret");
        let load = |issuer: &str, client_id: &str, port, file| {
            let place = v1::SignInPlace {
                issuer: issuer.to_owned(),
                client_id: client_id.to_owned(),
                ..v1::SignInPlace::default()
            };
            ClientSettings::load(profile.path(), &place, port, file)
        };
        write_new_private(&file, b"").unwrap();
        for bad in ["\n", "{\"installed\": {}}", "id\nsecret"] {
            replace_private(&file, bad.as_bytes()).unwrap();
            assert!(load("a", "cli", None, Some(&*file)).is_err(), "{bad}");
        }
        let mistaken = load("a", "cli", None, Some(Path::new("s3cret")));
        assert!(!mistaken.err().unwrap().to_text().contains("s3cret"));

        replace_private(&file, b"s3cret\n").unwrap();
        let first = load("a", "cli", Some(8000), Some(&*file)).unwrap();
        first.save(profile.path()).unwrap();
        let later = |issuer, client_id, port| {
            let settings = load(issuer, client_id, port, None).unwrap();
            (settings.port, settings.secret)
        };
        assert_eq!(later("a", "cli", None), (8000, Some("s3cret".to_owned())));
        assert_eq!(later("a", "cli", Some(0)).0, 0);
        assert_eq!(later("b", "cli", None), (0, None));
        assert_eq!(later("a", "web", None), (0, None));
    }
}
