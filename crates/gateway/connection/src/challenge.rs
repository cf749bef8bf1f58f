//! Reads the challenge of a server that refuses a request.

use http::{Response, StatusCode, header};

/// A parameter of a `WWW-Authenticate` header (RFC 9110 §11.2).
#[must_use]
pub fn challenge_parameter(challenge: &str, name: &str) -> Option<String> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    let mut parameters = challenge.split(|it: char| {
        is_quoted ^= it == '"' && !is_escaped;
        is_escaped = it == '\\' && !is_escaped;
        it == ',' && !is_quoted
    });
    parameters.find_map(|parameter| {
        let (key, value) = parameter.split_once('=')?;
        let is_wanted = key
            .split_whitespace()
            .next_back()?
            .eq_ignore_ascii_case(name);
        is_wanted.then(|| value.trim().trim_matches('"').to_owned())
    })
}

/// The scopes that an API asks for (RFC 6750 §3.1), in a form that is safe between single quotes.
#[must_use]
pub fn missing_scopes<B>(response: &Response<B>) -> Option<String> {
    (response.status() == StatusCode::FORBIDDEN).then_some(())?;
    let challenges = response.headers().get_all(header::WWW_AUTHENTICATE);
    let challenge = (challenges.iter().filter_map(|it| it.to_str().ok()))
        .find(|it| challenge_parameter(it, "error").is_some_and(|it| it == "insufficient_scope"))?;
    let is_safe = |scopes: &String| {
        (1..=1_024).contains(&scopes.len())
            && (scopes.chars()).all(|it| it.is_ascii_alphanumeric() || " :/._-".contains(it))
    };
    let scopes = challenge_parameter(challenge, "scope").filter(is_safe);
    Some(scopes.unwrap_or_else(|| "SCOPE".to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_challenge_is_split_only_outside_quotes() {
        let header =
            r#"Bearer error="a \", scope=no", Scope="a,b c", resource_metadata=https://a/?b=c"#;
        assert_eq!(challenge_parameter(header, "scope").unwrap(), "a,b c");
        assert_eq!(
            challenge_parameter(header, "resource_metadata").unwrap(),
            "https://a/?b=c"
        );
        assert_eq!(challenge_parameter(header, "realm"), None);
    }

    #[test]
    fn a_scope_that_would_end_the_quotation_is_not_repeated() {
        for (parameters, expected) in [
            (
                r#"error="insufficient_scope", scope="a b:c""#,
                Some("a b:c"),
            ),
            (
                r#"error="insufficient_scope", scope="a'; id""#,
                Some("SCOPE"),
            ),
            (r#"error="invalid_token", scope="a""#, None),
        ] {
            let response = Response::builder()
                .status(403)
                .header(header::WWW_AUTHENTICATE, format!("Bearer {parameters}"));
            let response = response.body(()).unwrap();
            assert_eq!(missing_scopes(&response).as_deref(), expected);
        }
    }
}
