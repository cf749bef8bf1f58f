//! Finds the model in a `multipart/form-data` request (RFC 7578).

use memchr::memmem;

/// The field `model`, or an empty string without one. `None` if the form is malformed or ambiguous.
pub(crate) fn model(content_type: &str, body: &[u8]) -> Option<String> {
    let delimiter = format!("\r\n--{}", parameter(content_type, "boundary")?);
    let finder = memmem::Finder::new(&delimiter);
    let mut rest = body
        .trim_ascii_start()
        .strip_prefix(delimiter.trim_start().as_bytes())?;
    let mut model = None;
    while !rest.starts_with(b"--") {
        let (part, tail) = rest.split_at_checked(finder.find(rest)?)?;
        let (headers, value) = part.split_at_checked(memmem::find(part, b"\r\n\r\n")? + 4)?;
        let headers = str::from_utf8(headers).ok()?;
        let mut headers = headers.lines().filter_map(|line| line.split_once(':'));
        let (_, disposition) =
            headers.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition"))?;
        if parameter(disposition, "name")? == "model"
            && (value.len() > 256 || model.replace(value).is_some())
        {
            return None;
        }
        rest = tail.get(delimiter.len()..)?;
    }
    String::from_utf8(model.unwrap_or_default().to_vec()).ok()
}

/// The value of a header's parameter, if it occurs exactly once.
pub(super) fn parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let pairs = header.split(';').filter_map(|pair| pair.split_once('='));
    let mut found = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
    let (_, value) = found.next()?;
    found
        .next()
        .is_none()
        .then(|| value.trim().trim_matches('"'))
}
