//! People, their login keys, and the origins of interactive runs.

use chancery_authority::{
    LogIn, LoginRecord, Naming, Origin, Person, PersonName, PersonRecord, RunStart,
};
use chancery_credential::{InstanceNumber, Revision};
use chancery_wire::log::{self as pb, confirm_people::Confirmation, note_people, person_account};

use super::{
    Undecodable,
    instance::read_secret_hash,
    meta::{actor, read_actor},
    raft::required,
    scalar::{bytes, parse, read_thumbprint, text},
};

fn person(person: &Person) -> pb::Person {
    let Person {
        id,
        identity_provider,
        identity_provider_changed_at,
        account,
        rule,
        grant_set,
        tenant,
        confirmed_at,
    } = person;
    pb::Person {
        id: text(id),
        platform: text(identity_provider),
        platform_changed_at: identity_provider_changed_at.0,
        account: bytes(account.as_bytes()),
        rule: bytes(rule.as_bytes()),
        grant_set: text(grant_set),
        tenant: tenant.as_ref().map(text),
        confirmed_at: *confirmed_at,
    }
}

fn read_person(person: Option<&pb::Person>) -> Result<Person, Undecodable> {
    let person = required(person, "person")?;
    Ok(Person {
        id: parse("a person's id", &person.id)?,
        identity_provider: parse("an identity provider's name", &person.platform)?,
        identity_provider_changed_at: Revision(person.platform_changed_at),
        account: read_secret_hash(&person.account)?,
        rule: read_secret_hash(&person.rule)?,
        grant_set: parse("a grant set's name", &person.grant_set)?,
        tenant: person
            .tenant
            .as_ref()
            .map(|it| parse("a tenant's name", it))
            .transpose()?,
        confirmed_at: person.confirmed_at,
    })
}

pub(super) fn run_start(run: &RunStart) -> pb::RunStart {
    pb::RunStart {
        is_isolated: run.is_isolated,
        person: run.person.as_ref().map(person),
    }
}

pub(super) fn read_run_start(run: &pb::RunStart) -> Result<RunStart, Undecodable> {
    Ok(RunStart {
        is_isolated: run.is_isolated,
        person: run
            .person
            .as_ref()
            .map(|it| read_person(Some(it)))
            .transpose()?,
    })
}

pub(super) fn origin(origin: &Origin) -> pb::Origin {
    pb::Origin {
        actor: Some(actor(&origin.actor)),
        run: Some(run_start(&origin.run)),
    }
}

pub(super) fn read_origin(origin: &pb::Origin) -> Result<Box<Origin>, Undecodable> {
    Ok(Box::new(Origin {
        actor: read_actor(origin.actor.as_ref())?,
        run: read_run_start(required(origin.run.as_ref(), "origin.run")?)?,
    }))
}

pub(super) fn log_in(log_in: &LogIn) -> pb::LogIn {
    pb::LogIn {
        person: Some(person(&log_in.person)),
        key: bytes(log_in.key.as_bytes()),
        lasts_ms: log_in.lasts_ms,
    }
}

pub(super) fn read_log_in(log_in: &pb::LogIn) -> Result<LogIn, Undecodable> {
    Ok(LogIn {
        person: read_person(log_in.person.as_ref())?,
        key: read_thumbprint(&log_in.key)?,
        lasts_ms: log_in.lasts_ms,
    })
}

pub(super) fn login(login: &LoginRecord) -> pb::Login {
    pb::Login {
        key: bytes(login.key.as_bytes()),
        person: Some(person(&login.person)),
        expires_at: login.expires_at,
        is_exposed: login.is_exposed,
    }
}

pub(super) fn read_login(row: &pb::Login) -> Result<LoginRecord, Undecodable> {
    Ok(LoginRecord {
        key: read_thumbprint(&row.key)?,
        person: read_person(row.person.as_ref())?,
        expires_at: row.expires_at,
        is_exposed: row.is_exposed,
    })
}

pub(super) fn confirmations(all: &[(InstanceNumber, Person)]) -> pb::ConfirmPeople {
    let one = |(instance, it): &(InstanceNumber, Person)| Confirmation {
        instance: instance.0,
        person: Some(person(it)),
    };
    pb::ConfirmPeople {
        confirmations: all.iter().map(one).collect(),
    }
}

pub(super) fn read_confirmations(
    command: &pb::ConfirmPeople,
) -> Result<Vec<(InstanceNumber, Person)>, Undecodable> {
    let one = |it: &Confirmation| {
        Ok((
            InstanceNumber(it.instance),
            read_person(it.person.as_ref())?,
        ))
    };
    command.confirmations.iter().map(one).collect()
}

pub(super) fn namings(all: &[Naming]) -> pb::NotePeople {
    let one = |it: &Naming| note_people::Naming {
        account: bytes(it.account.as_bytes()),
        alias: it.alias.map(|it| bytes(it.as_bytes())),
        pattern: bytes(it.pattern.as_bytes()),
        name: text(&it.name),
        confirmed_at: it.confirmed_at,
    };
    pb::NotePeople {
        namings: all.iter().map(one).collect(),
    }
}

pub(super) fn read_namings(command: &pb::NotePeople) -> Result<Vec<Naming>, Undecodable> {
    let one = |it: &note_people::Naming| {
        Ok(Naming {
            account: read_secret_hash(&it.account)?,
            alias: it.alias.as_deref().map(read_secret_hash).transpose()?,
            pattern: read_secret_hash(&it.pattern)?,
            name: parse("a person's id", &it.name)?,
            confirmed_at: it.confirmed_at,
        })
    };
    command.namings.iter().map(one).collect()
}

pub(super) fn account(record: &PersonRecord) -> pb::PersonAccount {
    let name = |it: &PersonName| person_account::Name {
        id: text(&it.id),
        pattern: bytes(it.pattern.as_bytes()),
        latest: text(&it.latest),
    };
    pb::PersonAccount {
        account: bytes(record.account.as_bytes()),
        alias: record.alias.map(|it| bytes(it.as_bytes())),
        names: record.names.iter().map(name).collect(),
        logged_in_at: record.logged_in_at,
        confirmed_at: record.confirmed_at,
        keys: record.keys.iter().map(|it| bytes(it.as_bytes())).collect(),
    }
}

pub(super) fn read_account(row: &pb::PersonAccount) -> Result<PersonRecord, Undecodable> {
    let name = |it: &person_account::Name| {
        Ok(PersonName {
            id: parse("a person's id", &it.id)?,
            pattern: read_secret_hash(&it.pattern)?,
            latest: parse("a person's id", &it.latest)?,
        })
    };
    Ok(PersonRecord {
        account: read_secret_hash(&row.account)?,
        alias: row.alias.as_deref().map(read_secret_hash).transpose()?,
        names: row
            .names
            .iter()
            .map(name)
            .collect::<Result<_, Undecodable>>()?,
        logged_in_at: row.logged_in_at,
        confirmed_at: row.confirmed_at,
        keys: row
            .keys
            .iter()
            .map(|it| read_thumbprint(it))
            .collect::<Result<_, _>>()?,
    })
}

#[cfg(test)]
pub(crate) mod samples {
    //! Strategies for arbitrary people and origins.

    use proptest::{collection::vec, option, prelude::*};

    use super::*;
    use crate::codec::{
        instance::samples::secret,
        samples::{
            actor, agent_id, grant_set_name, owner_name, principal_name, revision, thumbprint,
        },
    };

    pub(crate) fn person() -> impl Strategy<Value = Person> {
        let names = (
            agent_id(),
            principal_name(),
            grant_set_name(),
            option::of(owner_name()),
        );
        (names, revision(), secret(), secret(), any::<u64>()).prop_map(
            |(
                (id, identity_provider, grant_set, tenant),
                identity_provider_changed_at,
                account,
                rule,
                confirmed_at,
            )| {
                Person {
                    tenant,
                    id,
                    identity_provider,
                    identity_provider_changed_at,
                    account,
                    rule,
                    grant_set,
                    confirmed_at,
                }
            },
        )
    }

    pub(crate) fn naming() -> impl Strategy<Value = Naming> {
        (
            secret(),
            option::of(secret()),
            secret(),
            agent_id(),
            any::<u64>(),
        )
            .prop_map(|(account, alias, pattern, name, confirmed_at)| Naming {
                alias,
                account,
                pattern,
                name,
                confirmed_at,
            })
    }

    pub(crate) fn person_record() -> impl Strategy<Value = PersonRecord> {
        let name =
            (agent_id(), secret(), agent_id()).prop_map(|(id, pattern, latest)| PersonName {
                id,
                pattern,
                latest,
            });
        (
            secret(),
            option::of(secret()),
            vec(name, 0..3),
            any::<[u64; 2]>(),
            vec(thumbprint(), 0..3),
        )
            .prop_map(
                |(account, alias, names, [logged_in_at, confirmed_at], keys)| PersonRecord {
                    alias,
                    account,
                    names,
                    logged_in_at,
                    confirmed_at,
                    keys,
                },
            )
    }

    pub(crate) fn run_start() -> BoxedStrategy<RunStart> {
        (any::<bool>(), option::of(person()))
            .prop_map(|(is_isolated, person)| RunStart {
                is_isolated,
                person,
            })
            .boxed()
    }

    pub(crate) fn origin() -> BoxedStrategy<Option<Box<Origin>>> {
        option::of((actor(), run_start()).prop_map(|(actor, run)| Box::new(Origin { actor, run })))
            .boxed()
    }
}
