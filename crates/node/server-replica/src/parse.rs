//! Parses the fields of messages into the model's types. A field that cannot be parsed is the
//! client's fault, and the answer names it.

use std::{fmt::Display, str::FromStr};

use chancery_credential::{KeyThumbprint, Subject};
use chancery_server_listener::caller::refuse;
use chancery_wire::{reasons::ReasonCode, v1};
use tonic::{Code, Status};

/// The largest public key that is accepted, DER bytes.
const MAX_SPKI_BYTES: usize = 1024;

/// The `INVALID_FIELD` error for a field that is missing or malformed.
pub fn invalid(field: &str, why: impl Display) -> Status {
    refuse(
        Code::InvalidArgument,
        ReasonCode::INVALID_FIELD,
        format!("`{field}` cannot be used: {why}"),
        "correct the field and send the request again",
    )
}

/// Parses a field with `FromStr`. An error names the field.
pub fn field<T>(name: &str, text: &str) -> Result<T, Status>
where
    T: FromStr,
    T::Err: Display,
{
    text.parse().map_err(|error: T::Err| invalid(name, error))
}

/// Like [`field`], but an empty field is `None`.
pub fn optional<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<Option<T>, Status> {
    (!text.is_empty()).then(|| field(name, text)).transpose()
}

/// Parses a list, naming the entry that is wrong.
pub fn list<T>(name: &str, texts: &[String]) -> Result<Vec<T>, Status>
where
    T: FromStr,
    T::Err: Display,
{
    texts
        .iter()
        .enumerate()
        .map(|(position, text)| {
            let why = |error: T::Err| invalid(&format!("{name}[{position}]"), error);
            text.parse().map_err(why)
        })
        .collect()
}

/// Like [`list`], but accepts at most `most` entries.
pub fn short_list<T>(name: &str, texts: &[String], most: usize) -> Result<Vec<T>, Status>
where
    T: FromStr,
    T::Err: Display,
{
    if texts.len() > most {
        let why = format!(
            "the list has {} entries, but a token can have at most {most}",
            texts.len()
        );
        return Err(invalid(name, why));
    }
    list(name, texts)
}

/// Unwraps a required request field, or fails with `INVALID_FIELD`.
pub fn required<T>(name: &str, value: Option<T>) -> Result<T, Status> {
    value.ok_or_else(|| invalid(name, "the field is required"))
}

/// The thumbprints of public keys, each a `SubjectPublicKeyInfo` (RFC 5280) with no bytes after it.
pub fn public_keys(name: &str, keys: &[Vec<u8>]) -> Result<Vec<KeyThumbprint>, Status> {
    keys.iter()
        .enumerate()
        .map(|(position, der)| {
            public_key(der).map_err(|why| invalid(&format!("{name}[{position}]"), why))
        })
        .collect()
}

pub fn public_key(der: &[u8]) -> Result<KeyThumbprint, String> {
    use x509_parser::prelude::FromDer;
    if der.len() > MAX_SPKI_BYTES {
        return Err(format!(
            "the key has {} bytes, but at most {MAX_SPKI_BYTES} are accepted",
            der.len()
        ));
    }
    let (rest, _) = x509_parser::x509::SubjectPublicKeyInfo::from_der(der)
        .map_err(|error| format!("the key is not a DER-encoded SubjectPublicKeyInfo ({error})"))?;
    if rest.is_empty() {
        Ok(KeyThumbprint::of_spki(der))
    } else {
        Err("there are extra bytes after the SubjectPublicKeyInfo".to_owned())
    }
}

/// Parses the target of a suspension or revocation: an agent, owner, grant set or everything.
pub fn subject(message: Option<v1::Subject>) -> Result<Subject, Status> {
    use v1::subject::Subject as Wire;
    match required("subject", message.and_then(|subject| subject.subject))? {
        Wire::Agent(id) => Ok(Subject::Agent(field("subject.agent", &id)?)),
        Wire::Owner(name) => Ok(Subject::Owner(field("subject.owner", &name)?)),
        Wire::GrantSet(name) => Ok(Subject::GrantSet(field("subject.grant_set", &name)?)),
        Wire::Everything(true) => Ok(Subject::Everything),
        Wire::Everything(false) => Err(invalid(
            "subject.everything",
            "the value is false: set it to true, or name another subject",
        )),
    }
}

/// Validates a requested page size: 0 means 100, and more than 1,000 is an error.
pub fn page_size(requested: u32) -> Result<usize, Status> {
    match requested {
        0 => Ok(100),
        1..=1000 => Ok(requested as usize),
        _ => Err(invalid(
            "page_size",
            format!("{requested} is more than the maximum of 1000"),
        )),
    }
}
