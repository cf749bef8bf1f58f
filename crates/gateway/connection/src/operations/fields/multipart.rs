//! Reads fields from `multipart/form-data` (RFC 7578). It accepts only what ordinary clients send,
//! because parsers disagree on everything else.

use std::borrow::Cow;

use memchr::memmem;

use super::{Field, Found, form};

pub(super) fn read(content_type: &str, body: &[u8], fields: &[Field]) -> Result<Found, String> {
    let mut found = Found::new();
    each_part(content_type, body, |name, is_plain, value| {
        let before = found.len();
        form::take(name, || Cow::Borrowed(value), fields, &mut found)?;
        match is_plain || found.len() == before {
            true => Ok(()),
            false => Err(format!("`{name:.64}` must be a plain text field")),
        }
    })?;
    Ok(found)
}

/// Calls `visit` with each part's name, whether it is plain text, and its content.
pub(in crate::operations) fn each_part(
    content_type: &str,
    body: &[u8],
    mut visit: impl FnMut(&str, bool, &[u8]) -> Result<(), String>,
) -> Result<(), String> {
    let malformed = || "the multipart form is malformed or ambiguous".to_owned();
    let delimiter = format!("--{}", boundary(content_type).ok_or_else(malformed)?);
    let finder = memmem::Finder::new(&delimiter);
    let mut rest = body
        .trim_ascii_start()
        .strip_prefix(delimiter.as_bytes())
        .ok_or_else(malformed)?;
    while !rest
        .strip_prefix(b"--")
        .is_some_and(|it| it.trim_ascii().is_empty())
    {
        let (part, tail) = finder
            .find(rest)
            .and_then(|at| rest.split_at_checked(at))
            .ok_or_else(malformed)?;
        let (name, is_plain, value) = split(part).ok_or_else(malformed)?;
        visit(name, is_plain, value)?;
        rest = tail.get(delimiter.len()..).unwrap_or_default();
    }
    Ok(())
}

/// The text of a form's field `name`, which is empty if the form lacks it.
///
/// # Errors
/// Why servers could read the form in different ways.
pub fn multipart_text(content_type: &str, body: &[u8], name: &str) -> Result<String, String> {
    let found = read(content_type, body, &[format!("body.{name}").parse()?])?;
    let text = found.first().and_then(|(_, value)| value.as_str());
    Ok(text.unwrap_or_default().to_owned())
}

fn boundary(content_type: &str) -> Option<&str> {
    let mut parameters = content_type.split(';').map(str::trim);
    let written = parameters.find_map(|it| it.strip_prefix("boundary="))?;
    let value = unquoted(written);
    let others: &[u8] = if value == written { b"-_.+" } else { b"-_.+=" };
    let is_plain = value
        .bytes()
        .all(|it| it.is_ascii_alphanumeric() || others.contains(&it));
    let is_only = content_type
        .to_ascii_lowercase()
        .matches("boundary=")
        .count()
        == 1;
    (is_plain && is_only && !value.is_empty()).then_some(value)
}

fn unquoted(text: &str) -> &str {
    text.strip_prefix('"')
        .and_then(|it| it.strip_suffix('"'))
        .unwrap_or(text)
}

/// A part's name, whether it is plain text as opposed to a file, and its content.
fn split(part: &[u8]) -> Option<(&str, bool, &[u8])> {
    let part = part.strip_prefix(b"\r\n")?.strip_suffix(b"\r\n")?;
    let (head, rest) = part.split_at_checked(memmem::find(part, b"\r\n\r\n")?)?;
    let (mut name, mut is_plain) = (None, true);
    for line in str::from_utf8(head).ok()?.split("\r\n") {
        let (header, value) = line
            .split_once(':')
            .filter(|_| !line.contains(char::is_control))?;
        let value = value.trim();
        match header.to_ascii_lowercase().as_str() {
            "content-disposition" if name.is_none() => {
                let mut parameters = value.strip_prefix("form-data;")?.split(';').map(str::trim);
                name = Some(unquoted(parameters.next()?.strip_prefix("name=")?));
                for parameter in parameters {
                    // A file's name may have a semicolon, but not what looks like the part's name.
                    let continues_name =
                        !is_plain && !parameter.to_ascii_lowercase().starts_with("name");
                    (continues_name || parameter.starts_with("filename")).then_some(())?;
                    is_plain = false;
                }
            }
            "content-type" => {
                is_plain &= match value.replace(' ', "").to_ascii_lowercase().as_str() {
                    "text/plain" | "text/plain;charset=utf-8" => true,
                    "text/plain;charset=us-ascii" | "text/plain;charset=iso-8859-1" => {
                        rest.is_ascii()
                    }
                    _ => false,
                };
            }
            "content-transfer-encoding" => is_plain &= matches!(value, "binary" | "8bit"),
            "content-length" => {}
            _ => return None,
        }
    }
    let name = name.filter(|it| !it.is_empty() && !it.contains(['"', '\\', '%', '=', ' ', ',']))?;
    Some((name, is_plain, rest.get(4..)?))
}
