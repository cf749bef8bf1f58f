//! `chancery disallow`: removes some of an agent's grants, rules or scopes.

use chancery_admin::{
    Failure,
    actions::disallow::{listed, remove, selector},
    agent::get_agent,
    connection::{Registry, operations::Catalog},
    grant::audience,
};
use chancery_client::api;
use clap::Args;

use super::agent::change::replace;
use crate::{cluster_args::ClusterArgs, output::Output, write_args::WriteArgs};

/// Arguments of `disallow`.
#[derive(Debug, Args)]
pub struct DisallowArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    agent: String,
    /// Grant to remove, as one argument and as for `chancery allow`
    ///
    /// Name only some of a grant's rules or scopes to remove just those. Name only an audience, such
    /// as `connection:github`, to remove all grants for it. Without options such as `until=`, grants
    /// match whatever their options are.
    ///
    /// This is not a deny rule: it cannot take one operation out of `ANY /` or out of a wildcard.
    #[arg(value_name = "GRANT", required = true)]
    grants: Vec<String>,
    /// Keep the agent's existing tokens valid
    #[arg(long)]
    keep_tokens: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &DisallowArgs, output: Output) -> Result<(), Failure> {
    let named: Vec<_> = args
        .grants
        .iter()
        .map(|it| selector(it))
        .collect::<Result<_, _>>()?;
    let (client, write) = (args.cluster.client()?, args.write.request()?);
    let agent = get_agent(&client, &args.agent, String::new()).await?;
    let mut spec = agent
        .spec
        .ok_or_else(|| Failure::unexpected("registration"))?;
    let registry = Registry::read_if_supported(&client, String::new()).await?;
    let catalog = Catalog::of(&registry.unwrap_or_default());
    let held = listed(spec.grants.iter());
    for (mut grant, text) in named.iter().cloned().zip(&args.grants) {
        // A rule must stay removable after its operation or its connection is gone.
        let _ = catalog.expand(&mut grant);
        if !remove(&mut spec.grants, grant) && !write.is_repeated() {
            return Err(Failure::usage(format_args!("`{}` has no grant of its own with `{text}`; nothing was changed. Its grants: {held}", args.agent))
                .next("name one of these, or some of its rules or scopes. To narrow a wider rule, remove it and use `chancery allow`. For a grant set, use `chancery grant-set put`"));
        }
    }
    let left = Vec::from_iter(
        spec.grants
            .iter()
            .filter(|it| named.iter().any(|named| audience(named) == audience(it))),
    );
    let mut notes = Vec::from_iter(
        (!left.is_empty()).then(|| format!("still allowed: {}", listed(left.into_iter()))),
    );
    if !spec.grant_sets.is_empty() {
        notes.push(format!(
            "the agent keeps what its grant sets allow: {}",
            spec.grant_sets.join(", ")
        ));
    }
    let request = api::UpdateRequest {
        meta: write.meta(),
        agent: Some(spec),
        keep_held: args.keep_tokens,
        changed_at: agent.changed_at,
        ..Default::default()
    };
    replace(&client, &write, request, output).await?;
    notes.iter().for_each(|note| output.note_always(note));
    Ok(())
}
