//! A software PKCS #11 token, provided by SoftHSM.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

use tempfile::TempDir;

use crate::{chancery::Build, interop};

const PIN: &str = "a PIN: 4711";

/// A token with a PIN, and no keys yet.
pub struct SoftToken {
    home: TempDir,
}

impl SoftToken {
    /// Initialises a token with this label.
    ///
    /// # Panics
    /// When SoftHSM is not installed.
    #[must_use]
    pub fn new(label: &str) -> Self {
        let token = Self {
            home: tempfile::tempdir().unwrap(),
        };
        let tokens = token.home.path().join("tokens");
        fs::create_dir(&tokens).unwrap();
        let configuration = format!("directories.tokendir = {}\n", tokens.display());
        fs::write(token.configuration(), configuration).unwrap();
        fs::write(token.pin_file(), format!("{PIN}\r\n")).unwrap();
        fs::set_permissions(token.pin_file(), fs::Permissions::from_mode(0o600)).unwrap();
        let made = Command::new(installed("bin/softhsm2-util"))
            .args(["--init-token", "--free", "--label", label])
            .args(["--so-pin", "the officer's", "--pin", PIN, "--module"])
            .arg(library())
            .env("SOFTHSM2_CONF", token.configuration())
            .output()
            .unwrap();
        assert!(made.status.success(), "{made:?}");
        token
    }

    /// Imports a PKCS #8 key file with SoftHSM's own tool.
    ///
    /// # Panics
    /// When the import fails.
    pub fn import(&self, token: &str, key: &Path, label: &str) {
        let id: String = label.bytes().map(|byte| format!("{byte:02x}")).collect();
        let imported = Command::new(installed("bin/softhsm2-util"))
            .args([
                "--token", token, "--label", label, "--id", &id, "--pin", PIN,
            ])
            .arg("--import")
            .arg(key)
            .arg("--module")
            .arg(library())
            .env("SOFTHSM2_CONF", self.configuration())
            .output()
            .unwrap();
        assert!(imported.status.success(), "{imported:?}");
    }

    /// The token's PKCS #11 URI, with access to its PIN.
    #[must_use]
    pub fn uri(&self, label: &str) -> String {
        format!(
            "{}&pin-source={}",
            Self::uri_without_pin(label),
            self.pin_file().display()
        )
    }

    /// The token's PKCS #11 URI without a PIN.
    #[must_use]
    pub fn uri_without_pin(label: &str) -> String {
        format!("pkcs11:token={label}?module-path={}", library().display())
    }

    /// Adds the environment with which `build` finds this token.
    #[must_use]
    pub fn connected(&self, build: Build) -> Build {
        build.with("SOFTHSM2_CONF", self.configuration())
    }

    /// The file with its PIN.
    #[must_use]
    pub fn pin_file(&self) -> PathBuf {
        self.home.path().join("pin")
    }

    fn configuration(&self) -> PathBuf {
        self.home.path().join("softhsm2.conf")
    }
}

fn library() -> PathBuf {
    installed("lib/softhsm/libsofthsm2.so")
}

/// A file of SoftHSM, from Debian's package or where `tests/clients/interop/tools.sh` put it.
fn installed(file: &str) -> PathBuf {
    let unpacked = interop::path("softhsm/usr").join(file);
    let places = [Path::new("/usr").join(file), unpacked];
    let found = places.iter().find(|path| path.exists());
    let found =
        found.unwrap_or_else(|| panic!("there is no SoftHSM: run `make setup NAME=interop`"));
    found.canonicalize().unwrap()
}
