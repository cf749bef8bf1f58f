//! Recognizes the secrets in a user's settings and scripts.

use std::sync::LazyLock;

use chancery_proxy::is_key;
use regex_lite::Regex;

/// The text that replaces a secret. It is valid in a command, a URL and a header.
const PLACEHOLDER: &str = "removed-by-chancery";
/// A setting whose name ends in one of these suffixes is assumed to hold a secret.
const SECRET_NAMES: [&str; 7] = [
    "authorization",
    "credentials",
    "headers",
    "key",
    "password",
    "secret",
    "token",
];
/// If a table's name ends in one of these, the values directly in that table are treated as
/// secrets.
const SECRET_TABLES: [&str; 2] = ["credentials", "headers"];
/// Shorter values, such as `deny`, are not taken for secrets.
const MIN_SECRET_BYTES: usize = 8;

const IN_URLS: [&str; 2] = [
    r"(://[^/ @]*:)[^/ @]+(@)",
    r"(hooks\.slack\.com/services/|/api/webhooks/)\w[\w/-]*",
];

/// Patterns that find a secret in a command or a URL. In a match, group 1 is the text before the
/// secret, and the optional group 2 is the text after it.
///
/// Settings files can contain such commands, because a permission rule often quotes a command that
/// the user once approved.
static IN_COMMANDS: LazyLock<Vec<Regex>> = LazyLock::new(|| {
    let assignment = r"(?:key|token|secret|passw(?:or)?d)\w*=";
    let value = r#"[^\s$*'")]{6}(?:[^\s'"]*[^\s'")])?"#;
    let forms = [
        format!(r#"({assignment}")[^"$*]{{6}}[^"]*"#),
        format!(r"({assignment}')[^'$*]{{6}}[^']*"),
        format!("({assignment}){value}"),
        r#"((?:bearer|basic|token|key|password)['"]?[ :]+['"]?)(?:[\w.+/-]{7,}\d|[\w.+/-]*\d[\w.+/-]{7})[\w.+/=-]*"#.to_owned(),
        format!(r#"((?:-u|--user)[ =]['"]?[^\s:]+:){value}"#),
    ];
    let forms = forms.iter().map(String::as_str).chain(IN_URLS);
    forms
        .flat_map(|it| Regex::new(&format!("(?i){it}")))
        .collect()
});

/// The pattern for a secret in a script. It is stricter than `IN_COMMANDS`, which would match
/// ordinary code such as `key=lambda`.
static IN_SCRIPTS: LazyLock<Option<Regex>> = LazyLock::new(|| {
    let forms = [
        r"(?:KEY|TOKEN|SECRET|PASSW(?:OR)?D)\w*=[\w+-][\w+/:.=-]{11,}(?:[\s;]|$)",
        r#"(?i:key|token|secret|passw(?:or)?d)\w*['"]? ?[=:] ?['"](?:[\w+-][\w+/:.=-]{9,}\d|[\w+-]*\d[\w+/:.=-]{10})[\w+/:.=-]*['"]"#,
        r"[Bb]earer [\w.+/-]{16}",
        r"^-----BEGIN .*PRIVATE KEY-",
    ];
    Regex::new(&format!(
        "(?m){}",
        [&forms[..], &IN_URLS].concat().join("|")
    ))
    .ok()
});

fn keys_in(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|it: char| !it.is_ascii_alphanumeric() && !"-_.+".contains(it));
    words.filter(|it| is_key("", it))
}

/// Returns `text` with each secret replaced by a placeholder, or `None` if it contains no secret.
/// `names` is the path of keys to this value in the settings file.
pub(super) fn redacted(names: &[String], text: &str) -> Option<String> {
    let ends_in = |name: &String, endings: &[&str]| {
        let name = name.to_ascii_lowercase();
        endings.iter().any(|it| name.ends_with(it))
    };
    let mut names = names.iter().rev();
    let is_named = names.next().is_some_and(|it| ends_in(it, &SECRET_NAMES))
        || names.next().is_some_and(|it| ends_in(it, &SECRET_TABLES));
    let is_reference = text.starts_with("~/") || text.starts_with('$') && !text.contains(' ');
    if is_named && text.len() >= MIN_SECRET_BYTES && !is_reference {
        return Some(PLACEHOLDER.to_owned());
    }
    let mut result = keys_in(text).fold(text.to_owned(), |text, it| text.replace(it, PLACEHOLDER));
    // Compiling the patterns is slow, so apply them only to text that could be a command or a URL,
    // and not to plain names and short values.
    if text.contains([' ', '=', '/', ':']) {
        let replacement = format!("${{1}}{PLACEHOLDER}${{2}}");
        for form in &*IN_COMMANDS {
            result = form.replace_all(&result, replacement.as_str()).into_owned();
        }
    }
    (result != text).then_some(result)
}

/// Whether a script or a prompt seems to hold a secret.
pub(super) fn is_in_file(text: &str) -> bool {
    keys_in(text).next().is_some() || IN_SCRIPTS.as_ref().is_none_or(|it| it.is_match(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_replaces_only_the_secret_and_keeps_the_surrounding_text() {
        for (text, expected) in [
            (
                "Bash(curl -H 'Authorization: Bearer hunter2hunter2' x)",
                "Bash(curl -H 'Authorization: Bearer #' x)",
            ),
            (
                "Bash(GH_TOKEN=ghp_hunter2hunter2hunter2 gh pr list)",
                "Bash(GH_TOKEN=# gh pr list)",
            ),
            ("tool --api-key hunter2hunter2hunter2", "tool --api-key #"),
            ("token:hunter2hunter2", "token:#"),
            ("Bash(env PGPASSWORD=hunter2&x)", "Bash(env PGPASSWORD=#)"),
            ("PASSWORD='hunter2 and more' psql", "PASSWORD='#' psql"),
            (
                "AWS_SECRET_ACCESS_KEY=wJal/hunter2 aws s3 ls",
                "AWS_SECRET_ACCESS_KEY=# aws s3 ls",
            ),
            (
                "curl -u admin:hunter2x https://a.example",
                "curl -u admin:# https://a.example",
            ),
            (
                "https://hooks.slack.com/services/T0/B0/hunter2",
                "https://hooks.slack.com/services/#",
            ),
            (
                "psql postgres://app:hunter2@db/app",
                "psql postgres://app:#@db/app",
            ),
            ("curl -u sk-hunter2hunter2hunter2", "curl -u #"),
        ] {
            assert_eq!(
                redacted(&[], text).unwrap().replace(PLACEHOLDER, "#"),
                expected
            );
        }
    }

    #[test]
    fn a_value_is_redacted_only_if_its_own_key_or_its_parent_table_has_a_secret_like_name() {
        for (names, is_secret) in [
            ("a.apiKey", true),
            ("headers.X-Team", true),
            ("sandbox.credentials.files.mode", false),
        ] {
            let names = Vec::from_iter(names.split('.').map(str::to_owned));
            assert_eq!(
                redacted(&names, "hunter-two").is_some(),
                is_secret,
                "{names:?}"
            );
        }
    }

    #[test]
    fn an_ordinary_deny_rule_is_no_secret() {
        for rule in [
            "Read(~/.ssh/**)",
            "Read(./config/secret/production-credentials.yml)",
            "Bash(gh auth token:*)",
            "Read(./token/prod-2024.json)",
            "Bash(API_KEY=* deploy:*)",
            "Bash(docker run -u 1000:1000 *)",
            "Bash(kubectl get secret production-database-credentials)",
            "WebFetch(https://example.com:8443/@user)",
        ] {
            assert_eq!(redacted(&[], rule), None);
        }
    }

    #[test]
    fn a_script_is_flagged_for_a_literal_secret_but_not_for_code_that_mentions_one() {
        assert!(!is_in_file(
            "sorted(key=lambda it: it)\ngrep -q 'BEGIN RSA PRIVATE KEY-' \"$1\"\nTOKEN=$1"
        ));
        for line in [
            "export PUSH_TOKEN='hunter2hunter2'",
            "BOT_TOKEN=\"1234567890:AAhunter\" notify",
            "export AWS_SECRET_ACCESS_KEY=wJal/hunter/hunter",
            "api_key = \"0123456789abcdef\"",
        ] {
            assert!(is_in_file(&format!("#!/bin/sh\n{line}\n")), "{line}");
        }
    }
}
