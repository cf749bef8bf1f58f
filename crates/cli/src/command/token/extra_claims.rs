//! Formats a token's tenant, custom claims and onward delegation (the claim `onward`) for command
//! output.

use chancery_credential::ExtraClaims;
use serde::Serialize;
use serde_json::{Map, Value};

#[derive(Default, Serialize)]
pub struct ExtraClaimsView {
    #[serde(skip_serializing_if = "Option::is_none")]
    tenant: Option<String>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    custom_claims: Map<String, Value>,
    /// The other audiences for which the token can be exchanged (the claim `onward`), each with its
    /// scopes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    onward: Vec<String>,
}

impl ExtraClaimsView {
    pub fn of(extra: &ExtraClaims) -> Self {
        let mut custom_claims = extra.as_map().cloned().unwrap_or_default();
        custom_claims.retain(|name, _| name != "tenant" && name != "onward");
        let onward = extra.onward().into_iter();
        Self {
            tenant: extra.tenant().map(str::to_owned),
            custom_claims,
            onward: onward
                .map(|it| format!("{} {}", it.aud, it.scope))
                .collect(),
        }
    }

    /// Builds the view from the JSON in the `extra_claims` field of a node's response.
    pub fn of_json(json: Option<&str>) -> Self {
        let claims = json.and_then(|it| serde_json::from_str(it).ok());
        Self::of(&ExtraClaims::new(None, &[], claims.unwrap_or_default()))
    }
}
