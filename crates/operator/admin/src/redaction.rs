//! Removes secrets from error messages. A message may quote an invalid argument or line, which
//! could be a token or a key that was passed by mistake.

/// The prefix of each kind of secret, and the text that replaces it.
const SECRETS: [(&str, &str); 4] = [
    // A JWT: the base64url of `{"`.
    ("eyJ", "[a token]"),
    ("AGE-SECRET-KEY-", "[a secret key]"),
    ("CHANCERY-SECRET-SEALING-KEY-", "[a secret key]"),
    (chancery_credential::JOIN_TOKEN_PREFIX, "[a join token]"),
];
/// The minimum length of a secret. Shorter words are not redacted.
const SHORTEST: usize = 40;

/// Replaces the tokens and secret keys in `text` with placeholders.
pub fn redacted(text: &str) -> String {
    let redact = |text: String, (start, name): (&str, &str)| without(&text, start, name);
    SECRETS.into_iter().fold(text.to_owned(), redact)
}

fn without(mut text: &str, start: &str, name: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    while let Some(at) = text.find(start) {
        let (before, from) = text.split_at(at);
        let is_end = |letter: char| !letter.is_ascii_alphanumeric() && !"-_.".contains(letter);
        let (word, after) = from.split_at(from.find(is_end).unwrap_or(from.len()));
        safe.push_str(before);
        safe.push_str(if word.len() < SHORTEST { word } else { name });
        text = after;
    }
    safe + text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_and_other_text_is_unchanged() {
        let (token, key) = (
            format!("eyJhbGci.eyJpc3Mi.{}", "a_-9".repeat(20)),
            format!("AGE-SECRET-KEY-PQ-1{}", "Q7".repeat(30)),
        );
        assert_eq!(
            redacted(&format!("`Bearer {token}`: ü | {key}")),
            "`Bearer [a token]`: ü | [a secret key]"
        );
        let harmless = "`keyJournal.txt` has no line that begins with AGE-SECRET-KEY-";
        assert_eq!(redacted(harmless), harmless);
    }
}
