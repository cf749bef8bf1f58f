//! The common format of the request file and the join bundle: a JSON object with its kind and its
//! version. Unknown members are rejected.

use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::error::AdmissionError;

/// A kind of file: a request or a join bundle.
pub(super) trait Document: Serialize + DeserializeOwned {
    /// The value of the JSON field `kind`, which identifies this type of file.
    const KIND: &'static str;
    /// The name of the kind in errors.
    const NAME: &'static str;
    /// The format version that this build reads and writes, in the JSON field `version`.
    const VERSION: u64;
}

/// The text of the file: indented JSON, which operators can read too.
pub(super) fn write<D: Document>(document: &D) -> Result<String, AdmissionError> {
    let failed = |why: &str| AdmissionError::malformed("(in memory)", D::NAME, why);
    let value = serde_json::to_value(document).map_err(|error| failed(&error.to_string()))?;
    let Value::Object(members) = value else {
        return Err(failed("the document is not a JSON object"));
    };
    let mut whole = serde_json::Map::new();
    whole.insert("kind".to_owned(), D::KIND.into());
    whole.insert("version".to_owned(), D::VERSION.into());
    whole.extend(members);
    let mut text =
        serde_json::to_string_pretty(&whole).map_err(|error| failed(&error.to_string()))?;
    text.push('\n');
    Ok(text)
}

/// Parses the text of the file `origin`. The kind and the version are checked first, so
/// that a file of a newer version is reported as newer and not as malformed.
pub(super) fn parse<D: Document>(origin: &str, text: &str) -> Result<D, AdmissionError> {
    let malformed = |why: String| AdmissionError::malformed(origin, D::NAME, why);
    let value: Value = serde_json::from_str(text).map_err(|error| malformed(error.to_string()))?;
    let Value::Object(mut members) = value else {
        return Err(malformed("the file is not a JSON object".to_owned()));
    };
    match members.remove("kind") {
        Some(Value::String(kind)) if kind == D::KIND => {}
        Some(kind) => {
            return Err(malformed(format!(
                "the file's `kind` field is {kind}, not \"{}\"",
                D::KIND
            )));
        }
        None => return Err(malformed("the file's `kind` field is missing".to_owned())),
    }
    match members.remove("version").as_ref().and_then(Value::as_u64) {
        Some(version) if version == D::VERSION => {}
        Some(found) => {
            return Err(AdmissionError::Version {
                path: origin.to_owned(),
                expected: D::NAME,
                found,
                known: D::VERSION,
            });
        }
        None => {
            return Err(malformed(
                "the file's `version` field is missing or is not a number".to_owned(),
            ));
        }
    }
    serde_json::from_value(Value::Object(members)).map_err(|error| malformed(error.to_string()))
}
