//! Reads the parts of a JWT without verifying it.

use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde_json::Value;

use crate::Failure;

pub fn decode(what: &str, part: &str) -> Result<Value, Failure> {
    let no_json =
        |why: String| Failure::refused(format_args!("the token's {what} cannot be read: {why}"));
    let bytes = URL_SAFE_NO_PAD
        .decode(part)
        .map_err(|error| no_json(error.to_string()))?;
    serde_json::from_slice(&bytes).map_err(|error| no_json(error.to_string()))
}
