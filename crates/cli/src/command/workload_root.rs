//! `chancery workload-root`: manages the root CA for agents' X.509 certificates.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admin::{
    Failure,
    write::{SECOND_PERSON_NEEDED, WriteRequest},
};
use chancery_admission::{
    ISSUING_CA_DAYS, IssuingCa, WORKLOAD_ROOT_CERTIFICATE_FILE, WORKLOAD_ROOT_KEY_FILE,
    WorkloadRoot, is_renewal_due,
};
use chancery_client::{Client, SystemClock, api};
use chancery_credential::{NodeNumber, PeerPublicKey, TrustDomain};
use clap::{Args, Subcommand};

use super::node::members;
use crate::{cluster_args::ClusterArgs, output::Output, write_args::WriteArgs};

/// How long to wait for all nodes to submit the public keys of their issuing CAs.
const OFFERED_WITHIN: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The workload root. Others accept the certificates of agents by it.
#[derive(Debug, Subcommand)]
pub enum WorkloadRootCommand {
    /// Certify every node's issuing CA for another 90 days
    ///
    /// Each node signs agents' certificates with its own issuing CA. This command also revokes the
    /// issuing CAs of nodes that have left the cluster, and creates the workload root CA if the
    /// cluster has none.
    Renew(RenewArgs),
}

/// Arguments of `workload-root renew`.
#[derive(Debug, Clone, Args)]
pub struct RenewArgs {
    /// Directory with the root CAs' private keys, created by `chancery init` [default: `ca` if it
    /// exists, otherwise `chancery-ca`]
    #[arg(long, value_name = "DIR")]
    ca: Option<PathBuf>,
    /// Replace the cluster's workload root CA, because its key was lost or stolen. Every program
    /// that verifies agents' certificates then needs the new root certificate
    #[arg(long)]
    replace: bool,
    /// Do nothing unless an issuing CA expires within 60 days, or a node has joined or left. Use
    /// this in scheduled jobs. It never creates a workload root CA
    #[arg(long, conflicts_with = "replace")]
    if_due: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl RenewArgs {
    fn ca(&self) -> PathBuf {
        let former = Path::new("ca");
        let default = if former.is_dir() {
            former
        } else {
            Path::new("chancery-ca")
        };
        self.ca.clone().unwrap_or_else(|| default.to_owned())
    }
}

impl WorkloadRootCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Renew(args) => renew(args, output).await,
        }
    }
}

async fn renew(args: &RenewArgs, output: Output) -> Result<(), Failure> {
    let client = args.cluster.client()?;
    let write = args.write.request()?;
    let ca = args.ca();
    if args.if_due && !is_due(&client, &ca).await? {
        let view = serde_json::json!({ "renewal_due": false });
        return output.record(&view, &[("renewal due", "/renewal_due")]);
    }
    let (certified, committed) = certify_nodes(&client, &ca, args.replace, &write).await?;
    output.committed("workload root", write.committed(committed).await?)?;
    let members = members(&client).await?;
    let missing = match members.saturating_sub(certified) {
        0 => String::new(),
        missing => format!(
            "\nNodes that have not yet submitted the key of their issuing CA: {missing}. Run \
             this command again once they are serving."
        ),
    };
    output.note(&format!(
        "\n{certified} of {members} nodes can issue agent certificates for {ISSUING_CA_DAYS} \
         days. Run this command again before then, and after adding or removing a \
         node.{missing}\n\
         To verify agents' certificates, other programs need `{}`.",
        ca.join(WORKLOAD_ROOT_CERTIFICATE_FILE).display()
    ));
    Ok(())
}

/// Whether the nodes' issuing CAs are due to be certified again by the workload root in `ca`.
pub async fn is_due(client: &Client, ca: &Path) -> Result<bool, Failure> {
    let known = offered(client).await?;
    if known.root.is_empty() {
        return Ok(ca.join(WORKLOAD_ROOT_KEY_FILE).exists());
    }
    let cas: Vec<_> = (known.issuing.into_iter().map(issuing_ca)).collect::<Result<_, _>>()?;
    Ok(is_renewal_due(&cas, &known.root_crl, SystemTime::now()))
}

/// Lets a node that has just joined issue certificates to agents. The node is useful without that,
/// so a failure is only reported.
pub async fn certify_after_join(client: &Client, ca: &Path, write: &WriteRequest, output: Output) {
    if let Err(failure) = certify_nodes(client, ca, false, write).await {
        let next = match failure.reason == SECOND_PERSON_NEEDED {
            true => &failure.next,
            false => "to retry, run `chancery workload-root renew`",
        };
        output.note_always(&format!(
            "the new node cannot issue certificates to agents yet: {}; {next}",
            failure.message
        ));
    }
}

/// Signs all nodes' issuing CAs with the workload root in `ca`, and returns their number. That root
/// must be the cluster's current one, unless `replaces` is set.
pub async fn certify_nodes(
    client: &Client,
    ca: &Path,
    replaces: bool,
    write: &WriteRequest,
) -> Result<(usize, Option<api::Committed>), Failure> {
    let known = offered(client).await?;
    let domain: TrustDomain = known.trust_domain.parse().map_err(Failure::local)?;
    let now = SystemTime::now();
    let is_other =
        |is_present: bool| {
            Failure::usage(format_args!(
            "the cluster already has a workload root CA, but {} `{}`",
            if is_present { "a different root is in" } else { "its key is not in" },
            ca.display()
        ))
        .next(
            "set --ca to the directory with that root's key; if the key was lost or stolen, use \
             --replace",
        )
        };
    let must_fit = !known.root.is_empty() && !replaces;
    if must_fit && !ca.join(WORKLOAD_ROOT_KEY_FILE).exists() {
        return Err(is_other(false));
    }
    let root = WorkloadRoot::load_or_create(ca, &domain, now)?;
    if must_fit && root.certificate_der()? != known.root {
        return Err(is_other(true));
    }
    let cas: Vec<IssuingCa> =
        (known.issuing.into_iter().map(issuing_ca)).collect::<Result<_, _>>()?;
    let certification = root.certify(&cas, &domain, now)?;
    let key_of = |node: NodeNumber| {
        let ca = cas.iter().find(|ca| ca.node == node);
        ca.map_or_else(Vec::new, |ca| ca.key.spki().to_vec())
    };
    let certificates = certification.certificates.iter();
    let request = api::CertifyRequest {
        meta: write.meta(),
        root: certification.root.to_vec(),
        root_crl: certification.crl.to_vec(),
        certified: certificates
            .map(|it| api::CertifiedAuthority {
                node: it.node.0,
                public_key: key_of(it.node),
                serial: it.serial.to_vec(),
                certificate: it.certificate.to_vec(),
            })
            .collect(),
        ..Default::default()
    };
    let done = write.send(client.send(request)).await?;
    Ok((certification.certificates.len(), done.committed))
}

/// Lists the issuing CAs once every node has submitted its own, which it does at start-up. The wait
/// is bounded, because a node may be down.
async fn offered(client: &Client) -> Result<api::AuthoritiesResponse, Failure> {
    let begun = SystemClock::boot();
    let expected = members(client).await?;
    loop {
        let known = authorities(client).await?;
        let waited = SystemClock::boot().since(begun).unwrap_or_default();
        let offered = known.issuing.iter().filter(|ca| !ca.gone).count();
        if offered >= expected || waited > OFFERED_WITHIN {
            return Ok(known);
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn authorities(client: &Client) -> Result<api::AuthoritiesResponse, Failure> {
    let request = api::AuthoritiesRequest::default();
    Ok(client.send(request).await?)
}

fn issuing_ca(authority: api::IssuingAuthority) -> Result<IssuingCa, Failure> {
    let serials = |serials: &[Vec<u8>]| {
        let serials = serials.iter().map(|serial| serial.as_slice().try_into());
        let serials: Result<Vec<[u8; 16]>, _> = serials.collect();
        serials.map_err(|_| Failure::unexpected("serial number"))
    };
    Ok(IssuingCa {
        node: NodeNumber(authority.node),
        name: authority.node_name,
        key: PeerPublicKey::from_spki(&authority.public_key).map_err(Failure::local)?,
        certificate: authority.certificate,
        serials: serials(&authority.serials)?,
        revoked: serials(&authority.revoked)?,
        is_gone: authority.gone,
    })
}
