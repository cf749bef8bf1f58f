//! The life cycle of a pool replica. It joins the cluster or resumes from its files, serves
//! requests, and deletes its files after it leaves the cluster.

use std::{
    fs::File,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    path::{Path, PathBuf},
    pin::pin,
    sync::atomic::{AtomicBool, Ordering},
    time::{Duration, SystemTime},
};

use chancery_admin::{Failure, Kind};
use chancery_admission::{
    InstalledNode, JOIN_BUNDLE_FILE, JoinBundle, JoinConnection, Leaf, PoolSecretFile,
    nominal_address,
};
use chancery_client::{Client, Identity, RetryPolicy, reasons, v1};
use chancery_credential::{ClusterId, NodeNumber};
use chancery_files::managed::create_private_directory;
use chancery_server::{CLUSTER_VERSION, Config, ServeError};
use tokio::{net::TcpListener, time::sleep};
use tracing::{info, warn};

use crate::{
    bundle,
    previous_replicas::{History, delete, offer_earlier_logs, set_aside},
    serve::failure,
};

/// The subdirectory with the current replica's files.
pub const REPLICA_DIRECTORY: &str = "replica";

const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// How often a replica asks the cluster whether it is still a member. It must poll, because its
/// peers cannot notify it once they have erased its record, or after a restore.
const CHECK_EVERY: Duration = Duration::from_secs(15);

/// The reason codes of temporary refusals to join, which the replica retries.
const TEMPORARY: [&str; 4] = [
    reasons::POOL_SUSPENDED,
    reasons::POOL_RECORDS_FULL,
    reasons::OVERLOADED,
    reasons::RATE_LIMITED,
];

/// The directory with a node's files, given either that directory or the `--dir` of a replica.
#[must_use]
pub fn node_directory(path: &Path) -> PathBuf {
    let replica = path.join(REPLICA_DIRECTORY);
    match replica.join(JOIN_BUNDLE_FILE).exists() {
        true => replica,
        false => path.to_owned(),
    }
}

/// How to run a replica.
pub struct ReplicaOptions {
    pub secret: PathBuf,
    /// The directory that contains [`REPLICA_DIRECTORY`].
    pub dir: PathBuf,
    /// The IP address at which the nodes reach the replica. With `None`, it is detected.
    pub address: Option<IpAddr>,
    pub config: Config,
}

/// Why a replica has ended.
#[derive(Debug, PartialEq, Eq)]
pub enum Ended {
    /// It was asked to stop.
    Stopped,
    /// The cluster has removed it. A new process must join again.
    Removed,
}

/// Runs a replica until `stopped` resolves, or the cluster removes it.
pub async fn serve(
    options: &ReplicaOptions,
    stopped: impl Future<Output = ()> + Send,
) -> Result<Ended, Failure> {
    let secret = PoolSecretFile::read(&options.secret)?;
    let (client, _lock) = (client_of(&secret)?, lock(&options.dir)?);
    let mut stopped = pin!(stopped);
    let join_bundle = tokio::select! {
        join_bundle = become_member(options, &secret, &client) => join_bundle?,
        () = &mut stopped => return Ok(Ended::Stopped),
    };
    drop(secret);
    let is_stopped = AtomicBool::new(false);
    let removed = async {
        while {
            sleep(CHECK_EVERY).await;
            is_member(&client, &join_bundle).await
        } {}
    };
    let served = {
        let shutdown = async {
            (&mut stopped).await;
            is_stopped.store(true, Ordering::Relaxed);
        };
        let mut serving = Box::pin(chancery_server::serve(options.config.clone(), shutdown));
        tokio::select! {
            served = &mut serving => Some(served),
            // A removed replica has nothing to drain, so abandon the server. Leak its future,
            // because its Tokio runtimes cannot be dropped in an async task. They end with the
            // process.
            () = removed => {
                std::mem::forget(serving);
                None
            }
        }
    };
    // Pause before a restart, to avoid a tight loop. A quarantined replica cannot send its logs to
    // the voters (`NotHandedOver`), so it fails immediately each time until the cluster has removed
    // it.
    let is_restarting = matches!(served, Some(Err(ServeError::NotHandedOver(_))));
    if is_restarting && !is_stopped.load(Ordering::Relaxed) {
        sleep(RETRY_PAUSE).await;
    }
    // Check the stop signal again, because it may have arrived while the replica was already
    // leaving.
    let is_stopped = is_stopped.into_inner() || futures::FutureExt::now_or_never(stopped).is_some();
    match served {
        Some(Ok(())) => {
            delete(&options.config.data_dir)?;
            info!("the replica has handed over its issuance log, and deleted its files");
        }
        None | Some(Err(ServeError::Removed(_))) => {}
        Some(Err(ServeError::Diverged)) => set_aside(options, History::Other)?,
        Some(Err(error @ ServeError::NotHandedOver(_))) if is_stopped => {
            return Err(Failure::new(Kind::Outage, error).next(
                "start it again with the same directory and address, or its last mints are reported as a gap",
            ));
        }
        Some(Err(error @ ServeError::NotHandedOver(_))) => {
            warn!(%error, "the replica starts again")
        }
        Some(Err(error @ (ServeError::Start(_) | ServeError::Admission(_))))
            if error.is_final() =>
        {
            // Unusable files are not repaired: the next start joins as a new replica.
            set_aside(options, History::Other)?;
            return Err(Failure::local(error).next("start it again, and it joins as a new replica"));
        }
        Some(Err(error)) => return Err(failure(error)),
    }
    Ok(if is_stopped {
        Ended::Stopped
    } else {
        Ended::Removed
    })
}

fn client_of(secret: &PoolSecretFile) -> Result<Client, Failure> {
    let config = chancery_client::Config {
        endpoints: secret.endpoints.clone(),
        root: secret.root_certificate.clone(),
        identity: Some(Identity::from_pem(secret.private_key(), None).map_err(Failure::local)?),
        // During a join, a node tests this replica's address by connecting to it. That test can
        // take four seconds to fail, so `try_timeout` must be longer.
        retry: RetryPolicy {
            try_timeout: Duration::from_secs(6),
            deadline: Duration::from_secs(20),
            ..RetryPolicy::default()
        },
    };
    let client = Client::new(config).map_err(|error| {
        Failure::local(format_args!("the pool's secret file is damaged: {error}"))
    })?;
    Ok(client.with_fixed_endpoints())
}

fn lock(dir: &Path) -> Result<File, Failure> {
    create_private_directory(dir)?;
    let file = File::open(dir).map_err(|error| Failure::of_file(dir, error))?;
    file.try_lock().map_err(|_| {
        Failure::of_file(dir, "another replica uses this directory")
            .next("give each replica its own --dir")
    })?;
    Ok(file)
}

/// Asks the cluster whether this replica is still a member. Returns true if the request fails, so
/// that an outage does not look like a removal.
async fn is_member(client: &Client, join_bundle: &JoinBundle) -> bool {
    let peer_key_thumbprint = join_bundle.peer_key.thumbprint().to_string();
    let answer = client
        .send(v1::GetReplicaRequest {
            peer_key_thumbprint,
        })
        .await;
    answer.map_or(true, |it| it.is_member)
}

/// Resumes the replica whose files are in the directory, or joins as a new one. Retries while the
/// cluster is unreachable, or refuses temporarily.
async fn become_member(
    options: &ReplicaOptions,
    secret: &PoolSecretFile,
    client: &Client,
) -> Result<JoinBundle, Failure> {
    let mut reported = String::new();
    loop {
        let failure = match try_to_become_member(options, secret, client).await {
            Err(failure)
                if failure.kind == Kind::Outage || TEMPORARY.contains(&&*failure.reason) =>
            {
                failure
            }
            last => return last,
        };
        if failure.message != reported {
            warn!(
                reason = failure.reason,
                "cannot join the pool yet, and will retry: {failure}"
            );
            reported = failure.message;
        }
        sleep(RETRY_PAUSE).await;
    }
}

async fn try_to_become_member(
    options: &ReplicaOptions,
    secret: &PoolSecretFile,
    client: &Client,
) -> Result<JoinBundle, Failure> {
    let Config {
        data_dir,
        peer_listen,
        api_listen,
        ..
    } = &options.config;
    let given = options
        .address
        .or(Some(peer_listen.ip()).filter(|ip| !ip.is_unspecified()));
    let ip = match given {
        Some(ip) => ip,
        None => source_address(&secret.endpoints).await?,
    };
    let peer_address = SocketAddr::new(ip, peer_listen.port()).to_string();
    if let Ok(installed) = InstalledNode::load(data_dir) {
        let join_bundle = installed.join_bundle();
        let has_secret =
            Leaf::of(&join_bundle.server_certificate_chain)?.key == secret.public_key()?;
        if join_bundle.peer_address == peer_address
            && has_secret
            && is_member(client, join_bundle).await
        {
            info!(node = %join_bundle.node, name = %join_bundle.name, "resuming");
            return Ok(join_bundle.clone());
        }
    }
    set_aside(options, History::PresumedShared)?;
    // Check that the ports are free before joining. A replica that joins and then cannot listen
    // would waste a slot in the pool.
    drop(listen("api_listen", *api_listen).await?);
    drop(listen("admin_listen", options.config.admin_listen).await?);
    let listener = listen("peer_listen", *peer_listen).await?;
    let keys = secret.create_keys(data_dir)?;
    let request = v1::JoinPoolRequest {
        pool: secret.pool.clone(),
        peer_address: peer_address.clone(),
        api_port: api_listen.port().into(),
        peer_public_key: keys.peer_public().spki().to_vec(),
        knows_version: CLUSTER_VERSION,
    };
    let joined = tokio::select! {
        joined = client.send(request).into_future() => joined.inspect_err(|_| drop(delete(data_dir)))?,
        error = show_key(&listener, keys.peer_public().thumbprint().to_string()) => return Err(Failure::local(error)),
    };
    let added = joined
        .admitted
        .ok_or_else(|| Failure::unexpected("replica"))?;
    let join_bundle = JoinBundle {
        cluster_id: ClusterId {
            generation: added.lineage_generation,
            random: added.lineage_random,
        },
        trust_domain: added
            .trust_domain
            .parse()
            .map_err(|_| Failure::unexpected("trust domain"))?,
        node: NodeNumber(added.number),
        name: joined
            .name
            .parse()
            .map_err(|_| Failure::unexpected("usable name"))?,
        api_address: nominal_address(&Leaf::of(&joined.certificate_chain)?.names)?,
        peer_address,
        peer_key: keys.peer_public().clone(),
        server_certificate_chain: joined.certificate_chain,
        root_certificate: secret.root_certificate.clone(),
        peers: bundle::peers(added.peers, &std::collections::BTreeMap::new())?,
        as_of: bundle::as_of(added.committed.as_ref().map(|it| &it.consistency_token))?,
        bootstrap: None,
        readmitted: false,
    };
    join_bundle.install(data_dir, &keys, SystemTime::now())?;
    offer_earlier_logs(options, &join_bundle)?;
    info!(node = %join_bundle.node, name = %join_bundle.name, address = join_bundle.peer_address, "joined the pool");
    Ok(join_bundle)
}

async fn listen(key: &'static str, address: SocketAddr) -> Result<TcpListener, Failure> {
    let listener = chancery_machine::listen(address).await;
    listener.map_err(|source| {
        let option = key.replace('_', "-");
        failure(ServeError::Listen {
            key,
            address,
            source,
        })
        .next(format_args!(
            "stop the process that uses the address, or pass another with --{option}"
        ))
    })
}

/// Accepts the connections with which a node checks this replica's address during a join, and
/// answers each with the peer key's thumbprint. Returns only if accepting fails.
async fn show_key(listener: &TcpListener, key: String) -> std::io::Error {
    loop {
        let stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => return error,
        };
        let key = key.clone();
        tokio::spawn(async move { JoinConnection::accept(stream, &key).await });
    }
}

/// The address from which this machine would connect to the cluster. IPv4 is preferred.
async fn source_address(endpoints: &[String]) -> Result<IpAddr, Failure> {
    for endpoint in endpoints {
        let address = endpoint
            .split_once("://")
            .map_or(endpoint.as_str(), |it| it.1);
        let mut targets = chancery_dial::look_up(address.trim_end_matches('/'))
            .await
            .unwrap_or_default();
        targets.sort_by_key(SocketAddr::is_ipv6);
        for target in targets {
            let any = if target.is_ipv4() {
                IpAddr::from(Ipv4Addr::UNSPECIFIED)
            } else {
                Ipv6Addr::UNSPECIFIED.into()
            };
            // Connecting a UDP socket selects a route, and sends nothing.
            let route = UdpSocket::bind((any, 0))
                .and_then(|it| it.connect(target).and_then(|()| it.local_addr()));
            if let Ok(source) = route {
                return Ok(source.ip());
            }
        }
    }
    Err(Failure::new(
        Kind::Outage,
        format_args!("this machine has no route to {}", endpoints.join(" or ")),
    ))
}
