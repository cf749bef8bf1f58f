//! The public form of a record: a leaf of a Merkle tree.

use std::{borrow::Cow, collections::HashMap, fmt::Write as _};

use chancery_credential::TokenId;
use chancery_transparency::Mint;

use super::format::{NameKind, Names, Record, Scope};

/// Resolves a record's names to build its [`Mint`]; `None` if a name is missing.
pub(super) fn mint<'a>(record: &Record, names: &'a Names) -> Option<Mint<'a>> {
    let texts = |kind, list| {
        let texts = names.texts(kind, list)?;
        Some(texts.into_iter().map(Cow::Borrowed).collect::<Vec<_>>())
    };
    let scope = match record.scope {
        Scope::Named(number) => names.text(NameKind::Scopes, number),
        Scope::Hashed(_) => None,
    };
    let scope_sha256 = match (record.scope, scope) {
        (_, Some(_)) => None,
        (Scope::Hashed(hash), None) => Some(hash),
        (Scope::Named(number), None) => Some(names.scopes_hash(number)?),
    };
    let id = |token: TokenId| Cow::Owned(token.to_string());
    Some(Mint {
        token_id: id(record.id),
        subject: names.text(NameKind::Agent, record.subject)?.into(),
        actors: texts(NameKind::Agent, record.actors)?,
        owners: texts(NameKind::Owner, record.owners)?,
        audience: names.text(NameKind::Audience, record.audience)?.into(),
        scope: scope.map(Cow::Borrowed),
        scope_sha256: scope_sha256.map(|hash| hex::encode(hash).into()),
        grant: names.text(NameKind::Grant, record.grant).map(Into::into),
        grant_sets: texts(NameKind::GrantSet, record.grant_sets)?,
        ancestors: (names.tokens(record.ancestors)?.into_iter().map(id)).collect(),
        key: names.key(record.key)?.to_string().into(),
        network: (names.network(record.network)).map(|network| network.to_string().into()),
        revision: record.rev.0,
        issued_at: record.issued_at,
        expires_at: record.issued_at.saturating_add(u64::from(record.lifetime)),
        bound: record.bound,
        listed: record.listed,
    })
}

/// Encodes a segment's records as Merkle leaves. Most records differ only in ids and times, so the
/// JSON of the other fields is cached.
#[derive(Default)]
pub(super) struct Leaves {
    common: HashMap<Common, String>,
    leaf: String,
}

/// The cache key: a leaf's fields other than the token id and the numeric fields.
type Common = ([u32; 9], Scope);

/// The cache's capacity. It needs a limit because each derived token has different ancestors.
const MAX_CACHED: usize = 1 << 14;

impl Leaves {
    /// The JSON of the record's [`Mint`].
    pub(super) fn of(&mut self, record: &Record, names: &Names) -> &str {
        let numbers = [
            record.subject,
            record.actors,
            record.owners,
            record.audience,
            record.grant_sets,
            record.grant,
            record.ancestors,
            record.key,
            record.network,
        ];
        if self.common.len() >= MAX_CACHED {
            self.common.clear();
        }
        let common = self.common.entry((numbers, record.scope));
        let common = common.or_insert_with(|| rest_of(record, names).unwrap_or_default());
        let Record {
            id,
            rev,
            issued_at,
            lifetime,
            bound,
            listed,
            ..
        } = record;
        let expires_at = issued_at.saturating_add(u64::from(*lifetime));
        self.leaf.clear();
        // Writing to a `String` cannot fail.
        let _ = write!(
            self.leaf,
            "{BEGIN}{id}\"{common}{NUMBERS}{},\"issued_at\":{issued_at},\"expires_at\":{expires_at},\
             \"bound\":{bound},\"listed\":{listed}}}",
            rev.0
        );
        &self.leaf
    }
}

const BEGIN: &str = "{\"token_id\":\"";
const NUMBERS: &str = ",\"revision\":";

/// The JSON between the token id and the numeric fields. No string value can contain `NUMBERS`,
/// because quotes in values are escaped.
fn rest_of(record: &Record, names: &Names) -> Option<String> {
    let nameless = Mint {
        token_id: Cow::Borrowed(""),
        ..mint(record, names)?
    };
    let leaf = serde_json::to_string(&nameless).ok()?;
    let rest = leaf.strip_prefix(BEGIN)?.strip_prefix('"')?;
    rest.rsplit_once(NUMBERS)
        .map(|(common, _)| common.to_owned())
}
