//! What an encoded subject stands for, according to the registry.

use chancery_credential::{InstanceNumber, Subject, TypedSubject};

use crate::State;

impl State {
    /// The subject with its real kind.
    #[must_use]
    pub fn decode_subject(&self, subject: &Subject) -> TypedSubject {
        match (TypedSubject::decode(subject), subject) {
            (TypedSubject::Agent(id), _) if self.agent(&id).is_none() && self.is_person(&id) => {
                TypedSubject::Person(id)
            }
            (TypedSubject::Owner(name), _) if self.is_tenant(&name) => TypedSubject::Tenant(name),
            // Unlike those of instances, these names are not reserved.
            (TypedSubject::Template(_) | TypedSubject::Connection(_), Subject::GrantSet(name))
                if self.grant_set(name).is_some() =>
            {
                TypedSubject::GrantSet(name.clone())
            }
            (decoded, _) => decoded,
        }
    }

    /// The instance that a subject stands for.
    pub(crate) fn instance_of(&self, subject: &Subject) -> Option<InstanceNumber> {
        match subject {
            Subject::GrantSet(name) => InstanceNumber::from_set_name(name),
            _ => None,
        }
    }

    /// A subject as rejections name it: `owner payments`, `instance 7`. Rejections are replicated
    /// state, so nodes of the last release must arrive at the same words.
    pub(crate) fn in_words(&self, subject: &Subject) -> String {
        match (subject, self.instance_of(subject)) {
            (_, Some(number)) => format!("instance {number}"),
            (Subject::Agent(id), _) => format!("agent {id}"),
            (Subject::Owner(name), _) => format!("owner {name}"),
            (Subject::GrantSet(name), _) => format!("grant set {name}"),
            (Subject::Everything, _) => "everything".to_owned(),
        }
    }
}
