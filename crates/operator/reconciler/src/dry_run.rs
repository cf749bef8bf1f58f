//! Tries a plan on a node without applying it, so that `diff` fails where `apply` would, and so that
//! `apply` knows which removed access it would give back.

use chancery_admin::Failure;
use chancery_client::{
    Client,
    v1::{self, registry_change::Kind},
};
use prost::Message as _;

use crate::plan::{Change, Planned};

/// The limits of one `DryRun` request.
const MAX_CHANGES: usize = 10_000;
const MAX_BYTES: usize = 1_000_000;

/// What a node says about a plan.
#[derive(Default)]
pub struct Trial {
    /// The first change that the cluster would refuse.
    pub refusal: Option<Failure>,
    /// The number of changes that were fully checked, if that is not all of them.
    pub fully_checked: Option<usize>,
}

/// Tries the changes, and marks those that would restore removed access.
pub async fn run(client: &Client, planned: &mut [Planned]) -> Result<Trial, Failure> {
    let with_message = |step| {
        let step: &mut Planned = step;
        Some((message(step.change.clone())?, &mut step.view))
    };
    let (changes, mut views): (Vec<_>, Vec<_>) =
        planned.iter_mut().filter_map(with_message).unzip();
    let mut trial = Trial::default();
    let mut changes = changes.into_iter().peekable();
    let size = |change: &v1::RegistryChange| change.encoded_len() + 4;
    let mut done = 0;
    while let Some(first) = changes.next() {
        let mut bytes = size(&first);
        let mut batch = vec![first];
        while let Some(next) =
            changes.next_if(|it| batch.len() < MAX_CHANGES && bytes + size(it) <= MAX_BYTES)
        {
            bytes += size(&next);
            batch.push(next);
        }
        let count = batch.len();
        let request = v1::DryRunRequest {
            changes: batch,
            arguments_only: done > 0,
            ..Default::default()
        };
        let answer = client.send(request).await?;
        let unknown = || Failure::unexpected("change in the dry run");
        for restored in answer.restored {
            let view = views.get_mut(done + restored.index as usize);
            view.ok_or_else(unknown)?.mark_restored(restored);
        }
        if let Some(refusal) = answer.refusal.filter(|_| trial.refusal.is_none()) {
            let view = views
                .get(done + answer.index as usize)
                .ok_or_else(unknown)?;
            let failure = Failure::refused(format_args!(
                "{} {} {}: {}",
                view.action, view.kind, view.name, refusal.message
            ));
            trial.refusal = Some(
                failure
                    .with_relayed_reason(refusal.reason)
                    .next(refusal.remedy),
            );
        }
        if done == 0 && count < views.len() {
            trial.fully_checked = Some(count);
        }
        done += count;
    }
    Ok(trial)
}

fn message(change: Change) -> Option<v1::RegistryChange> {
    let kind = match change {
        Change::AddOwner(it) => Kind::AddOwner(it),
        Change::PutAudience(it) => Kind::PutAudience(it),
        Change::RemoveAudience(it) => Kind::RemoveAudience(it),
        Change::PutGrantSet { name, grants } => Kind::PutGrantSet(v1::PutGrantSetRequest {
            name,
            grants,
            keep_held: false,
            ..Default::default()
        }),
        Change::Register(spec) => Kind::RegisterAgent(spec),
        Change::Update { spec, .. } => Kind::UpdateAgent(spec),
        Change::AddService(it) => Kind::AddService(it),
        Change::UpdateService(it) => Kind::UpdateService(it),
        Change::RemoveAgent(it) => Kind::RemoveAgent(it),
        Change::RemoveGrantSet(it) => Kind::RemoveGrantSet(it),
        Change::RemoveService(it) => Kind::RemoveService(it),
        Change::PutGateway(it) => Kind::PutGateway(it),
        Change::PutConnection(it) => Kind::PutConnection(it),
        // Nodes do not parse route files, so planning has validated them.
        Change::PutRoutes(_) | Change::PutRecording(_) => {
            return None;
        }
        // Planning has validated them too.
        Change::PutPrices(_) => return None,
        Change::RemoveGateway(it) => Kind::RemoveGateway(it),
        Change::RemoveConnection(it) => Kind::RemoveConnection(it),
        Change::Budget { key, limit, rule } => match limit {
            Some(limit) => Kind::PutBudget(v1::PutBudgetRequest {
                meta: None,
                key: Some(key),
                limit,
                reservation: rule.map(i32::from),
            }),
            None => Kind::RemoveBudget(key),
        },
    };
    Some(v1::RegistryChange { kind: Some(kind) })
}
