//! The node's side of a join token: offers the join request until the operator answers.

use std::{
    future::{pending, ready},
    net::SocketAddr,
    time::SystemTime,
};

use chancery_admin::Failure;
use chancery_admission::{
    Installation, JOIN_BUNDLE_FILE, JoinAnswer, JoinBundle, JoinConnection, JoinToken,
};
use chancery_provision::{
    node::{CONFIG_FILE, NewNode},
    serve::unusable,
};
use chancery_server::Config;
use futures::{StreamExt as _, stream};
use tokio_stream::wrappers::TcpListenerStream;

use super::JoinArgs;
use crate::{
    command::node::request::RequestArgs, node_user::act_as_new_owner, output::Output,
    secret_input::TokenInput,
};

/// The most connections that a joining node handles concurrently while it waits for its bundle.
const CONNECTIONS: usize = 64;

/// Joins with the token in `input`. Returns `None` if this node joined earlier and is only to be
/// started, so that the same command line works after a restart.
pub async fn join(
    args: &JoinArgs,
    input: &TokenInput,
    output: Output,
) -> Result<Option<(JoinBundle, Installation)>, Failure> {
    let text = input.read_line("Paste the join token, and press Enter: ")?;
    let token = JoinToken::parse(&text).map_err(Failure::usage)?;
    let node_user = act_as_new_owner(&args.dir)?;
    if args.dir.join(JOIN_BUNDLE_FILE).exists() {
        return already_joined(args, &token, output).map(|()| None);
    }
    let mut valid_for = Some(token.remaining(SystemTime::now()).ok_or_else(expired)?);
    let request = RequestArgs {
        dir: args.dir.clone(),
        name: token.name.clone(),
        api: token.api_address.clone(),
        peer: token.peer_address.clone(),
        listen: args.listen.clone(),
        key_storage: args.key_storage.clone(),
    };
    let node = NewNode::prepare(&request.options())?;
    let message = token.request_message(&node.request)?;
    let (api, peer) = listen_addresses(args, &node)?;
    // Stop acting as the node's user, because binding a port below 1024 needs root.
    drop(node_user);
    let (api, peer) = (bind(api, "api").await?, bind(peer, "peer").await?);
    let mut answers = std::pin::pin!(
        stream::select(api, peer)
            .filter_map(|accepted| ready(accepted.ok()))
            .map(|stream| JoinConnection::accept(stream, &message))
            .buffer_unordered(CONNECTIONS)
            .filter_map(|connection| ready(connection.ok()))
    );
    output.note(&format!(
        "waiting: {} is ready to join at {} and {}, with the peer key {}",
        token.name,
        token.api_address,
        token.peer_address,
        node.request.peer_key().thumbprint()
    ));
    let began = tokio::time::Instant::now();
    loop {
        let expiry = async move {
            match valid_for {
                Some(valid_for) => tokio::time::sleep_until(began + valid_for).await,
                None => pending().await,
            }
        };
        let connection = tokio::select! {
            Some(connection) = answers.next() => connection,
            () = expiry => return Err(unanswered(&token)),
        };
        match token.verify_answer(&node.request, &connection.answer) {
            None => {
                connection
                    .reply("the answer is not for this node's join token")
                    .await
            }
            Some(JoinAnswer::Pending) => {
                if valid_for.take().is_some() {
                    output.note("waiting: a second operator must approve this node");
                }
                connection.reply("").await;
            }
            Some(JoinAnswer::Admitted(join_bundle)) => {
                let installed = install(args, &node, &join_bundle);
                let error = installed.as_ref().err().map(|it| it.message.as_str());
                connection.reply(error.unwrap_or_default()).await;
                return Ok(Some((*join_bundle, installed?)));
            }
        }
    }
}

fn already_joined(args: &JoinArgs, token: &JoinToken, output: Output) -> Result<(), Failure> {
    let joined = JoinBundle::load(&args.dir)?;
    let holds = format!(
        "`{}` already holds node {} ({})",
        args.dir.display(),
        joined.node,
        joined.name
    );
    if args.serve && joined.name == token.name && token.pins(&joined.root_certificate) {
        output.note(&format!(
            "{holds}, so the join token was not used. If that node was removed, join with a new \
             directory in --dir"
        ));
        return Ok(());
    }
    Err(Failure::refused(holds)
        .next("start that node with `chancery serve`, or join with a new directory in --dir"))
}

/// The API and peer listen addresses: from an existing `node.toml`, or else from the options.
fn listen_addresses(args: &JoinArgs, node: &NewNode) -> Result<(SocketAddr, SocketAddr), Failure> {
    let path = args.dir.join(CONFIG_FILE);
    if !path.exists() {
        return Ok((node.config.api_listen, node.config.peer_listen));
    }
    let config = Config::from_file(&path).map_err(|error| unusable(&path, error))?;
    Ok((config.api_listen, config.peer_listen))
}

async fn bind(address: SocketAddr, port: &str) -> Result<TcpListenerStream, Failure> {
    let listener = chancery_machine::listen(address).await.map_err(|error| {
        Failure::local(format_args!("cannot listen on {address}: {error}")).next(format_args!(
            "stop the program that uses this address, or choose another with --{port}-listen; \
             the join token is still unused"
        ))
    })?;
    Ok(TcpListenerStream::new(listener))
}

fn install(
    args: &JoinArgs,
    node: &NewNode,
    join_bundle: &JoinBundle,
) -> Result<Installation, Failure> {
    let _node_user = act_as_new_owner(&args.dir)?;
    node.write_config(&args.dir)?;
    Ok(join_bundle.install(&args.dir, &node.keys, SystemTime::now())?)
}

fn expired() -> Failure {
    Failure::refused("the join token has expired")
        .next("ask the operator for a new token; if this one is new, check this machine's clock")
}

fn unanswered(token: &JoinToken) -> Failure {
    Failure::refused("the join token expired before the operator's command accepted this node")
        .next(format_args!(
            "ask the operator for a new token: each works once, and only while the command that \
             printed it is running; also check that {} and {} lead to this machine",
            token.api_address, token.peer_address
        ))
}
