//! Encodes and decodes the outcomes of commands: answers and rejections.

use chancery_authority::{Answer, Reason, Rejection};
use chancery_credential::{EpochNumber, InstanceNumber, NodeNumber, Revision, SigningKeyNumber};
use chancery_wire::log as pb;

use super::{
    Undecodable,
    raft::required,
    scalar::{parse, text},
};

fn answer(answer: &Answer) -> pb::Answer {
    use pb::answer::{Issuers, Kind, Nothing};
    let kind = match answer {
        Answer::Nothing => Kind::Nothing(Nothing {}),
        Answer::Agent(id) => Kind::Agent(text(id)),
        Answer::Node(number) => Kind::Node(number.0),
        Answer::SigningKey(number) => Kind::Issuer(number.0),
        Answer::Epoch(number) => Kind::Epoch(number.0),
        Answer::SigningKeys(numbers) => Kind::Issuers(Issuers {
            numbers: numbers.iter().map(|number| number.0).collect(),
        }),
        Answer::TokensRevoked(revoked) => Kind::HeldKilled(*revoked),
        Answer::MayMintAnew(may) => Kind::MayMintAnew(*may),
        Answer::Expired(count) => Kind::Expired(*count),
        Answer::Instance(number) => Kind::Instance(number.0),
        Answer::KeyCopied(from) => Kind::KeyCopied(text(from)),
        Answer::Pending(number) => Kind::Pending(number.0),
    };
    pb::Answer { kind: Some(kind) }
}

fn read_answer(answer: &pb::Answer) -> Result<Answer, Undecodable> {
    use pb::answer::Kind;
    Ok(
        match answer
            .kind
            .as_ref()
            .ok_or(Undecodable::Unknown("an answer"))?
        {
            Kind::Nothing(_) => Answer::Nothing,
            Kind::Agent(id) => Answer::Agent(parse("an agent's id", id)?),
            Kind::Node(number) => Answer::Node(NodeNumber(*number)),
            Kind::Issuer(number) => Answer::SigningKey(SigningKeyNumber(*number)),
            Kind::Epoch(number) => Answer::Epoch(EpochNumber(*number)),
            Kind::Issuers(signing_keys) => Answer::SigningKeys(
                signing_keys
                    .numbers
                    .iter()
                    .copied()
                    .map(SigningKeyNumber)
                    .collect(),
            ),
            Kind::HeldKilled(revoked) => Answer::TokensRevoked(*revoked),
            Kind::MayMintAnew(may) => Answer::MayMintAnew(*may),
            Kind::Expired(count) => Answer::Expired(*count),
            Kind::Instance(number) => Answer::Instance(InstanceNumber(*number)),
            Kind::KeyCopied(from) => Answer::KeyCopied(parse("an address", from)?),
            Kind::Pending(number) => Answer::Pending(Revision(*number)),
        },
    )
}

pub(super) fn verdict(verdict: &Result<Answer, Rejection>) -> pb::Verdict {
    use pb::verdict::Kind;
    let kind = match verdict {
        Ok(value) => Kind::Answer(answer(value)),
        Err(rejection) => Kind::Rejection(pb::Rejection {
            code: rejection.code().to_owned(),
            about: rejection.about().to_owned(),
        }),
    };
    pb::Verdict { kind: Some(kind) }
}

pub(super) fn read_verdict(
    verdict: Option<&pb::Verdict>,
) -> Result<Result<Answer, Rejection>, Undecodable> {
    use pb::verdict::Kind;
    let verdict = required(verdict, "verdict")?;
    Ok(
        match verdict
            .kind
            .as_ref()
            .ok_or(Undecodable::Unknown("a verdict"))?
        {
            Kind::Answer(answer) => Ok(read_answer(answer)?),
            Kind::Rejection(rejection) => {
                let reason = Reason::from_code(&rejection.code)
                    .ok_or(Undecodable::Unknown("a rejection"))?;
                Err(Rejection::new(reason, &rejection.about))
            }
        },
    )
}
