//! Reads fields from a query or a URL-encoded form, in which `a[b]` is a member and `a[]` a list.

use std::borrow::Cow;

use percent_encoding::percent_decode;

use super::{Field, Found, Location, Step, is_similar};

pub(super) fn read_body(body: &[u8], fields: &[Field]) -> Result<Found, String> {
    // Many servers parse JSON or XML whatever the content type says.
    let first_name = body.split(|it| *it == b'=').next().unwrap_or_default();
    if first_name.starts_with(b"[")
        || !first_name
            .iter()
            .all(|it| it.is_ascii_graphic() && !b"{\"</#".contains(it))
    {
        return Err("the content type says that the body is a form, but it is not".to_owned());
    }
    read(body, fields)
}

/// Whether a server that parses every body as a form would find one of the fields in this JSON.
pub(super) fn is_hidden_in(json: &[u8], fields: &[Field]) -> bool {
    let mut pairs = json.split(|it| *it == b'&').skip(1);
    pairs.any(|pair| pair.contains(&b'=') && read(pair, fields) != Ok(Found::new()))
}

pub(super) fn read(form: &[u8], fields: &[Field]) -> Result<Found, String> {
    let mut found = Found::new();
    for pair in form.split(|it| *it == b'&').filter(|it| !it.is_empty()) {
        let (name, value) = split(pair);
        take(&name, || decoded(value), fields, &mut found)?;
        // Some servers also separate fields with semicolons.
        for hidden in pair.split(|it| *it == b';').skip(1) {
            let name = split(hidden).0;
            if let Some(field) = fields.iter().find(|it| is_named(it, &name) != Ok(false)) {
                return Err(field.ambiguous());
            }
        }
    }
    Ok(found)
}

/// Keeps the value if `name` is one of the fields.
pub(super) fn take<'a>(
    name: &str,
    value: impl Fn() -> Cow<'a, [u8]>,
    fields: &[Field],
    found: &mut Found,
) -> Result<(), String> {
    if name.eq_ignore_ascii_case("_method") {
        return Err("the field `_method` overrides the method: remove it".to_owned());
    }
    for (index, field) in fields.iter().enumerate() {
        if is_named(field, name)? {
            field.keep(index, field.text(&value())?, found)?;
        }
    }
    Ok(())
}

fn split(pair: &[u8]) -> (String, &[u8]) {
    let mut parts = pair.splitn(2, |it| *it == b'=');
    let name = decoded(parts.next().unwrap_or_default());
    (
        String::from_utf8_lossy(&name).into_owned(),
        parts.next().unwrap_or_default(),
    )
}

fn decoded(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'+') {
        return percent_decode(text).into();
    }
    let spaced: Vec<u8> = text
        .iter()
        .map(|&it| if it == b'+' { b' ' } else { it })
        .collect();
    Cow::Owned(percent_decode(&spaced).collect())
}

/// Whether `name` is the field. Fails if only some servers would think so.
fn is_named(field: &Field, name: &str) -> Result<bool, String> {
    if field.location == Location::Header {
        return Ok(false);
    }
    let trimmed = name.trim_start_matches(['[', ']']);
    let mut is_exact = trimmed == name;
    let mut parts = trimmed.split('[');
    for (depth, step) in field.steps.iter().enumerate() {
        let Some(sent) = parts.next() else {
            // `a=1&a=2` is a list too.
            is_exact &= *step == Step::EachElement && depth + 1 == field.steps.len();
            break;
        };
        let part = if depth == 0 {
            Some(sent)
        } else {
            sent.strip_suffix(']')
        };
        is_exact &= match step {
            // PHP reads an unclosed bracket as an underscore.
            Step::Key(key)
                if !is_similar(sent, key) && (name.contains(']') || !is_similar(name, key)) =>
            {
                return Ok(false);
            }
            Step::Key(key) => part == Some(key.as_str()),
            Step::EachElement => part.is_some_and(|it| it.bytes().all(|it| it.is_ascii_digit())),
        };
    }
    match is_exact && parts.next().is_none() {
        true => Ok(true),
        false => Err(field.ambiguous()),
    }
}
