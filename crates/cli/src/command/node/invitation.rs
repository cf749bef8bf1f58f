//! The operator's side of a join token: prints the token, and exchanges messages with the new node.

use std::time::{Duration, SystemTime};

use chancery_admin::{
    Failure, Kind,
    membership::deadline::{Deadline, RETRY_PAUSE},
    time::DurationArg,
};
use chancery_admission::{
    JoinAnswer, JoinToken, NodeRequest, Root, SubjectName, contact_joining_node, host_of,
};
use chancery_client::{Client, RetryPolicy, v1};
use chancery_credential::PrincipalName;
use chancery_provision::node::same_address;
use clap::Args;
use serde_json::json;

use crate::output::{Output, print};

const VALID_FOR: Duration = Duration::from_secs(15 * 60);
const VALID_FOR_AT_MOST: Duration = Duration::from_secs(60 * 60);
/// The timeout for a relayed message. It exceeds the relaying member's own timeout for the new
/// node.
const RELAY_TIMEOUT: Duration = Duration::from_secs(6);

/// The options that describe a node that joins with a token.
#[derive(Debug, Clone, Default, Args)]
pub struct InviteeArgs {
    /// Name of the new node, such as node-2
    #[arg(long)]
    name: Option<PrincipalName>,
    /// DNS name or IP address of the new node, which then uses port 7411 for clients and port 7412
    /// for the other nodes
    #[arg(long, requires = "name", conflicts_with_all = ["api", "peer"])]
    host: Option<SubjectName>,
    /// Instead of --host: the address that clients use to reach the new node
    #[arg(long, value_name = "HOST:PORT", requires_all = ["name", "peer"])]
    api: Option<String>,
    /// Instead of --host: the address that the other nodes use to reach the new node
    #[arg(long, value_name = "HOST:PORT", requires = "api")]
    peer: Option<String>,
    /// How long the join token is valid; at most 1h [default: 15m]
    #[arg(long, value_name = "DURATION", requires = "name")]
    valid_for: Option<DurationArg>,
}

/// A node that is to join.
pub struct Invitee {
    pub name: PrincipalName,
    pub api: String,
    pub peer: String,
    /// The DNS names and IP addresses for the new node's server certificate.
    pub names: Vec<SubjectName>,
    valid_for: Duration,
}

impl InviteeArgs {
    /// Validates the options. `names` are the server certificate's names besides the API address's
    /// host.
    pub fn checked(&self, names: &[SubjectName]) -> Result<Invitee, Failure> {
        let addresses = match &self.host {
            Some(host) => Some((address(host, 7411), address(host, 7412))),
            None => self.api.clone().zip(self.peer.clone()),
        };
        let (Some(name), Some((api, peer))) = (self.name.clone(), addresses) else {
            return Err(Failure::usage("the new node needs a name and an address")
                .next("give both, such as `--name node-2 --host node-2.example.org`"));
        };
        host_of(&peer)?;
        if api == peer {
            return Err(same_address(&peer));
        }
        let valid_for = self.valid_for.map_or(VALID_FOR, |it| it.0);
        if !(Duration::from_secs(1)..=VALID_FOR_AT_MOST).contains(&valid_for) {
            return Err(Failure::usage("--valid-for must be between 1s and 1h"));
        }
        let host = host_of(&api)?;
        let others = names.iter().filter(|name| **name != host).cloned();
        Ok(Invitee {
            names: [host.clone()].into_iter().chain(others).collect(),
            name,
            api,
            peer,
            valid_for,
        })
    }
}

fn address(host: &SubjectName, port: u16) -> String {
    match host.to_string() {
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// A join token that was printed. It is used up when this is dropped, because no other process can
/// check it.
pub struct Invitation<'a> {
    token: JoinToken,
    root: &'a Root,
    /// The client through which a member relays messages to the new node. `None` for a first node.
    relay: Option<Client>,
}

impl<'a> Invitation<'a> {
    /// Creates a token and prints it. It is all that goes to standard output, so that it can be
    /// piped to the new node.
    pub async fn print(
        invitee: &Invitee,
        root: &'a Root,
        relay: Option<&Client>,
        output: Output,
    ) -> Result<Self, Failure> {
        let expires_at = SystemTime::now() + invitee.valid_for;
        let (api, peer) = (invitee.api.clone(), invitee.peer.clone());
        let token = JoinToken::new(root, invitee.name.clone(), api, peer, expires_at)?;
        let patient = RetryPolicy {
            try_timeout: RELAY_TIMEOUT,
            ..RetryPolicy::default()
        };
        let relay = relay.map(|client| client.with_retry(patient));
        let invitation = Self { token, root, relay };
        // No token is printed if the operator may not add nodes, or the cluster cannot relay.
        if invitation.relay.is_some() {
            drop(invitation.contact(None).await?);
        }
        let text = invitation.token.text();
        if output.is_json() {
            let expires_at = invitation.token.expires_at;
            output.event(&json!({ "token": *text, "expires_at": expires_at }), &[])?;
        } else {
            print(&text)?;
        }
        output.note(&format!(
            "\nThis join token can be used once, within {}. Leave this command running. On {}, \
             run this command and paste the token:\n  chancery join --dir DIR --token - --serve\n\
             With the Debian package, run this instead:\n  sudo chancery start --join-token -\n",
            DurationArg(invitee.valid_for),
            invitee.name
        ));
        Ok(invitation)
    }

    /// Waits until the new node presents its join request with this token.
    pub async fn request(&self, output: Output) -> Result<NodeRequest, Failure> {
        let mut progress = Deadline::ending(None, output.notes());
        let (name, address) = (&self.token.name, self.address());
        loop {
            let what = match self.contact(None).await {
                Ok(Ok(message)) => match self.token.verify_request(&message, SystemTime::now()) {
                    Some(request) => return Ok(request),
                    None => format!("the node at {address} has a different or expired join token"),
                },
                Ok(Err(why)) => format!("{name} cannot be reached at {address} yet: {why}"),
                Err(failure) if failure.kind == Kind::Outage => failure.message,
                Err(failure) => return Err(failure),
            };
            let expired = || {
                let from = match self.relay {
                    Some(_) => "the cluster's nodes",
                    None => "this machine",
                };
                Failure::refused(format_args!(
                    "the join token expired, and no node was added. Last status: {what}"
                ))
                .next(format_args!(
                    "check that {from} can connect to {address}, then run this command again for \
                     a new token"
                ))
            };
            if self.token.remaining(SystemTime::now()).is_none() {
                return Err(expired());
            }
            progress.wait_for(&what, RETRY_PAUSE, expired).await?;
        }
    }

    /// Signs the operator's answer to the new node's join request with the root CA's key.
    pub fn sign(&self, request: &NodeRequest, answer: &JoinAnswer) -> Result<String, Failure> {
        Ok(self.token.answer_message(self.root, request, answer)?)
    }

    /// Tries once to deliver a signed answer. Returns whether the node confirmed it. A node that
    /// did not confirm may still have it.
    pub async fn deliver(&self, answer: &str) -> Result<bool, Failure> {
        match self.contact(Some(answer)).await {
            Ok(Ok(reply)) if reply.is_empty() => Ok(true),
            Ok(Ok(reply)) => Err(Failure::refused(format_args!(
                "{} did not accept the answer to its join request: {reply}",
                self.token.name
            ))),
            Ok(Err(_)) => Ok(false),
            Err(failure) if failure.kind == Kind::Outage => Ok(false),
            Err(failure) => Err(failure),
        }
    }

    /// The new node's address: the peer port for a relaying member, or the API port for the
    /// operator. Neither needs an extra firewall rule.
    fn address(&self) -> &str {
        match self.relay {
            Some(_) => &self.token.peer_address,
            None => &self.token.api_address,
        }
    }

    /// Contacts the new node, sending `answer` if given. Returns its reply, or as the inner error
    /// why it was unreachable.
    async fn contact(&self, answer: Option<&str>) -> Result<Result<String, String>, Failure> {
        let Some(relay) = &self.relay else {
            let contacted = contact_joining_node(self.address(), answer).await;
            return Ok(contacted.map_err(|error| error.to_string()));
        };
        let request = v1::RelayJoinRequest {
            address: self.address().to_owned(),
            answer: answer.unwrap_or_default().to_owned(),
            ..Default::default()
        };
        let relayed = relay.send(request).await?;
        Ok(match relayed.error.is_empty() {
            true => Ok(relayed.message),
            false => Err(relayed.error),
        })
    }
}
