//! Patterns of argument values. A `*` can only end a `/`-separated segment. At the end of the
//! pattern it matches any rest of the value, and elsewhere the rest of one non-empty segment.
//! The intersection of two such patterns is one pattern.

pub(super) fn is_valid(pattern: &str) -> bool {
    let is_segment = |it: &str| !it.strip_suffix('*').unwrap_or(it).contains('*');
    pattern.split('/').all(is_segment) && !has_dot_segment(pattern)
}

/// A tool may resolve `reports/../secrets`, so such a value matches no pattern.
fn has_dot_segment(text: &str) -> bool {
    text.split(['/', '\\']).any(|it| matches!(it, "." | ".."))
}

pub(super) fn matches(pattern: &str, value: &str) -> bool {
    covers(pattern, value) && !has_dot_segment(value)
}

/// Whether `wide` matches everything that `narrow` matches. A `*` in `narrow` needs no special
/// case, because only a `*` in `wide` can match that character.
pub(super) fn covers(mut wide: &str, mut narrow: &str) -> bool {
    while let Some((segment, wide_rest)) = wide.split_once('/') {
        match narrow.split_once('/') {
            Some((other, rest))
                if !(other.is_empty() && segment == "*") && begins(segment, other) =>
            {
                (wide, narrow) = (wide_rest, rest);
            }
            _ => return false,
        }
    }
    begins(wide, narrow)
}

/// Whether `text` equals `segment`, or begins with what precedes its `*`.
fn begins(segment: &str, text: &str) -> bool {
    segment
        .strip_suffix('*')
        .map_or(segment == text, |prefix| text.starts_with(prefix))
}

pub(super) fn intersect(one: &str, other: &str) -> Option<String> {
    let narrower = |one: &str, other: &str| match (begins(one, other), begins(other, one)) {
        (true, _) => Some(other.to_owned()),
        (_, true) => Some(one.to_owned()),
        _ => None,
    };
    match (one.split_once('/'), other.split_once('/')) {
        (None, None) => narrower(one, other),
        (Some(_), None) => intersect(other, one),
        (None, Some((segment, rest))) if one.ends_with('*') => {
            Some(format!("{}/{rest}", narrower(one, segment)?))
        }
        (Some((one, one_rest)), Some((other, rest))) if one.is_empty() == other.is_empty() => Some(
            format!("{}/{}", narrower(one, other)?, intersect(one_rest, rest)?),
        ),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(segments: &[&str], depth: usize) -> Vec<String> {
        let mut all: Vec<_> = segments.iter().map(ToString::to_string).collect();
        if depth > 1 {
            for rest in paths(segments, depth - 1) {
                all.extend(segments.iter().map(|first| format!("{first}/{rest}")));
            }
        }
        all
    }

    #[test]
    fn intersection_and_coverage_are_exact_for_all_short_patterns() {
        let values = paths(&["", "a", "ab", "b"], 4);
        let matched = |it: &str| Vec::from_iter(values.iter().map(|value| matches(it, value)));
        let patterns = paths(&["", "a", "a*", "*"], 3);
        let patterns: Vec<_> = patterns.iter().map(|it| (it, matched(it))).collect();
        for (one, of_one) in &patterns {
            for (other, of_other) in &patterns {
                let both: Vec<_> = of_one.iter().zip(of_other).map(|(a, b)| a & b).collect();
                assert_eq!(covers(one, other), both == *of_other, "{one} {other}");
                match intersect(one, other) {
                    Some(common) => assert_eq!(matched(&common), both, "{one} {other}"),
                    None => assert!(!both.contains(&true), "{one} {other}"),
                }
            }
        }
    }
}
