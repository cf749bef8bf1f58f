//! The subject of `suspend`, `resume` and `revoke`.

use std::fmt;

use chancery_admin::Failure;
use chancery_client::v1;
use chancery_credential::{InstanceNumber, TypedSubject};
use clap::{Args, ValueEnum};
use serde::Serialize;

/// A kind of subject.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum SubjectKind {
    Agent,
    Person,
    Owner,
    Tenant,
    GrantSet,
    Instance,
    Everything,
}

/// The kind and the name of a subject, as arguments.
#[derive(Debug, Clone, Args)]
pub struct SubjectArgs {
    /// Kind of subject: `agent`, `instance`, `person`, `owner`, `tenant`, `grant-set` or `everything`.
    /// For an agent, you can leave the kind out and give only the name
    kind: String,
    /// Name of the subject: an agent's name or SPIFFE ID, an instance number (see `chancery agent
    /// instances`), a person's name at the identity provider, or the name of an owner, tenant or grant set
    name: Option<String>,
}

impl SubjectArgs {
    pub fn of_agent(name: &str) -> Self {
        Self {
            kind: "agent".to_owned(),
            name: Some(name.to_owned()),
        }
    }

    fn given_kind(&self) -> Option<SubjectKind> {
        let kind = SubjectKind::from_str(&self.kind, false).ok();
        // Treat `tenant` as a kind only if a name follows it. On its own it names an agent called
        // `tenant`, which existing scripts may rely on.
        kind.filter(|it| *it != SubjectKind::Tenant || self.name.is_some())
    }

    /// Whether it is an agent's name without a kind.
    pub fn is_bare_name(&self) -> bool {
        self.given_kind().is_none()
    }

    fn kind_and_name(&self) -> (SubjectKind, Option<&String>) {
        match self.given_kind() {
            Some(kind) => (kind, self.name.as_ref()),
            None => (SubjectKind::Agent, Some(&self.kind)),
        }
    }

    /// Whether the subject is a person, whose SPIFFE ID must still be resolved.
    pub fn is_person(&self) -> bool {
        self.given_kind() == Some(SubjectKind::Person)
    }

    pub fn is_tenant(&self) -> bool {
        self.given_kind() == Some(SubjectKind::Tenant)
    }

    pub fn subject(&self) -> Result<v1::Subject, Failure> {
        use v1::subject::Subject;
        if self.is_bare_name() && self.name.is_some() {
            return Err(
                Failure::usage(format_args!("`{}` is not a kind of subject", self.kind)).next(
                    "give one of agent, instance, person, owner, tenant or grant-set, followed by a \
                     single name",
                ),
            );
        }
        let (kind, name) = self.kind_and_name();
        let subject = match (kind, name.cloned()) {
            // The `verb` module resolves a person's name to a SPIFFE ID later.
            (SubjectKind::Agent | SubjectKind::Person, Some(id)) => Subject::Agent(id),
            (SubjectKind::Owner | SubjectKind::Tenant, Some(name)) => Subject::Owner(name),
            (SubjectKind::GrantSet, Some(name)) => Subject::GrantSet(name),
            (SubjectKind::Instance, Some(number)) => {
                let number: InstanceNumber = number.parse().map_err(|_| {
                    Failure::usage(format_args!("`{number}` is not an instance number"))
                        .next("`chancery agent instances AGENT` lists the instance numbers")
                })?;
                Subject::GrantSet(number.set_name().to_string())
            }
            (SubjectKind::Everything, None) => Subject::Everything(true),
            (SubjectKind::Everything, Some(name)) => {
                return Err(Failure::usage(format_args!(
                    "`everything` covers every token and takes no name, but `{name}` was given"
                ))
                .next(
                    "leave the name out, or replace `everything` with agent, owner, \
                     grant-set or instance",
                ));
            }
            (_, None) => {
                return Err(Failure::usage(format_args!(
                    "the command does not say which {self} it applies to"
                ))
                .next("give the name or number after the kind, as in `agent billing`"));
            }
        };
        Ok(v1::Subject {
            subject: Some(subject),
        })
    }
}

impl fmt::Display for SubjectArgs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, name) = self.kind_and_name();
        f.write_str(match kind {
            SubjectKind::Agent => "agent",
            SubjectKind::Person => "person",
            SubjectKind::Owner => "owner",
            SubjectKind::Tenant => "tenant",
            SubjectKind::GrantSet => "grant set",
            SubjectKind::Instance => "instance",
            SubjectKind::Everything => return f.write_str("everything"),
        })?;
        match name {
            Some(name) => write!(f, " {}", chancery_admin::plain::plain(name)),
            None => Ok(()),
        }
    }
}

/// The text of a subject in a node's answer.
pub fn subject_text(subject: Option<v1::Subject>) -> String {
    use v1::subject::Subject;
    match subject.and_then(|subject| subject.subject) {
        Some(Subject::Agent(id)) => id,
        Some(Subject::Owner(name)) => format!("owner {name}"),
        Some(Subject::GrantSet(name)) => match decode_set_name(&name) {
            Some(TypedSubject::Instance(number)) => format!("instance {number}"),
            _ => format!("grant set {name}"),
        },
        Some(Subject::Everything(_)) => "everything".to_owned(),
        None => "?".to_owned(),
    }
}

/// Like [`subject_text`], for a watermark, whose subject can also be a template or a connection.
pub fn watermark_text(subject: Option<v1::Subject>) -> String {
    let decoded = match subject
        .as_ref()
        .and_then(|subject| subject.subject.as_ref())
    {
        Some(v1::subject::Subject::GrantSet(name)) => decode_set_name(name),
        _ => None,
    };
    match decoded {
        Some(TypedSubject::Template(hash)) => format!("template {hash}"),
        Some(TypedSubject::Connection(name)) => format!("connection {name}"),
        _ => subject_text(subject),
    }
}

fn decode_set_name(name: &str) -> Option<TypedSubject> {
    Some(TypedSubject::of_set_name(&name.parse().ok()?))
}

/// The names in a token's `set` claim by their real kinds, for tables.
#[derive(Default, Serialize)]
pub struct SetClaimView {
    grant_sets: Option<Vec<String>>,
    instances: Option<Vec<String>>,
    templates: Option<Vec<String>>,
    connections: Option<Vec<String>>,
}

impl SetClaimView {
    pub fn of<'a>(names: impl IntoIterator<Item = &'a str>) -> Self {
        let mut view = Self::default();
        for name in names {
            let (list, name) = match decode_set_name(name) {
                Some(TypedSubject::Instance(number)) => (&mut view.instances, number.to_string()),
                Some(TypedSubject::Template(hash)) => (&mut view.templates, hash.to_string()),
                Some(TypedSubject::Connection(name)) => (&mut view.connections, name.to_string()),
                _ => (&mut view.grant_sets, name.to_owned()),
            };
            list.get_or_insert_default().push(name);
        }
        view
    }
}
