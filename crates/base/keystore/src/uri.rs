//! PKCS #11 URIs (RFC 7512), which identify keys in tokens.

use std::{fmt, path::PathBuf, str::FromStr};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::error::KeyError;

const SCHEME: &str = "pkcs11:";
/// The characters to percent-encode: all but those that are valid in every part of the URI (RFC
/// 7512 §2.3, `pk11-res-avail` and unreserved).
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~')
    .remove(b':')
    .remove(b'/');

/// A key in a token: which token, which key, and how to reach it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TokenUri {
    /// The label of the token.
    pub(crate) token: Option<String>,
    pub(crate) manufacturer: Option<String>,
    pub(crate) model: Option<String>,
    pub(crate) serial: Option<String>,
    pub(crate) slot: Option<u64>,
    /// The label of the key.
    pub(crate) object: Option<String>,
    /// `CKA_ID` of the key.
    pub(crate) id: Option<Vec<u8>>,
    /// The path of the token's PKCS #11 shared library.
    pub(crate) module: Option<PathBuf>,
    /// The file with the PIN.
    pub(crate) pin_source: Option<PathBuf>,
}

impl TokenUri {
    /// Whether the text looks like a PKCS #11 URI, valid or not.
    #[must_use]
    pub fn is_meant(text: &str) -> bool {
        let scheme = text.trim_start().get(..SCHEME.len());
        scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(SCHEME))
    }

    /// The URI of the key for one role in the same token: its label ends with `-ROLE`.
    #[must_use]
    pub fn role(&self, role: &str) -> Self {
        let object = self.object.as_deref().unwrap_or("chancery");
        Self {
            object: Some(format!("{object}-{role}")),
            id: None,
            ..self.clone()
        }
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), String> {
        let text = || {
            let decoded = percent_decode_str(value).decode_utf8();
            let decoded =
                decoded.map_err(|_| format!("the URI attribute `{name}` is not valid UTF-8"))?;
            Ok::<_, String>(decoded.into_owned())
        };
        let place = match name {
            "token" => &mut self.token,
            "manufacturer" => &mut self.manufacturer,
            "model" => &mut self.model,
            "serial" => &mut self.serial,
            "object" => &mut self.object,
            "slot-id" => {
                let slot = value.parse();
                self.slot = Some(
                    slot.map_err(|_| "the URI attribute `slot-id` is not a number".to_owned())?,
                );
                return Ok(());
            }
            "id" => {
                self.id = Some(percent_decode_str(value).collect());
                return Ok(());
            }
            "type" if value == "private" => return Ok(()),
            "type" => return Err("the URI attribute `type` must be `private`".to_owned()),
            "module-path" => {
                self.module = Some(text()?.into());
                return Ok(());
            }
            "pin-source" => {
                let source = text()?;
                let path = source
                    .strip_prefix("file://")
                    .or(source.strip_prefix("file:"));
                self.pin_source = Some(path.unwrap_or(&source).into());
                return Ok(());
            }
            "pin-value" => {
                return Err(
                    "`pin-value` would expose the PIN to anyone who sees the URI: write the PIN to \
                     a file that only you can read, and use `pin-source=file:/…`"
                        .to_owned(),
                );
            }
            other => {
                return Err(format!(
                    "`{other}` is not a supported attribute: use `token`, `serial`, `slot-id`, \
                     `manufacturer`, `model`, `object` and `id` before the `?`, and `module-path` \
                     and `pin-source` after it"
                ));
            }
        };
        *place = Some(text()?);
        Ok(())
    }
}

impl FromStr for TokenUri {
    type Err = KeyError;

    fn from_str(text: &str) -> Result<Self, KeyError> {
        let text = text.trim();
        let shown = without_pin(text);
        let wrong = |why: String| KeyError::Uri {
            uri: shown.to_owned(),
            why,
        };
        if !Self::is_meant(text) {
            return Err(wrong(format!("the URI must begin with `{SCHEME}`")));
        }
        let rest = text.get(SCHEME.len()..).unwrap_or_default();
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let mut uri = Self::default();
        let mut seen = Vec::new();
        for attribute in path.split(';').chain(query.split('&')) {
            if attribute.is_empty() {
                continue;
            }
            let Some((name, value)) = attribute.split_once('=') else {
                return Err(wrong(
                    "each attribute of the URI must have the form `name=value`".to_owned(),
                ));
            };
            if seen.contains(&name) {
                return Err(wrong(format!("`{name}` appears twice in the URI")));
            }
            seen.push(name);
            uri.set(name, value).map_err(wrong)?;
        }
        if uri.token.is_none() && uri.serial.is_none() && uri.slot.is_none() {
            return Err(wrong(
                "the URI must identify a PKCS #11 token, as in `pkcs11:token=LABEL;object=KEY`"
                    .to_owned(),
            ));
        }
        Ok(uri)
    }
}

/// Truncates the text before any PIN, for error messages.
fn without_pin(text: &str) -> &str {
    let lower = text.to_ascii_lowercase();
    let ends = ["?", ";pin", "&pin", ":pin"].iter();
    let end = ends.filter_map(|mark| lower.find(mark)).min();
    end.and_then(|end| text.get(..end)).unwrap_or(text)
}

impl fmt::Display for TokenUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = |text: &str| utf8_percent_encode(text, ENCODED).to_string();
        let texts = [
            ("token", &self.token),
            ("manufacturer", &self.manufacturer),
            ("model", &self.model),
            ("serial", &self.serial),
            ("object", &self.object),
        ];
        let mut path: Vec<String> = texts
            .iter()
            .filter_map(|(name, value)| Some(format!("{name}={}", encoded(value.as_deref()?))))
            .collect();
        if let Some(slot) = self.slot {
            path.push(format!("slot-id={slot}"));
        }
        if let Some(id) = &self.id {
            let id: String = id.iter().map(|byte| format!("%{byte:02X}")).collect();
            path.push(format!("id={id}"));
        }
        write!(f, "{SCHEME}{}", path.join(";"))?;
        let files = [
            ("module-path=", &self.module),
            ("pin-source=file:", &self.pin_source),
        ];
        let given = files
            .iter()
            .filter_map(|(name, path)| Some((name, path.as_deref()?.to_string_lossy())));
        for (position, (name, path)) in given.enumerate() {
            let separator = if position == 0 { '?' } else { '&' };
            write!(f, "{separator}{name}{}", encoded(&path))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<TokenUri, String> {
        text.parse().map_err(|error: KeyError| error.to_string())
    }

    #[test]
    fn a_pkcs11_uri_round_trips() {
        let text = "pkcs11:token=The%20Software%20PKCS%2311%20softtoken;object=root;type=private;\
                    id=%01%AF?module-path=/usr/lib/softhsm/libsofthsm2.so&pin-source=file:/run/pin";
        let uri = parse(text).unwrap();
        assert_eq!(uri.token.as_deref(), Some("The Software PKCS#11 softtoken"));
        assert_eq!(uri.id.as_deref(), Some(&[1, 0xAF][..]));
        assert_eq!(
            uri.pin_source.as_deref(),
            Some(std::path::Path::new("/run/pin"))
        );
        assert_eq!(parse(&uri.to_string()).unwrap(), uri);
    }

    #[test]
    fn the_error_names_the_invalid_part_of_a_uri() {
        for (text, said) in [
            ("pkcs11:object=root", "must identify a PKCS #11 token"),
            ("pkcs11:token=a;token=b", "`token` appears twice"),
            ("pkcs11:token=a;objekt=b", "`objekt` is not a supported"),
            ("pkcs11:token", "name=value"),
            ("pkcs11:token=a;type=cert", "`private`"),
            ("pkcs11:token=%FF", "not valid UTF-8"),
            ("/etc/root.key", "begin with `pkcs11:`"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(said), "{text}: {error}");
        }
    }

    #[test]
    fn a_uri_with_a_pin_is_refused_without_echoing_the_pin() {
        for text in [
            "pkcs11:token=a?pin-value=471147",
            "pkcs11:token=a;pin-value=471147",
            "pkcs11:PIN=471147;token=a",
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains("pin-source"), "{error}");
            assert!(!error.contains("471147"), "{error}");
        }
    }
}
