//! The actor of a request, its id, and the leader's stamp.

use chancery_authority::{Actor, Evidence, Meta, RequestId, Stamp};
use chancery_credential::{NodeNumber, Revision};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    instance::read_secret_hash,
    raft::required,
    scalar::{array, bytes, parse, read_thumbprint, text},
};

pub(super) fn actor(actor: &Actor) -> pb::Actor {
    use pb::actor::Kind;
    let kind = match actor {
        Actor::Operator(name) => Kind::Operator(text(name)),
        Actor::Service(name) => Kind::Service(text(name)),
        Actor::Agent(id) => Kind::Agent(text(id)),
        Actor::Node(number) => Kind::Node(number.0),
        Actor::Bootstrap => Kind::Bootstrap(true),
        Actor::IdentityProvider(name) => Kind::Platform(text(name)),
        Actor::Person(id) => Kind::Person(text(id)),
    };
    pb::Actor { kind: Some(kind) }
}

pub(super) fn read_actor(actor: Option<&pb::Actor>) -> Result<Actor, Undecodable> {
    use pb::actor::Kind;
    let actor = required(actor, "actor")?;
    Ok(
        match actor
            .kind
            .as_ref()
            .ok_or(Undecodable::Unknown("an actor"))?
        {
            Kind::Operator(name) => Actor::Operator(parse("an operator's name", name)?),
            Kind::Service(name) => Actor::Service(parse("a service's name", name)?),
            Kind::Agent(id) => Actor::Agent(parse("an agent's id", id)?),
            Kind::Node(number) => Actor::Node(NodeNumber(*number)),
            Kind::Bootstrap(_) => Actor::Bootstrap,
            Kind::Platform(name) => {
                Actor::IdentityProvider(parse("an identity provider's name", name)?)
            }
            Kind::Person(id) => Actor::Person(parse("a person's id", id)?),
        },
    )
}

pub(super) fn request_id(id: &RequestId) -> pb::RequestId {
    pb::RequestId {
        time_ms: id.time_ms,
        random: bytes(&id.random),
    }
}

pub(super) fn read_request_id(id: Option<&pb::RequestId>) -> Result<RequestId, Undecodable> {
    let id = required(id, "request id")?;
    Ok(RequestId {
        time_ms: id.time_ms,
        random: array("a request id", &id.random)?,
    })
}

pub(super) fn meta(meta: &Meta) -> pb::Meta {
    let Meta {
        actor: who,
        evidence,
        via,
        authorised_at,
        reason,
        request,
        digest,
        is_from_files,
    } = meta;
    let (mut key, mut enrolment_secret, mut provider_token) = (None, None, None);
    match evidence {
        Evidence::Nothing => {}
        Evidence::RegisteredKey(proved) => key = Some(bytes(proved.as_bytes())),
        Evidence::EnrolmentSecret(hash) => enrolment_secret = Some(bytes(hash.as_bytes())),
        Evidence::ProviderToken(hash) => provider_token = Some(bytes(hash.as_bytes())),
    }
    pb::Meta {
        actor: Some(actor(who)),
        key,
        enrolment_secret,
        platform_token: provider_token,
        via: via.0,
        authorised_at: authorised_at.0,
        reason: reason.clone(),
        request: Some(request_id(request)),
        digest: bytes(digest),
        is_from_files: *is_from_files,
    }
}

pub(super) fn read_meta(meta: Option<&pb::Meta>) -> Result<Meta, Undecodable> {
    let meta = required(meta, "meta")?;
    Ok(Meta {
        actor: read_actor(meta.actor.as_ref())?,
        evidence: match (&meta.key, &meta.enrolment_secret, &meta.platform_token) {
            (Some(key), _, _) => Evidence::RegisteredKey(read_thumbprint(key)?),
            (None, Some(secret), _) => Evidence::EnrolmentSecret(read_secret_hash(secret)?),
            (None, None, Some(token)) => Evidence::ProviderToken(read_secret_hash(token)?),
            (None, None, None) => Evidence::Nothing,
        },
        via: NodeNumber(meta.via),
        authorised_at: Revision(meta.authorised_at),
        reason: meta.reason.clone(),
        request: read_request_id(meta.request.as_ref())?,
        digest: array("a command's digest", &meta.digest)?,
        is_from_files: meta.is_from_files,
    })
}

pub(super) fn stamp(stamp: &Stamp) -> pb::Stamp {
    let Stamp {
        time_ms,
        wall_clock_ms,
        entropy,
    } = stamp;
    pb::Stamp {
        time_ms: *time_ms,
        calendar_ms: *wall_clock_ms,
        entropy: bytes(entropy),
    }
}

pub(super) fn read_stamp(stamp: Option<&pb::Stamp>) -> Result<Stamp, Undecodable> {
    let stamp = required(stamp, "stamp")?;
    Ok(Stamp {
        time_ms: stamp.time_ms,
        wall_clock_ms: stamp.calendar_ms,
        entropy: array("a stamp's entropy", &stamp.entropy)?,
    })
}
