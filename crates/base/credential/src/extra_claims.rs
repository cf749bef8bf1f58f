//! The claims of a token that [`Claims`](crate::Claims) has no field for.

use serde_json::{Map, Value};

use crate::audience::Audience;
use crate::onward::Onward;

const TENANT: &str = "tenant";
const ONWARD: &str = "onward";

/// A token's tenant, its audience's custom claims, and any claim that a later release adds. None of
/// them restricts the token, so a verifier may ignore them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExtraClaims(Option<Box<Map<String, Value>>>);

impl ExtraClaims {
    /// No claims.
    pub const NONE: &Self = &Self(None);

    /// The value of a claim.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.as_map()?.get(name)
    }

    /// The tenant that the token is for.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.get(TENANT)?.as_str()
    }

    /// All claims, or `None` if there are none.
    #[must_use]
    pub fn as_map(&self) -> Option<&Map<String, Value>> {
        self.0.as_deref()
    }

    /// Parses the claim `onward`. Each entry names another audience for which this token can be
    /// exchanged, and the access allowed there. Omits any entry that this release cannot parse.
    #[doc(hidden)]
    #[must_use]
    pub fn onward(&self) -> Vec<Onward> {
        let entries = self.get(ONWARD).and_then(Value::as_array);
        (entries.into_iter().flatten())
            .filter_map(Onward::from_json)
            .collect()
    }

    /// Returns the access that this token can be exchanged for at `audience`: the first entry of
    /// the claim `onward` for that audience, if any. A trailing slash in the audience is ignored,
    /// because OAuth clients may add or omit it.
    #[doc(hidden)]
    #[must_use]
    pub fn onward_to(&self, audience: &Audience) -> Option<Onward> {
        let is_named = |it: &Onward| audience.spelt_as_in([&it.aud.clone().into()]) == it.aud;
        self.onward().into_iter().find(is_named)
    }

    /// Builds the extra claims of a new token. `custom` must not contain any of Chancery's own
    /// claims.
    #[doc(hidden)]
    #[must_use]
    pub fn new(tenant: Option<&str>, onward: &[Onward], mut custom: Map<String, Value>) -> Self {
        custom.extend(tenant.map(|name| (TENANT.to_owned(), name.into())));
        if !onward.is_empty() {
            let entries = onward.iter().map(Onward::to_json).collect();
            custom.insert(ONWARD.to_owned(), entries);
        }
        Self((!custom.is_empty()).then(|| Box::new(custom)))
    }

    /// Extracts the claims with these `names` from a token's JSON payload.
    pub(crate) fn of_payload(payload: &[u8], names: &[impl AsRef<str>]) -> Self {
        if names.is_empty() {
            return Self(None);
        }
        let mut members: Map<String, Value> = serde_json::from_slice(payload).unwrap_or_default();
        members.retain(|name, _| names.iter().any(|it| it.as_ref() == name));
        Self::new(None, &[], members)
    }

    /// Adds the claims to the JSON object at the end of `out`.
    pub(crate) fn add_to(&self, out: &mut Vec<u8>) {
        if let Some(json) = self.as_map().and_then(|it| serde_json::to_vec(it).ok()) {
            out.pop();
            out.push(b',');
            out.extend(json.into_iter().skip(1));
        }
    }
}
