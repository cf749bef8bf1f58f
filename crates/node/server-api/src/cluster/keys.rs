//! `KeyService`: signing keys and epochs.

use std::time::Duration;

use chancery_authority::{Answer, Command, SigningKeyRecord, SigningKeyStatus};
use chancery_credential::{EpochNumber, NodeNumber, PublicSigningKeys, SigningKeyNumber};
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1::{self, key_service_server::KeyService, revoke_key_request::Keys as Which};
use tonic::{Request, Response, Status};

use crate::split;

/// The `KeyService` of a node.
pub(crate) struct Keys {
    pub replica: Replica,
}

#[tonic::async_trait]
impl KeyService for Keys {
    async fn list(
        &self,
        request: Request<v1::ListKeysRequest>,
    ) -> Result<Response<v1::ListKeysResponse>, Status> {
        let message = request.into_inner();
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let ((epoch, signing_keys), current) = self.replica.read(|| {
            self.replica.consensus.read_state(|state| {
                let signing_keys = state
                    .signing_keys()
                    .map(|record| signing_key(record))
                    .collect();
                (
                    state.epoch().map_or(0, |epoch| epoch.number.0),
                    signing_keys,
                )
            })
        })?;
        Ok(Response::new(v1::ListKeysResponse {
            consistency_token: self.replica.token_for(current.revision),
            epoch,
            issuers: signing_keys,
        }))
    }

    async fn rotate(
        &self,
        request: Request<v1::RotateRequest>,
    ) -> Result<Response<v1::RotateResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::OpenEpoch {
            emergency: message.emergency,
        };
        let done = self.replica.command(&caller, message.meta, command).await?;
        let epoch = match done.answer {
            Answer::Epoch(EpochNumber(number)) => number,
            _ => 0,
        };
        let (lead, refusals) = if message.emergency {
            (0, self.jwks_lag_ms())
        } else {
            (self.lead_ms(), 0)
        };
        Ok(Response::new(v1::RotateResponse {
            committed: Some(self.replica.committed(&done)),
            epoch,
            lead: duration(lead),
            jwks_refusals_at_most: duration(refusals),
        }))
    }

    async fn revoke(
        &self,
        request: Request<v1::RevokeKeyRequest>,
    ) -> Result<Response<v1::RevokeKeyResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = match parse::required("keys", message.keys)? {
            Which::Issuer(number) => Command::RevokeSigningKey(SigningKeyNumber(number)),
            Which::Epoch(number) => Command::RevokeEpoch(EpochNumber(number)),
            Which::Node(number) => Command::RevokeNode(NodeNumber(number)),
        };
        let done = self.replica.command(&caller, message.meta, command).await?;
        let signing_keys = match &done.answer {
            Answer::SigningKeys(signing_keys) => {
                signing_keys.iter().map(|number| number.0).collect()
            }
            _ => Vec::new(),
        };
        Ok(Response::new(v1::RevokeKeyResponse {
            committed: Some(self.replica.committed(&done)),
            issuers: signing_keys,
            // A process whose key was revoked signs with a new one at once, which the oldest
            // permitted cache does not know yet.
            jwks_refusals_at_most: duration(self.jwks_lag_ms()),
        }))
    }
}

impl Keys {
    fn lead_ms(&self) -> u64 {
        self.replica
            .settings()
            .map_or(0, |settings| settings.rotation_lead_ms())
    }

    fn jwks_lag_ms(&self) -> u64 {
        self.replica
            .settings()
            .map_or(0, |settings| settings.jwks_lag_ms())
    }
}

fn duration(milliseconds: u64) -> Option<prost_types::Duration> {
    prost_types::Duration::try_from(Duration::from_millis(milliseconds)).ok()
}

fn signing_key(record: &SigningKeyRecord) -> v1::Issuer {
    use v1::issuer::State;
    let (state, retired_at) = match record.status {
        SigningKeyStatus::Open => (State::Open, 0),
        SigningKeyStatus::Retired(at) => (State::Retired, at.0),
        SigningKeyStatus::Revoked(_) => (State::Revoked, 0),
    };
    let PublicSigningKeys { ed25519, p256 } = record.keys;
    v1::Issuer {
        number: record.number.0,
        node: record.node.0,
        epoch: record.epoch.0,
        state: state.into(),
        opened_at: record.opened_at.0,
        retired_at,
        key_id: ed25519.key_id().to_string(),
        ed25519: ed25519.as_bytes().to_vec(),
        p256_key_id: p256.map_or_else(String::new, |key| key.key_id().to_string()),
        p256: p256.map_or_else(Vec::new, |key| key.as_bytes().to_vec()),
        lasting: record.is_persistent(),
        standby: record.is_standby(),
    }
}
