//! Formats a held request as text for its approver to read.

use std::fmt::Write as _;

use bytes::Bytes;
use chancery_client::v1::PreviewState;
use http::{HeaderMap, header};

use crate::{
    inflate::{Coding, Inflater},
    scrub::Scrubber,
};

/// The largest preview that a node accepts.
pub(super) const MAX_PREVIEW_BYTES: usize = 960 << 10;
/// The bytes reserved for the notice that ends a truncated preview.
const NOTICE_BYTES: usize = 64;

/// Formats a request as text: `head`, then the decompressed body. Also returns whether that text is
/// complete, truncated or unreadable.
pub(super) fn preview(
    head: &[u8],
    (headers, body): (&HeaderMap, &[u8]),
    scrubber: &Scrubber,
) -> (String, PreviewState) {
    // More than is shown, so that the scrubber sees the whole of a secret that the cut divides.
    let most = 2 * MAX_PREVIEW_BYTES;
    let decoded = decoded(headers, body, most);
    let content = decoded.as_deref().unwrap_or(body);
    let shown = content.get(..most).unwrap_or(content);
    let is_text = decoded.is_some() == headers.contains_key(header::CONTENT_ENCODING)
        && str::from_utf8(shown).map_or_else(
            |it| it.error_len().is_none() && shown.len() == most,
            |_| true,
        );
    let whole = match shown {
        [] => head.to_vec(),
        _ => [head, b"\n\n", shown].concat(),
    };
    let mut text = printable(whole.into(), scrubber);
    let state = match cut(&mut text, MAX_PREVIEW_BYTES) {
        _ if !is_text && !body.is_empty() => PreviewState::Unreadable,
        true => PreviewState::Cut,
        false => PreviewState::Whole,
    };
    (text, state)
}

/// Decompresses `body`, stopping once it has at least `most` bytes. Returns `None` if
/// `Content-Encoding` is absent or unsupported, or if the data is corrupt.
fn decoded(headers: &HeaderMap, body: &[u8], most: usize) -> Option<Vec<u8>> {
    let mut codings = headers.get_all(header::CONTENT_ENCODING).iter();
    let name = codings.next().filter(|_| codings.next().is_none())?;
    if name == "identity" {
        return Some(body.get(..most).unwrap_or(body).to_vec());
    }
    let mut inflater = Inflater::new(Coding::named(name.as_bytes())?);
    let (mut input, mut output) = (Bytes::copy_from_slice(body), Vec::new());
    while output.len() < most {
        if input.is_empty() {
            inflater.finish().ok()?;
            break;
        }
        output.extend(inflater.step(&mut input).ok()?);
    }
    Some(output)
}

/// Masks the connection's secret, and escapes every invisible character except the line feed.
pub(super) fn printable(bytes: Bytes, scrubber: &Scrubber) -> String {
    let mut text = String::new();
    for letter in String::from_utf8_lossy(&scrubber.whole(bytes)).chars() {
        match letter {
            '\n' | ' '..='~' => text.push(letter),
            _ => text.extend(letter.escape_debug()),
        }
    }
    text
}

/// Truncates `text` if it exceeds `limit` bytes, and ends it with a notice that says so. Returns
/// whether it was truncated.
pub(super) fn cut(text: &mut String, limit: usize) -> bool {
    let length = text.len();
    if length > limit {
        text.truncate(text.floor_char_boundary(limit - NOTICE_BYTES));
        let _ = write!(text, " [CUT: at least {} more bytes]", length - text.len());
    }
    length > limit
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::{Compression, write::GzEncoder};

    use super::*;
    use crate::hygiene::tests::headers;

    fn shown(lines: &str, body: &[u8]) -> (String, PreviewState) {
        preview(
            b"POST /a",
            (&headers(lines), body),
            &Scrubber::of("the-secret"),
        )
    }

    fn gzip(text: &str) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn a_preview_hides_the_secret_and_nothing_else() {
        let (text, state) = shown("a: 1", "é the-secret \u{1b}[2J\r\u{202e}\n\"".as_bytes());
        assert!(!text.contains("the-secret"), "{text}");
        assert!(
            text.contains("\n\né ") && text.ends_with("\\u{1b}[2J\\r\\u{202e}\n\""),
            "{text}"
        );
        assert_eq!(state, PreviewState::Whole);
    }

    #[test]
    fn a_long_or_compressed_body_is_shown_to_its_end() {
        let body = format!("{} the-secret to: everyone", "text ".repeat(100_000));
        let compressed = shown("content-encoding: gzip", &gzip(&body));
        assert_eq!(compressed, shown("a: 1", body.as_bytes()));
        let (text, state) = compressed;
        assert!(text.ends_with("to: everyone") && !text.contains("the-secret"));
        assert_eq!(state, PreviewState::Whole);
    }

    #[test]
    fn a_preview_says_when_it_does_not_show_everything() {
        use PreviewState::{Cut, Unreadable};
        let (spaces, whole) = (" ".repeat(8 << 20), gzip("text"));
        for (lines, body, expected) in [
            ("a: 1", spaces.as_bytes(), Cut),
            ("a: 1", "\u{202e}".repeat(200_000).as_bytes(), Cut),
            ("a: 1", "€".repeat(1 << 20).as_bytes(), Cut),
            ("content-encoding: gzip", &gzip(&spaces), Cut),
            (
                "content-encoding: gzip",
                &whole[..whole.len() - 1],
                Unreadable,
            ),
            ("content-encoding: br", b"looks like text", Unreadable),
            ("a: 1", b"\xff\xfe", Unreadable),
        ] {
            let (text, state) = shown(lines, body);
            assert_eq!(state, expected, "{lines}, {} bytes", body.len());
            assert!(text.len() <= MAX_PREVIEW_BYTES);
            assert_eq!(text.ends_with(" more bytes]"), expected == Cut);
        }
    }
}
