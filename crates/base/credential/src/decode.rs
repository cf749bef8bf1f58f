//! Reading a token's header and claims out of their JSON.

pub(crate) mod restrictions;

use std::str::FromStr;

use crate::algorithm::Algorithm;
use crate::claims::{self, Claims, MAX_ANCESTORS, MAX_GRANT_SETS, MAX_OWNERS};
use crate::consistency::Revision;
use crate::encode::{ACCESS_TOKEN, Kind, SVID, TRANSACTION_TOKEN};
use crate::extra_claims::ExtraClaims;
use crate::json::{self, Value};
use crate::malformed::{Defect, Malformed, Part};
use crate::public_key::KeyId;
use crate::restrictions::Restrictions;
use crate::scope::Scopes;
use crate::spiffe::SpiffeId;
use crate::thumbprint::CertificateThumbprint;

/// What a JOSE header says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub(crate) algorithm: Algorithm,
    pub(crate) key_id: KeyId,
    /// The kind of token, from `typ`.
    pub(crate) kind: Kind,
}

/// Reads the JOSE header: exactly `alg`, `typ` and `kid` (RFC 8725 §3.1, §3.11;
/// RFC 9068 §2.1).
pub(crate) fn header(text: &[u8]) -> Result<Header, Malformed> {
    let (mut alg, mut typ, mut kid) = (None, None, None);
    for (name, value) in json::object(text, Part::Header)? {
        match &*name {
            "alg" => alg = Some(value),
            "typ" => typ = Some(value),
            "kid" => kid = Some(value),
            _ => return Err(Malformed::HeaderMember),
        }
    }
    let algorithm = header_member("alg", "EdDSA, Ed25519 or ES256", alg, Algorithm::from_name)?;
    let kind = header_member("typ", "at+jwt, transaction+jwt or JWT", typ, kind)?;
    let key_id = header_member("kid", "an RFC 7638 SHA-256 thumbprint", kid, |kid| {
        kid.parse().ok()
    })?;
    Ok(Header {
        algorithm,
        key_id,
        kind,
    })
}

fn header_member<T>(
    member: &'static str,
    expected: &'static str,
    value: Option<Value<'_>>,
    read: impl FnOnce(&str) -> Option<T>,
) -> Result<T, Malformed> {
    let defect = match value {
        None => Defect::Missing,
        Some(Value::String(text)) => match read(&text) {
            Some(read) => return Ok(read),
            None => Defect::Expected(expected),
        },
        Some(_) => Defect::Expected(expected),
    };
    Err(Malformed::Header { member, defect })
}

/// Parses `typ` as a media type (RFC 7515 §4.1.9): case is ignored, and `application/` is optional.
fn kind(typ: &str) -> Option<Kind> {
    let typ = match typ.split_once('/') {
        Some((kind, typ)) if kind.eq_ignore_ascii_case("application") => typ,
        Some(_) => return None,
        None => typ,
    };
    let kinds = [
        (ACCESS_TOKEN, Kind::Access),
        (TRANSACTION_TOKEN, Kind::Transaction),
        (SVID, Kind::Svid),
    ];
    let mut kinds = kinds.into_iter();
    kinds.find_map(|(name, kind)| typ.eq_ignore_ascii_case(name).then_some(kind))
}

/// Parses a token's claims. Claims that [`Claims`] has no field for are returned separately.
pub(crate) fn claims(text: &[u8]) -> Result<(Claims, ExtraClaims), Malformed> {
    let mut others = Vec::new();
    let (mut iss, mut sub, mut aud, mut client_id) = (None, None, None, None);
    let (mut iat, mut exp, mut jti, mut rev) = (None, None, None, None);
    let mut scope = Scopes::default();
    let (mut own, mut set, mut anc, mut act) = (vec![], vec![], vec![], vec![]);
    let (mut cnf, mut narrowed) = (None, Restrictions::default());
    for (name, value) in json::object(text, Part::Payload)? {
        match &*name {
            "iss" => iss = Some(read("iss", "a string", &value)?),
            "sub" => sub = Some(read("sub", AN_AGENT, &value)?),
            "aud" => aud = Some(read("aud", "one audience", &value)?),
            "client_id" => client_id = Some(read("client_id", AN_AGENT, &value)?),
            "iat" => iat = Some(integer("iat", &value)?),
            "exp" => exp = Some(integer("exp", &value)?),
            "jti" => jti = Some(read("jti", A_TOKEN_ID, &value)?),
            "scope" => scope = scopes(&value)?,
            "rev" => rev = Some(integer("rev", &value).map(Revision)?),
            "own" => own = list("own", "a list of owner names", MAX_OWNERS, &value)?,
            "set" => set = list("set", "a list of grant set names", MAX_GRANT_SETS, &value)?,
            "anc" => anc = list("anc", "a list of token ids", MAX_ANCESTORS, &value)?,
            "act" => act = actors(value)?,
            "cnf" => (cnf, narrowed.key) = confirmation(&value)?,
            "may_act" => narrowed.may_act = Some(only_actor(value)?),
            "depth" => narrowed.depth = Some(depth(&value)?),
            "authorization_details" => narrowed.tool_calls = restrictions::tool_calls(value)?,
            "request" => narrowed.transaction = Some(restrictions::transaction(value)?),
            "nbf" => return Err(Malformed::NotBefore),
            // Ignore the reference to a status list. Only verifiers without their own copy of the
            // revocations need it.
            "status" => {}
            _ => others.push(name),
        }
    }
    let claims = Claims {
        iss: present("iss", iss)?,
        sub: present("sub", sub)?,
        aud: present("aud", aud)?,
        client_id: present("client_id", client_id)?,
        iat: present("iat", iat)?,
        exp: present("exp", exp)?,
        jti: present("jti", jti)?,
        scope,
        rev: present("rev", rev)?,
        own,
        set,
        anc,
        act,
        cnf,
        narrowed: narrowed.boxed(),
    };
    claims.check()?;
    Ok((claims, ExtraClaims::of_payload(text, &others)))
}

const AN_AGENT: &str = "a SPIFFE ID with a path";
const A_TOKEN_ID: &str = "a token id: 22 characters of base64url";

pub(super) fn expected(claim: &'static str, what: &'static str) -> Malformed {
    let defect = Defect::Expected(what);
    Malformed::Claim { claim, defect }
}

pub(super) fn present<T>(claim: &'static str, value: Option<T>) -> Result<T, Malformed> {
    let defect = Defect::Missing;
    value.ok_or(Malformed::Claim { claim, defect })
}

pub(super) fn read<T: FromStr>(
    claim: &'static str,
    what: &'static str,
    value: &Value<'_>,
) -> Result<T, Malformed> {
    match value {
        Value::String(text) => text.parse().map_err(|_| expected(claim, what)),
        _ => Err(expected(claim, what)),
    }
}

pub(super) fn integer(claim: &'static str, value: &Value<'_>) -> Result<u64, Malformed> {
    match value {
        Value::Integer(number) => Ok(*number),
        _ => Err(expected(claim, "an integer from 0 to 2^64-1")),
    }
}

pub(super) fn list<T: FromStr>(
    claim: &'static str,
    what: &'static str,
    most: usize,
    value: &Value<'_>,
) -> Result<Vec<T>, Malformed> {
    let Value::Array(elements) = value else {
        return Err(expected(claim, what));
    };
    claims::at_most(claim, elements.len(), most)?;
    elements
        .iter()
        .map(|element| read(claim, what, element))
        .collect()
}

/// Parses the `scope` claim, which must have at least one scope (RFC 6749 §3.3).
pub(crate) fn scopes(value: &Value<'_>) -> Result<Scopes, Malformed> {
    let what = "1 to 64 scopes separated by single spaces";
    let scopes: Scopes = read("scope", what, value)?;
    if scopes.is_empty() {
        return Err(expected("scope", what));
    }
    Ok(scopes)
}

/// Parses nested `act` claims (RFC 8693 §4.1) into a list, outermost actor first. Members other
/// than `sub` and `act` are refused, because one such as `iss` would change the actor's identity.
fn actors(value: Value<'_>) -> Result<Vec<SpiffeId>, Malformed> {
    let mut actors = Vec::new();
    let mut next = Some(value);
    while let Some(value) = next.take() {
        let Value::Object(members) = value else {
            return Err(expected("act", "an object"));
        };
        let mut sub = None;
        for (name, value) in members {
            match &*name {
                "sub" => sub = Some(read("act.sub", AN_AGENT, &value)?),
                "act" => next = Some(value),
                _ => return Err(Malformed::Actor),
            }
        }
        actors.push(present("act.sub", sub)?);
    }
    Ok(actors)
}

/// Parses an actor claim that must name exactly one agent, with no nested actors.
fn only_actor(value: Value<'_>) -> Result<SpiffeId, Malformed> {
    let actors = actors(value)?;
    match <[SpiffeId; 1]>::try_from(actors) {
        Ok([agent]) => Ok(agent),
        Err(_) => Err(expected("may_act", "one agent")),
    }
}

pub(crate) fn depth(value: &Value<'_>) -> Result<u8, Malformed> {
    u8::try_from(integer("depth", value)?).map_err(|_| expected("depth", "a small number"))
}

/// Parses `cnf`, which must have exactly one member: `x5t#S256` (RFC 8705 §3.1) or `jkt` (RFC 9449
/// §6.1). Other bindings are refused, so that such a token is not mistaken for a bearer token.
fn confirmation(
    value: &Value<'_>,
) -> Result<(Option<CertificateThumbprint>, Option<KeyId>), Malformed> {
    let Value::Object(members) = value else {
        return Err(expected("cnf", "an object"));
    };
    let [(name, value)] = members.as_slice() else {
        return Err(Malformed::Confirmation);
    };
    let what = "a base64url SHA-256";
    match &**name {
        "x5t#S256" => Ok((Some(read("cnf.x5t#S256", what, value)?), None)),
        "jkt" => Ok((None, Some(read("cnf.jkt", what, value)?))),
        _ => Err(Malformed::Confirmation),
    }
}
