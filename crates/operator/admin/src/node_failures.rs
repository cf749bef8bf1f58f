//! The failures of the commands that work on a node's own files.

use chancery_admission::AdmissionError;
use chancery_backup::{BackupError, StartError};
use chancery_keystore::KeyError;

use crate::{Failure, Kind};

impl From<AdmissionError> for Failure {
    /// Converts the error without adding a remedy, because its message already includes one.
    fn from(error: AdmissionError) -> Self {
        let kind = match &error {
            AdmissionError::Name(_)
            | AdmissionError::Address(_)
            | AdmissionError::AddressNotNamed(_)
            | AdmissionError::Key(KeyError::Uri { .. })
            | AdmissionError::Settings(_) => Kind::Usage,
            AdmissionError::BadProof(_)
            | AdmissionError::OtherKeys(_)
            | AdmissionError::OtherRoot
            | AdmissionError::NotSwitched
            | AdmissionError::NotJoined(_)
            | AdmissionError::AlreadyJoined { .. }
            | AdmissionError::DataGone { .. }
            | AdmissionError::OtherData { .. }
            | AdmissionError::Version { .. }
            | AdmissionError::Untrusted(_) => Kind::Refused,
            _ => Kind::Local,
        };
        Self::new(kind, error)
    }
}

impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Self {
        let failure = Self::local(&error);
        match error {
            BackupError::CutOff | BackupError::Damaged(_) => failure.next(
                "use another backup; `chancery backup verify` checks whether a backup is \
                     intact",
            ),
            BackupError::KeyMissing | BackupError::WrongKey => {
                failure.next("set --key to the private key that `chancery backup key` created")
            }
            BackupError::AdminKey(_) => {
                Self::usage(&error).next("correct --replace-admin-key, and run the command again")
            }
            _ => failure,
        }
    }
}
impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Migration(_) => Self::refused(error),
            _ => Self::local(error),
        }
    }
}
impl From<KeyError> for Failure {
    fn from(error: KeyError) -> Self {
        AdmissionError::from(error).into()
    }
}
