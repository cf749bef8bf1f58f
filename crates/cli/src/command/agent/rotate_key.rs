//! `agent rotate-key`: adds and removes an agent's keys, and keeps its tokens valid.

use std::path::{Path, PathBuf};

use chancery_admin::{
    Failure,
    agent::{self, get_agent},
    key_file::public_key,
};
use chancery_client::v1;
use chancery_credential::KeyThumbprint;
use clap::{ArgGroup, Args};

use super::change::show_update;
use crate::{cluster_args::ClusterArgs, output::Output, write_args::WriteArgs};

/// Arguments of `agent rotate-key`.
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct RotateKeyArgs {
    /// Agent name, such as `billing`, or its full SPIFFE ID
    id: String,
    /// PEM file with the new public key or certificate
    #[arg(long, value_name = "FILE", group = "change")]
    add_key: Option<PathBuf>,
    /// The previous key: its PEM file, or its thumbprint as `chancery agent get` shows it
    #[arg(long, value_name = "KEY", group = "change", allow_hyphen_values = true)]
    remove_key: Option<String>,
    /// Revoke all of the agent's tokens too, because someone else may have the previous key
    #[arg(long, requires = "remove_key")]
    stolen: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &RotateKeyArgs, output: Output) -> Result<(), Failure> {
    let added = args.add_key.as_deref().map(public_key).transpose()?;
    let removed = args.remove_key.as_deref().map(thumbprint).transpose()?;
    let (client, write) = (args.cluster.client()?, args.write.request()?);
    let previous = get_agent(&client, &args.id, String::new()).await?;
    let mut spec = previous
        .spec
        .ok_or_else(|| Failure::unexpected("registration"))?;
    if let Some(key) = &removed
        && !spec.key_thumbprints.contains(key)
        && !write.is_repeated()
    {
        let what = format!("{} has no key {key}, so nothing was changed", spec.id);
        let next = match args.stolen {
            true => "to revoke its tokens all the same, run `chancery revoke agent NAME`",
            false => "`chancery agent get` shows its keys",
        };
        return Err(Failure::usage(what).next(next));
    }
    rotate(&mut spec, added, removed.as_deref())?;
    if spec.key_thumbprints.is_empty() && spec.public_keys.is_empty() && !args.stolen {
        let what = format!(
            "that is the only key of {}, so nothing was changed",
            spec.id
        );
        return Err(Failure::usage(what)
            .next("give the new key with --add-key, or remove the key anyway with --stolen"));
    }
    let updated = agent::update(&client, &write, spec, previous.changed_at, !args.stolen).await?;
    show_update(&write, updated, output).await?;
    if removed.is_none() {
        output.note(&format!(
            "\nnext: restart the agent's programs with the new key, and then run `chancery agent \
             rotate-key {} --remove-key PREVIOUS`",
            args.id
        ));
    }
    Ok(())
}

fn thumbprint(key: &str) -> Result<String, Failure> {
    match key.parse::<KeyThumbprint>() {
        Ok(thumbprint) => Ok(thumbprint.to_string()),
        Err(_) => Ok(KeyThumbprint::of_spki(&public_key(Path::new(key))?).to_string()),
    }
}

fn rotate(
    spec: &mut v1::AgentSpec,
    added: Option<Vec<u8>>,
    removed: Option<&str>,
) -> Result<(), Failure> {
    let new = added
        .as_ref()
        .map(|it| KeyThumbprint::of_spki(it).to_string());
    if new.as_deref() == removed {
        return Err(
            Failure::usage("--add-key and --remove-key name the same key")
                .next("create a new key with `chancery agent key DIR`"),
        );
    }
    let named = [new.as_deref(), removed];
    spec.key_thumbprints.retain(|it| !named.contains(&Some(it)));
    spec.public_keys.extend(added);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_leaves_the_agents_other_keys_alone() {
        let [old, other, new] = [b"1", b"2", b"3"].map(|it| KeyThumbprint::of_spki(it).to_string());
        let mut spec = v1::AgentSpec {
            key_thumbprints: vec![old.clone(), other.clone()],
            ..v1::AgentSpec::default()
        };
        assert!(rotate(&mut spec, Some(b"3".to_vec()), Some(&new)).is_err());
        rotate(&mut spec, Some(b"3".to_vec()), Some(&old)).unwrap();
        assert_eq!(spec.key_thumbprints, [other]);
        assert_eq!(spec.public_keys, [b"3"]);
    }
}
