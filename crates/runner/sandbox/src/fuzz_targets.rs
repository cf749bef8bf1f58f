//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

use crate::git::config::{clean, values};

/// A cleaned file is clean and names no hooks, and an unchanged file stays as it is.
pub fn git_config(input: &[u8]) -> bool {
    let (kept, removed) = clean(input, b"", |_| false);
    assert_eq!(clean(&kept, b"", |_| false).0, kept);
    assert!(values(&kept, &["core"], "hookspath").is_empty());
    assert_eq!(clean(input, input, |_| false).0, input);
    removed.is_empty()
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { git_config }
}
