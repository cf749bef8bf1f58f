//! A fuzz target for each of this crate's own records (`chancery-fuzzing` defines what a fuzz
//! target is). This crate does not interpret the content of rows and entries.

use std::path::Path;

use crate::{
    log::form,
    marker,
    sealed::Kind,
    state::{Applied, installed},
};

const KIND: Kind = Kind {
    name: b"FUZZ",
    version: 1,
};

/// Fuzzes the checksummed file format: any content round-trips, and an accepted file is exactly
/// what sealing its content produces.
pub fn sealed(input: &[u8]) -> bool {
    let path = Path::new("a file");
    let resealed = KIND.seal(input);
    assert_eq!(KIND.unseal(path, &resealed).ok(), Some(input));
    let Ok(content) = KIND.unseal(path, input) else {
        return false;
    };
    assert_eq!(KIND.seal(content), input);
    true
}

/// Fuzzes the parser of a data directory's marker. Accepted input must round-trip.
pub fn marker(input: &[u8]) -> bool {
    let Some((read, phase)) = marker::parse(input) else {
        return false;
    };
    assert_eq!(read.content(phase), input);
    true
}

/// Fuzzes the parser of Raft log entry keys. Accepted input must round-trip.
pub fn entry_key(input: &[u8]) -> bool {
    let Some(index) = form::parse_entry_key(input) else {
        return false;
    };
    assert_eq!(form::entry_key(index), input);
    true
}

/// Fuzzes the parser of state row keys. Accepted input must round-trip.
pub fn row_key(input: &[u8]) -> bool {
    let Some((table, key)) = crate::row::parse_key(input) else {
        return false;
    };
    assert_eq!(crate::row::database_key(table, key), input);
    true
}

/// Fuzzes the parser of the stored applied index. Accepted input must round-trip.
pub fn applied(input: &[u8]) -> bool {
    let Some(applied) = Applied::parse(input) else {
        return false;
    };
    assert_eq!(applied.to_value(), input);
    true
}

/// Fuzzes the parser of numbered state database names. An accepted name must round-trip.
pub fn state_number(input: &[u8]) -> bool {
    let Ok(name) = std::str::from_utf8(input) else {
        return false;
    };
    let Some(number) = installed::number(Path::new(name)) else {
        return false;
    };
    let again = installed::path(Path::new(""), number);
    let file = Path::new(name).file_name();
    assert_eq!(again.file_name(), file);
    true
}

/// Parses a block of a manifest or write-ahead log, and checks that a prefix of the block yields a
/// prefix of its records. Accepts the block if RocksDB would not hang on it.
pub fn record_block(input: &[u8]) -> bool {
    use crate::framing::{RECYCLED, parse_types};
    let types: Vec<u8> = parse_types(input).collect();
    let first_half: Vec<u8> = parse_types(&input[..input.len() / 2]).collect();
    assert!(types.starts_with(&first_half));
    !types.iter().any(|kind| RECYCLED.contains(kind))
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! {
        sealed, marker, entry_key, row_key, applied, state_number, record_block
    }
}
