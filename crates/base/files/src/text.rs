//! Decodes text, whichever program saved it.

use encoding_rs::{DecoderResult, Encoding, UTF_8};
use thiserror::Error;
use zeroize::Zeroizing;

/// Why bytes cannot be decoded as text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum NotText {
    /// This line is neither valid UTF-8 nor UTF-16. It may use a legacy code page.
    #[error("line {0} has a character that is neither UTF-8 nor UTF-16: save the file as UTF-8")]
    Encoding(usize),
    /// The bytes are binary: DER, an archive, a picture.
    #[error(
        "the file is binary, but text is expected: convert a DER key or certificate to PEM with \
         `openssl pkey -inform DER` or `openssl x509 -inform DER`"
    )]
    Binary,
}

/// The text in `bytes`: UTF-8, or UTF-16 with a byte order mark.
/// Byte order marks are dropped, also between files that were joined, and every
/// line ends with a line feed. The text may be a secret, and is wiped when dropped.
///
/// # Errors
/// The bytes are binary, or the named line is in neither encoding.
pub fn decode(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    let encoding = Encoding::for_bom(bytes).map_or(UTF_8, |(encoding, _)| encoding);
    let mut decoder = encoding.new_decoder_with_bom_removal();
    let room = decoder
        .max_utf8_buffer_length_without_replacement(bytes.len())
        .ok_or(NotText::Binary)?;
    // The capacity suffices for the whole text: a buffer that grows would leave an unwiped copy
    // behind.
    let mut text = Zeroizing::new(String::with_capacity(room));
    let (result, _) = decoder.decode_to_string_without_replacement(bytes, &mut text, true);
    if text.contains('\0') {
        return Err(NotText::Binary);
    }
    if result != DecoderResult::InputEmpty {
        // A first byte of 0x30 (an ASN.1 sequence) suggests DER, so report a binary file.
        let is_binary = bytes.first() == Some(&0x30);
        let line = text.matches('\n').count().saturating_add(1);
        return Err(if is_binary {
            NotText::Binary
        } else {
            NotText::Encoding(line)
        });
    }
    Ok(plain_lines(text))
}

/// Removes byte order marks at the beginning of lines, and makes every line end a line feed.
fn plain_lines(text: Zeroizing<String>) -> Zeroizing<String> {
    if !text.contains(['\r', '\u{feff}']) {
        return text;
    }
    let mut plain = Zeroizing::new(String::with_capacity(text.len()));
    let mut letters = text.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '\r' if letters.peek() == Some(&'\n') => {}
            '\r' => plain.push('\n'),
            '\u{feff}' if plain.is_empty() || plain.ends_with('\n') => {}
            letter => plain.push(letter),
        }
    }
    plain
}

/// Normalizes PEM (RFC 7468) for strict parsers: removes the byte order marks, indentation,
/// trailing spaces and empty lines that editors and clipboards add.
#[must_use]
pub fn pem_lines(text: &str) -> Zeroizing<String> {
    let mut lines = Zeroizing::new(String::with_capacity(text.len().saturating_add(1)));
    for line in text.split(['\n', '\r']) {
        let line = line.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        if !line.is_empty() {
            lines.push_str(line);
            lines.push('\n');
        }
    }
    lines
}
