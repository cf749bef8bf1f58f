//! Certifies the nodes' issuing CAs with the workload root.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use chancery_admin::{Failure, Notes, membership::members, write::WriteRequest};
use chancery_admission::{IssuingCa, WORKLOAD_ROOT_KEY_FILE, WorkloadRoot, is_renewal_due};
use chancery_client::{Client, SystemClock, reasons, v1};
use chancery_credential::{NodeNumber, PeerPublicKey, TrustDomain};

/// How long to wait for all nodes to submit the public keys of their issuing CAs.
const OFFERED_WITHIN: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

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
pub async fn certify_after_join(client: &Client, ca: &Path, write: &WriteRequest, notes: Notes) {
    if let Err(failure) = certify_nodes(client, ca, false, write).await {
        let next = match failure.reason == reasons::SECOND_PERSON_NEEDED {
            true => &failure.next,
            false => "to retry, run `chancery workload-root renew`",
        };
        notes.note_always(&format!(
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
) -> Result<(usize, Option<v1::Committed>), Failure> {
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
    let request = v1::CertifyRequest {
        root: certification.root.to_vec(),
        root_crl: certification.crl.to_vec(),
        certified: certificates
            .map(|it| v1::CertifiedAuthority {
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
async fn offered(client: &Client) -> Result<v1::AuthoritiesResponse, Failure> {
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

async fn authorities(client: &Client) -> Result<v1::AuthoritiesResponse, Failure> {
    let request = v1::AuthoritiesRequest::default();
    Ok(client.send(request).await?)
}

fn issuing_ca(authority: v1::IssuingAuthority) -> Result<IssuingCa, Failure> {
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
