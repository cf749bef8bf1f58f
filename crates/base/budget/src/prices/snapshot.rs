//! The prices that ship with Chancery: a copy of genai-prices' data, under the licence in
//! `snapshot.LICENSE`. `make prices` regenerates it, and the date below.

use super::import::Catalog;

/// When the copy was current, in seconds since the Unix epoch.
pub const AS_OF: u64 = 1_799_107_200;

/// The providers in the copy.
///
/// # Errors
/// The copy is damaged.
pub fn catalog() -> Result<Catalog, String> {
    Catalog::parse(include_str!("snapshot.json"))
}
