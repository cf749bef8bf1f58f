//! Reads the keys of a `DeleteObjects` request.

use quick_xml::{Reader, escape::unescape, events::Event};

use crate::operations::{Unclassified, fields::MAX_VALUES, operation::invalid};

pub(super) fn keys(body: &[u8]) -> Result<Vec<String>, Unclassified> {
    let keys = str::from_utf8(body).ok().and_then(read);
    keys.filter(|it| !it.is_empty()).ok_or_else(|| {
        invalid("the body must be a plain XML `Delete` of 1 to 1,000 keys, without comments, CDATA or a DTD")
    })
}

/// Accepts only what SDKs write. XML parsers disagree on how comments and CDATA join a text.
fn read(text: &str) -> Option<Vec<String>> {
    let mut reader = Reader::from_str(text);
    let (mut keys, mut depth, mut objects) = (Vec::new(), 0_usize, 0);
    loop {
        match reader.read_event().ok()? {
            Event::Start(element) => match (depth, element.name().as_ref()) {
                (0, "Delete") => depth = 1,
                (1, "Object") if objects == keys.len() && objects < MAX_VALUES => {
                    (depth, objects) = (2, objects + 1)
                }
                (1, "Quiet") | (2, "Key" | "VersionId" | "ETag" | "LastModifiedTime" | "Size") => {
                    let span = reader.read_to_end(element.name()).ok()?;
                    let content = text
                        .get(span.start as usize..span.end as usize)
                        .filter(|it| !it.contains('<'))?;
                    if element.name().as_ref() == "Key" {
                        (keys.len() < objects).then_some(())?;
                        keys.push(unescape(content).ok()?.into_owned());
                    }
                }
                _ => return None,
            },
            Event::End(_) => depth = depth.checked_sub(1)?,
            Event::Text(space) if space.trim_ascii().is_empty() => {}
            Event::Decl(declaration) => {
                let is_utf8 = declaration
                    .encoding()
                    .is_none_or(|it| it.is_ok_and(|it| it.eq_ignore_ascii_case("utf-8")));
                is_utf8.then_some(())?;
            }
            // The reader's positions do not count a byte order mark.
            Event::Eof => {
                return (depth == 0 && objects == keys.len() && !text.starts_with('\u{feff}'))
                    .then_some(keys);
            }
            _ => return None,
        }
    }
}
