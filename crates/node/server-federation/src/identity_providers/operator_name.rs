//! Escapes the characters of an email address that an operator's name cannot contain.
//!
//! Every character of a name may occur in an address, so the escape character is `@`, which an
//! address contains only once: `o'brien@example.org` becomes `o@27brien@example.org`.

use std::fmt::Write as _;

/// `address` with each byte of its local part that a name cannot contain written as `@` and two
/// hexadecimal digits. Text that does not contain exactly one `@` is returned unchanged.
#[must_use]
pub fn escape_address(address: &str) -> String {
    let parts = address.split_once('@');
    let Some((local, domain)) = parts.filter(|(_, domain)| !domain.contains('@')) else {
        return address.to_owned();
    };
    let mut name = String::new();
    for byte in local.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-') {
            name.push(char::from(byte));
        } else {
            // Writing to a string cannot fail.
            let _ = write!(name, "@{byte:02x}");
        }
    }
    format!("{name}@{domain}")
}

/// Whether `text` is the escaped form of a different address, whose name it must not take.
pub(super) fn is_escaped_address(text: &str) -> bool {
    unescaped(text).is_some_and(|address| address != text && escape_address(&address) == text)
}

fn unescaped(name: &str) -> Option<String> {
    let (local, domain) = name.rsplit_once('@')?;
    let mut pieces = local.split('@');
    let mut bytes = pieces.next()?.as_bytes().to_vec();
    for piece in pieces {
        let (digits, rest) = piece.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    Some(format!("{}@{domain}", String::from_utf8(bytes).ok()?))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn valid_names_are_unchanged_and_other_addresses_are_escaped() {
        for name in ["ann", "a_27.b-c@x.org", "ann@beta.org@login.example"] {
            assert_eq!(escape_address(name), name);
            assert!(!is_escaped_address(name), "{name}");
        }
        assert_eq!(escape_address("o'b+é@x.org"), "o@27b@2b@c3@a9@x.org");
    }

    #[test]
    fn no_two_accepted_values_have_the_same_name() {
        let (mut texts, mut names) = (vec![String::new()], BTreeMap::new());
        for _ in 0..6 {
            let longer =
                |text: &String| ["@", "'", "27", "_", "é"].map(|suffix| format!("{text}{suffix}"));
            texts = texts.iter().flat_map(longer).collect();
            for text in texts.iter().filter(|text| !is_escaped_address(text)) {
                assert_eq!(
                    names.insert(escape_address(text), text.clone()),
                    None,
                    "{text}"
                );
            }
        }
    }
}
