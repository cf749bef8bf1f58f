//! `HistoryService`: the audit log, which records each command and its caller.

use std::{sync::Arc, time::Duration};

use chancery_authority::Command;
use chancery_consensus::{HistoryEntry, HistoryQuery};
use chancery_credential::{NodeNumber, Revision};
use chancery_server_listener::{
    caller::{Identity, QuotaCounter, QuotaKey, QuotaSlot, Refusal, refuse},
    scheduler::FairScheduler,
};
use chancery_server_replica::{Replica, parse};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, history_service_server::HistoryService},
};
use tonic::{Code, Request, Response, Status};

use super::history_filter;
use crate::split;

/// The maximum number of concurrent audit log reads per principal, so that one principal cannot
/// keep the others waiting.
const PER_PRINCIPAL: u32 = 2;
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The `HistoryService` of a node.
pub(crate) struct Histories {
    replica: Replica,
    scheduler: FairScheduler,
    readers: Readers,
}

impl Histories {
    pub(crate) fn new(replica: Replica, scheduler: FairScheduler) -> Self {
        Self {
            replica,
            scheduler,
            readers: Readers::new(),
        }
    }
}

/// The slots for reading the audit log, counted by principal.
pub(crate) struct Readers(Arc<QuotaCounter>);

impl Readers {
    pub(crate) fn new() -> Self {
        Self(QuotaCounter::new())
    }

    /// Takes one of the caller's slots for concurrent audit log reads, or fails with
    /// `HISTORY_BUSY`.
    pub(crate) fn slot(&self, reader: &Identity) -> Result<QuotaSlot, Status> {
        self.0
            .take(QuotaKey::of(reader), PER_PRINCIPAL)
            .map_err(|_| {
                Refusal::new(
                    Code::ResourceExhausted,
                    ReasonCode::HISTORY_BUSY,
                    format!(
                        "this node is already reading {PER_PRINCIPAL} pages of the audit log for \
                         this caller"
                    ),
                    "request one page at a time, or try another node",
                )
                .retry_after(RETRY_AFTER)
                .into()
            })
    }
}

#[tonic::async_trait]
impl HistoryService for Histories {
    async fn list(
        &self,
        request: Request<v1::ListHistoryRequest>,
    ) -> Result<Response<v1::ListHistoryResponse>, Status> {
        let (caller, message) = split(request)?;
        let query = query(&message)?;
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        // Fails when this node's state is not recent. The history that is read next is at least as
        // new.
        self.replica.read(|| ())?;
        let _slot = self.readers.slot(&caller.identity)?;
        let page = self
            .replica
            .consensus
            .history(query)
            .await
            .map_err(unreadable)?;
        // Check the read lease again: it may have expired while the audit log was read.
        let ((), current) = self.replica.read(|| ())?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let mut entries = Vec::from_iter(page.entries.iter().map(entry));
        for entry in &mut entries {
            if let Some(Ok(subject)) = entry.about.first().map(|object| object.parse()) {
                let consensus = &self.replica.consensus;
                entry.subject = consensus
                    .read_state(|state| state.decode_subject(&subject))
                    .to_string();
            }
        }
        Ok(Response::new(v1::ListHistoryResponse {
            consistency_token: self.replica.token_for(current.revision),
            entries,
            next_page_token: page
                .next
                .map(|revision| revision.0.to_string())
                .unwrap_or_default(),
        }))
    }
}

fn query(message: &v1::ListHistoryRequest) -> Result<HistoryQuery, Status> {
    let non_empty = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let before = match message.page_token.as_str() {
        "" => None,
        token => {
            let why = "the value is not a page token that this service returned";
            let revision = token
                .parse()
                .map_err(|_| parse::invalid("page_token", why))?;
            Some(Revision(revision))
        }
    };
    history_filter::check(message)?;
    Ok(HistoryQuery {
        actor: non_empty(&message.actor),
        about: non_empty(&message.about),
        via: (message.via != 0).then_some(NodeNumber(message.via)),
        command: non_empty(&message.command),
        since_ms: message.since_ms,
        until_ms: (message.until_ms != 0).then_some(message.until_ms),
        before,
        most: parse::page_size(message.page_size)?,
    })
}

pub(crate) fn unreadable(error: std::io::Error) -> Status {
    refuse(
        Code::Unavailable,
        ReasonCode::HISTORY_UNREADABLE,
        format!("this node cannot read its audit log: {error}"),
        "try another node, and ask an operator to check this node",
    )
}

pub(crate) fn entry(entry: &HistoryEntry) -> v1::HistoryEntry {
    let HistoryEntry {
        revision,
        log_time_ms: _,
        ahead_ms: _,
        command,
        named,
        meta,
        verdict,
        decided_at,
    } = entry;
    let rejection = match verdict {
        Ok(answer) => answer.pending(),
        Err(rejection) => Some(rejection.clone()),
    };
    v1::HistoryEntry {
        revision: revision.0,
        log_time_ms: entry.time_ms(),
        actor: meta.actor.to_string(),
        key_thumbprint: meta
            .evidence
            .key()
            .map(|key| key.to_string())
            .unwrap_or_default(),
        via: meta.via.0,
        request_id: Some(v1::RequestId {
            time_ms: meta.request.time_ms,
            random: meta.request.random.to_vec(),
        }),
        reason: meta.reason.clone(),
        command: command.name().to_owned(),
        about: command.about().into_iter().chain(named.clone()).collect(),
        subject: String::new(),
        details: command.details(),
        done: rejection.is_none(),
        rejection: (rejection.as_ref())
            .map(|it| it.code().to_owned())
            .unwrap_or_default(),
        rejection_message: rejection.map_or_else(String::new, |it| it.to_string()),
        decided_at: decided_at.0,
        records_head: match command {
            Command::NoteCalls(head) => Some(v1::RecordsHead {
                node: head.node.0,
                segment: head.segment,
                length: head.length,
                hash: head.hash.to_vec(),
                ..v1::RecordsHead::default()
            }),
            Command::NoteRecords(head) => Some(v1::RecordsHead {
                node: head.node.0,
                segment: head.segment,
                length: head.length,
                records: head.records,
                hash: head.hash.to_vec(),
                lineage_generation: head.cluster_id.generation,
                lineage_random: head.cluster_id.random,
                sums: head.rollups.map(|sums| v1::SumsHead {
                    file: sums.file,
                    hash: sums.hash.to_vec(),
                }),
            }),
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic_types::StatusExt;

    fn service(name: &str) -> Identity {
        Identity::Service {
            name: name.parse().unwrap(),
        }
    }

    #[test]
    fn concurrent_audit_log_reads_are_limited_per_principal() {
        let readers = Readers(QuotaCounter::new());
        let slot = |name: &str| readers.slot(&service(name));
        let mut held: Vec<_> = (0..PER_PRINCIPAL)
            .map(|_| slot("greedy").unwrap())
            .collect();
        let status = slot("greedy").err().unwrap();
        assert_eq!(status.code(), Code::ResourceExhausted);
        let details = status.get_error_details();
        assert_eq!(details.error_info().unwrap().reason, "HISTORY_BUSY");
        assert!(slot("another").is_ok());
        drop(held.pop());
        assert!(slot("greedy").is_ok());
    }
}
