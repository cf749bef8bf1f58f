//! Translates between the real kinds of subjects and those under which the audit log records them.

use chancery_client::v1;
use chancery_credential::InstanceNumber;

/// The object under which the audit log records `KIND:NAME`.
pub fn encoded_object(object: &str) -> String {
    match object.split_once(':') {
        Some(("person", id)) => format!("agent:{id}"),
        Some(("tenant", name)) => format!("owner:{name}"),
        Some(("instance", number)) if let Ok(number) = number.parse::<InstanceNumber>() => {
            number.subject().to_string()
        }
        _ => object.to_owned(),
    }
}

/// Gives the entry's first object its real kind, if the node has named it.
pub fn show_real_kind(entry: &mut v1::HistoryEntry) {
    if let Some(first) = entry.about.first_mut()
        && !entry.subject.is_empty()
    {
        first.clone_from(&entry.subject);
    }
}
