//! The parameters of a query string or a form.

use std::{collections::BTreeMap, convert::Infallible};

use axum::extract::FromRequestParts;
use http::request::Parts;

/// The decoded parameters of a query string or form, by name.
#[derive(Debug, Default)]
pub(crate) struct Fields(BTreeMap<String, String>);

impl Fields {
    /// Parses URL-encoded fields. If a field is repeated, the last value wins.
    pub(crate) fn of(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    /// The field's trimmed value, or an empty string if it is missing.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |value| value.trim())
    }

    /// A link to the same page with some fields changed. Empty fields are left out.
    pub(crate) fn with(&self, changes: &[(&str, &str)]) -> String {
        let fields = self.0.iter().map(|(name, it)| (name.as_str(), it.as_str()));
        let mut fields: BTreeMap<_, _> = fields.collect();
        fields.extend(changes.iter().copied());
        fields.retain(|_, value| !value.is_empty());
        let mut query = form_urlencoded::Serializer::new(String::new());
        format!("?{}", query.extend_pairs(fields).finish())
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Fields {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self::of(parts.uri.query().unwrap_or_default().as_bytes()))
    }
}
