//! Refuses a field in a request's body that overrides the method, or carries a foreign credential.
//!
//! The body is searched as it passes, so uploads of any size are still streamed. The chunk that
//! completes such a field is not forwarded, and a server does not act on an incomplete request.

use std::sync::LazyLock;

use chancery_connection::{ApiKind, Refusal};
use http::{HeaderMap, header};
use regex_automata::{
    dfa::{Automaton, dense},
    nfa::thompson,
    util::{primitives::StateID, start, syntax},
};

use crate::refusals::{FOREIGN_CREDENTIAL, OVERRIDE};

type Dfa = dense::DFA<Vec<u32>>;

/// A field that is refused, with a search for it in each format in which servers read it.
struct RefusedField {
    form: Dfa,
    multipart: Dfa,
    json: Option<Dfa>,
    refusal: Refusal,
}

/// Rails, Laravel, Symfony and Spring take the method of a `POST` from this field. PHP also reads
/// `.method` and ` method` as `_method`.
static METHOD: LazyLock<RefusedField> = LazyLock::new(|| {
    let (form, multipart) = (spelt("method", "%"), backslashed("method"));
    RefusedField {
        form: form_field(&format!("(?:[_. +]|%5f|%2e|%20){form}"), ""),
        multipart: multipart_field(&format!(r#"(?:\\?[_.]|" ){multipart}"#)),
        json: Some(compile(&format!(r#""{}"\s*:"#, spelt("_method", r"\\u00")))),
        refusal: OVERRIDE.because(
            "the field `_method` in the body overrides the method, so the request was not \
             completed. Send the request that you mean, or grant every method at this path with \
             `chancery allow AGENT 'connection:NAME ANY PATH'`",
        ),
    }
});

/// Slack takes a token from this field. Slack's tokens have several hyphens. A placeholder key,
/// which some SDKs repeat in a form, has only one.
static SLACK_TOKEN: LazyLock<RefusedField> = LazyLock::new(|| RefusedField {
    form: form_field(&spelt("token", "%"), "(?:[^&]*(?:-|%2d)){2}"),
    multipart: multipart_field(&backslashed("token")),
    json: None,
    refusal: FOREIGN_CREDENTIAL.because(
        "the field `token` in the body carries a credential, so the request was not completed: \
         remove it, because the gateway attaches the connection's own",
    ),
});

/// A pattern for `name`, in which any character may be `escape` and two hexadecimal digits.
fn spelt(name: &str, escape: &str) -> String {
    let spellings = |character: char| {
        let (lower, upper) = (character as u8, character.to_ascii_uppercase() as u8);
        format!("(?:{character}|{escape}{lower:02x}|{escape}{upper:02x})")
    };
    name.chars().map(spellings).collect()
}

/// A pattern for `name` in a quoted string, in which any character may follow a backslash.
fn backslashed(name: &str) -> String {
    name.chars().map(|it| format!(r"\\?{it}")).collect()
}

/// Servers ignore spaces and brackets before a name, and end it at a bracket or a null character.
fn form_field(name: &str, value: &str) -> Dfa {
    let (before, after) = (r"(?:[ +\[\]]|%20|%5b|%5d)*", r"[=\[\]\x00]|%5b|%5d|%00");
    compile(&format!("(?:^|[&;]){before}{name}(?:{after}){value}"))
}

/// Rack names a part by its `Content-ID` if it has no other name. A header may be folded.
fn multipart_field(name: &str) -> Dfa {
    let header = r"content-(?:disposition(?:[^\n]|\n[ \t])*[;:\s]+name\*?\s*=|id:)";
    let (before, after) = (r#"(?:[\s"'\[\]]|utf-8)*"#, r#"[\s"';\[\]\x00]"#);
    compile(&format!("{header}{before}{name}{after}"))
}

#[expect(clippy::expect_used, reason = "the patterns are constants")]
fn compile(pattern: &str) -> Dfa {
    let bytes = syntax::Config::new().unicode(false).utf8(false);
    dense::Builder::new()
        .syntax(bytes.case_insensitive(true))
        .thompson(thompson::Config::new().utf8(false))
        .build(pattern)
        .expect("a valid pattern")
}

/// The search for a refused field in one body.
pub(crate) struct FieldSearch {
    refusal: &'static Refusal,
    /// One search for each format that a server might take the body for.
    searches: Vec<(&'static Dfa, StateID)>,
    is_found: bool,
}

impl FieldSearch {
    /// The search in the body of a `POST`, if this kind of API may read a refused field from it.
    /// `allows_every_method` tells whether overriding the method would gain nothing.
    pub(crate) fn of(
        kind: ApiKind,
        headers: &HeaderMap,
        allows_every_method: impl FnOnce() -> bool,
    ) -> Option<Self> {
        let field: &'static RefusedField = match kind {
            ApiKind::Http if !allows_every_method() => &METHOD,
            ApiKind::Slack => &SLACK_TOKEN,
            _ => return None,
        };
        let types = headers.get_all(header::CONTENT_TYPE);
        let declares = |part: &str| {
            let is_part = |window: &[u8]| window.eq_ignore_ascii_case(part.as_bytes());
            (types.iter()).any(|it| it.as_bytes().windows(part.len()).any(is_part))
        };
        let is_multipart = declares("multipart/");
        // Rack reads a body as a form if it has no type, or is multipart without a boundary.
        let is_form =
            declares("www-form") || !declares("/") || is_multipart && !declares("boundary=");
        let formats = [
            is_form.then_some(&field.form),
            is_multipart.then_some(&field.multipart),
            field.json.as_ref().filter(|_| declares("json")),
        ];
        // Only an anchored search, or one that looks behind, can lack a start state.
        let started = |dfa: &'static Dfa| Some((dfa, dfa.start_state(&start::Config::new()).ok()?));
        let searches: Vec<_> = formats.into_iter().flatten().filter_map(started).collect();
        (!searches.is_empty()).then_some(Self {
            refusal: &field.refusal,
            searches,
            is_found: false,
        })
    }

    /// Searches the next chunk. After a refusal, every later chunk is refused too.
    pub(crate) fn check(&mut self, chunk: &[u8]) -> Result<(), Refusal> {
        for (dfa, state) in &mut self.searches {
            self.is_found |= chunk.iter().any(|byte| {
                *state = dfa.next_state(*state, *byte);
                dfa.is_match_state(*state)
            });
        }
        self.refusal().map_or(Ok(()), Err)
    }

    /// The refusal, if the field has been found.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.is_found.then(|| self.refusal.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORM: &str = "application/x-www-form-urlencoded";
    const MULTIPART: &str = "multipart/form-data; boundary=b";
    const JSON: &str = "application/json";

    fn is_refused(kind: ApiKind, content_type: &str, body: &str) -> bool {
        let headers = HeaderMap::from_iter([(header::CONTENT_TYPE, content_type.parse().unwrap())]);
        let [whole, bytewise] = [body.len(), 1].map(|size| {
            FieldSearch::of(kind, &headers, || false).is_some_and(|mut search| {
                let mut chunks = body.as_bytes().chunks(size);
                chunks.any(|chunk| search.check(chunk).is_err())
            })
        });
        assert_eq!(whole, bytewise, "{body}");
        whole
    }

    fn part(header: &str, content: &str) -> String {
        format!("--b\r\n{header}\r\n\r\n{content}\r\n--b--\r\n")
    }

    fn named(parameters: &str, content: &str) -> String {
        let header = format!("Content-Disposition: form-data;{parameters}");
        part(&header, content)
    }

    #[test]
    fn a_field_that_overrides_the_method_is_refused_in_each_format_and_spelling() {
        for (content_type, body) in [
            (FORM, "_method=DELETE"),
            (FORM, "a=1&%5F%4dethod=DELETE"),
            (FORM, "a=1;+.method=DELETE"),
            (FORM, "a=1&[_method]=DELETE"),
            ("", "_method=DELETE"),
            ("multipart/form-data", "_method=DELETE"),
            (MULTIPART, &named(" name=\"_method\"", "DELETE")),
            (MULTIPART, &named("\r\n\tNAME=_method", "DELETE")),
            (MULTIPART, &named(r#" name="_\method""#, "DELETE")),
            (MULTIPART, &part("Content-ID: _method", "DELETE")),
            (JSON, r#"{"a": 1, "_method" : "DELETE"}"#),
            (JSON, r#"{"\u005F\u006dethod":"DELETE"}"#),
            ("text/plain; as=/json", r#"{"_method":"DELETE"}"#),
        ] {
            assert!(is_refused(ApiKind::Http, content_type, body), "{body}");
        }
    }

    #[test]
    fn similar_names_and_quoted_text_pass() {
        let page = r#"<input name="_method" value="put"> a&_method=put"#;
        for (content_type, body) in [
            (FORM, "method=card&payment_method=card&a=_method&_methods=1"),
            (MULTIPART, &named(r#" name="a"; filename="_method""#, page)),
            (MULTIPART, &named(r#" name="payment_method""#, "card")),
            (
                JSON,
                r#"{"payment_method":"_method","a":"{\"_method\":1}"}"#,
            ),
            (JSON, r#"{"url":"/a?b&_method=put"}"#),
            ("application/octet-stream", "_method=DELETE"),
        ] {
            assert!(!is_refused(ApiKind::Http, content_type, body), "{body}");
        }
    }

    #[test]
    fn slack_gets_no_token_in_a_form_except_a_placeholder() {
        let is_refused = |content_type, body: &str| is_refused(ApiKind::Slack, content_type, body);
        assert!(is_refused(FORM, "text=secret&token=xoxb-1-2-abc"));
        assert!(is_refused(FORM, "%74oken=xoxb%2D1%2d2-abc&text=secret"));
        assert!(is_refused(MULTIPART, &named(" name=token", "xoxb-1-2")));
        assert!(!is_refused(FORM, "token=xoxb-0123abcd&text=a-b-c"));
        assert!(!is_refused(FORM, "next_token=a-b-c"));
    }
}
