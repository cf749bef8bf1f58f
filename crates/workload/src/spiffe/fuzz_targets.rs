//! A fuzz target for what is read of HTTP/2 before hyper reads it (see `chancery-fuzzing`).

use super::any_host::{HEAD, HEADERS, host_in, replace_authority};

/// Checks that rewriting a header block replaces the host with one of the same length, and changes
/// nothing else.
pub fn named_host(input: &[u8]) -> bool {
    let size = u32::try_from(input.len()).unwrap().to_be_bytes();
    let frame = [&size[1..], &[HEADERS, 4, 0, 0, 0, 1], input].concat();
    let Some(renamed) = replace_authority(&frame) else {
        return false;
    };
    let (before, length) = host_in(input).unwrap();
    let payload = &renamed[HEAD..];
    let (after, same) = host_in(payload).unwrap();
    assert_eq!((before.start, length), (after.start, same));
    assert_eq!(input[..before.start], payload[..after.start]);
    assert_eq!(input[before.end..], payload[after.end..]);
    assert_eq!(replace_authority(&renamed), Some(renamed.clone()));
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { named_host }
}
