//! Validates the tokens on standard input, and prints one verdict for each. `go/check.sh
//! --differential` compares the Go verifier with it. Each line is a command, and bytes are in hex:
//!
//! ```text
//! view ISSUER AUDIENCE LEEWAY TTL_CAP                   starts an empty view
//! open NUMBER OPENED_AT ED25519 [P256]
//! retire NUMBER REVISION | expire NUMBER | revoke-key NUMBER
//! watermark SUBJECT REVISION | revoke TOKEN_ID | floor REVISION | time SECONDS
//! publish REVISION MAX_AGE_MS                           applies the changes; the view's age is 0
//! token NOW AGE_MS TOKEN [CERTIFICATE_THUMBPRINT]
//! ```

use std::{
    error::Error,
    io::{self, BufWriter, Write},
    str::FromStr,
    time::Duration,
};

use chancery_credential::{
    ClusterId, Ed25519PublicKey, EpochNumber, NodeNumber, P256PublicKey, PublicSigningKeys,
};
use chancery_revocation::{
    BootTime, Change, Expectations, Limits, Now, Proof, Verdict, View, validate,
};

type Fallible<T> = Result<T, Box<dyn Error>>;

/// The time as of which every view is fresh.
const FRESH_AT: BootTime = BootTime(1_000_000_000);

/// The remaining words of a line.
struct Words<'a>(std::str::Split<'a, char>);

impl Words<'_> {
    fn optional<T: FromStr<Err: Error + 'static>>(&mut self) -> Fallible<Option<T>> {
        Ok(self.0.next().map(str::parse).transpose()?)
    }

    fn required<T: FromStr<Err: Error + 'static>>(&mut self) -> Fallible<T> {
        Ok(self.optional()?.ok_or("a word is missing")?)
    }

    /// A missing word has no bytes.
    fn bytes(&mut self) -> Fallible<Vec<u8>> {
        let pairs = self.0.next().unwrap_or_default().as_bytes().chunks(2);
        pairs
            .map(|pair| Ok(u8::from_str_radix(str::from_utf8(pair)?, 16)?))
            .collect()
    }
}

fn main() -> Fallible<()> {
    let mut output = BufWriter::new(io::stdout().lock());
    let (mut current, mut changes) = (None, Vec::new());
    for line in io::stdin().lines() {
        let line = line?;
        let mut words = Words(line.split(' '));
        match (words.0.next().unwrap_or_default(), &current) {
            ("view", _) => {
                current = Some((View::new(ClusterId::default()), expectations(&mut words)?));
            }
            ("publish", Some((view, _))) => {
                let revision = words.required()?;
                view.publish_changes(revision, &std::mem::take(&mut changes));
                view.publish_revision(revision);
                view.prove_fresh(FRESH_AT, Duration::from_millis(words.required()?));
            }
            ("token", Some((view, expected))) => {
                writeln!(output, "{}", verdict(view, expected, &mut words)?)?;
            }
            (command, _) => changes.push(change(command, &mut words)?),
        }
    }
    Ok(output.flush()?)
}

fn expectations(words: &mut Words<'_>) -> Fallible<Expectations> {
    Ok(Expectations {
        issuer: words.required()?,
        audience: Some(words.required()?),
        limits: Limits {
            leeway: words.required()?,
            ttl_cap: words.required()?,
        },
    })
}

fn change(command: &str, words: &mut Words<'_>) -> Fallible<Change> {
    Ok(match command {
        "open" => Change::SigningKeyOpened {
            number: words.required()?,
            node: NodeNumber(1),
            epoch: EpochNumber(1),
            opened_at: words.required()?,
            keys: Box::new(PublicSigningKeys {
                ed25519: Ed25519PublicKey::parse(&words.bytes()?)?,
                p256: match words.bytes()?.as_slice() {
                    [] => None,
                    point => Some(P256PublicKey::parse(point)?),
                },
            }),
        },
        "retire" => Change::SigningKeyRetired {
            number: words.required()?,
            retired_at: words.required()?,
        },
        "expire" => Change::SigningKeyExpired(words.required()?),
        "revoke-key" => Change::SigningKeyRevoked(words.required()?),
        "watermark" => Change::Watermark {
            subject: words.required()?,
            revision: words.required()?,
        },
        "revoke" => Change::TokenRevoked(words.required()?),
        "floor" => Change::GcHorizon(words.required()?),
        "time" => Change::Time(words.required()?),
        _ => return Err(format!("unexpected command `{command}`").into()),
    })
}

fn verdict(view: &View, expected: &Expectations, words: &mut Words<'_>) -> Fallible<&'static str> {
    let now = Now {
        wall: words.required()?,
        boot: FRESH_AT.plus(Duration::from_millis(words.required()?)),
    };
    let token = String::from_utf8(words.bytes()?)?;
    let proof = Proof {
        certificate: words.optional()?,
    };
    Ok(match validate(&token, expected, &proof, view, &now) {
        Verdict::Valid(claims, _) if claims.restrictions().tool_calls.is_empty() => "VALID",
        Verdict::Valid(..) => "VALID_WITH_TOOL_LIMITS",
        Verdict::Refused(reason) => reason.code(),
        Verdict::Behind(behind) => behind.refused().code(),
        _ => "STALE",
    })
}
