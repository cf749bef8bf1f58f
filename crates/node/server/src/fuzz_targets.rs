//! A fuzz target for each parser of this crate (see `chancery-fuzzing`).

use crate::Config;

/// Fuzzes the parsing and validation of a node's TOML configuration.
pub fn configuration(input: &[u8]) -> bool {
    let Ok(text) = std::str::from_utf8(input) else {
        return false;
    };
    let Ok(config) = Config::parse(text) else {
        return false;
    };
    if config.validate().is_err() {
        return false;
    }
    assert!(config.admin_listen.ip().is_loopback());
    assert!((1..=256).contains(&config.api_threads) && (1..=16).contains(&config.raft_threads));
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { configuration }
}
