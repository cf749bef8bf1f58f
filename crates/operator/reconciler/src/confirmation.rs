//! Finds the changes of a plan that the user must confirm.

use std::path::PathBuf;

use crate::ChangeSet;

/// The largest number of removals that needs no confirmation.
const MAX_UNCONFIRMED_REMOVALS: usize = 3;

/// A risky change that the user has not confirmed. `removals` is the plan's total number of removals.
#[derive(Debug, thiserror::Error)]
pub enum Unconfirmed {
    #[error("remove {kind} {name}, because you left out `{}`, the file that defines it", .file.display())]
    OmittedFile {
        kind: &'static str,
        name: String,
        file: PathBuf,
        removals: usize,
    },
    #[error(
        "register a key that may be stolen, because the key may have been removed from an agent \
         during a suspension"
    )]
    RemovedKeys { thumbprints: Vec<String> },
    #[error("remove {removals} objects, which needs confirmation")]
    ManyRemovals { removals: usize },
    #[error("remove connection {name}, whose name cannot be used again")]
    Connection { name: String, removals: usize },
    #[error("remove gateway {name}, which agents may be using")]
    Gateway { name: String, removals: usize },
}

pub(crate) fn check(
    plan: &ChangeSet,
    confirmed_removals: Option<usize>,
    allowed_keys: &[String],
) -> Result<(), Unconfirmed> {
    let removed = || plan.planned.iter().filter(|step| step.removes());
    let removals = removed().count();
    let is_confirmed = confirmed_removals == Some(removals);
    let omitted = plan
        .changes()
        .find_map(|view| Some((view, view.defined_in.clone()?)));
    if let Some((view, file)) = omitted
        && !is_confirmed
    {
        return Err(Unconfirmed::OmittedFile {
            kind: view.kind,
            name: view.name.clone(),
            file,
            removals,
        });
    }
    let keys = plan.changes().flat_map(|view| &view.keys_to_confirm);
    let thumbprints: Vec<_> = keys
        .filter(|key| !allowed_keys.contains(key))
        .cloned()
        .collect();
    if !thumbprints.is_empty() {
        return Err(Unconfirmed::RemovedKeys { thumbprints });
    }
    if is_confirmed {
        return Ok(());
    }
    if removals > MAX_UNCONFIRMED_REMOVALS || (removals > 0 && plan.empties_owner) {
        return Err(Unconfirmed::ManyRemovals { removals });
    }
    for step in removed() {
        let name = step.view.name.clone();
        match step.view.kind {
            "connection" => return Err(Unconfirmed::Connection { name, removals }),
            "gateway" => return Err(Unconfirmed::Gateway { name, removals }),
            _ => {}
        }
    }
    Ok(())
}
