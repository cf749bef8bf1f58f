//! Quotes paths for the shell, in commands that are printed for the user to run.

use std::path::Path;

/// A path, quoted as one word of a shell (POSIX.1-2024, XCU 2.2.2).
pub fn shell_word(path: &Path) -> String {
    let path = path.display().to_string();
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "/._-".contains(letter);
    if path.chars().all(is_plain) {
        return path;
    }
    format!("'{}'", path.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_shell_quoted_when_necessary() {
        for (path, word) in [
            ("/tmp/chancery-dev-1/profile", "/tmp/chancery-dev-1/profile"),
            ("/home/me/my cluster", "'/home/me/my cluster'"),
            ("/tmp/it's", r"'/tmp/it'\''s'"),
        ] {
            assert_eq!(shell_word(Path::new(path)), word);
        }
    }
}
