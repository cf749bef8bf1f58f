//! `SettingsService`: the cluster's settings, on which its guarantees depend.

use std::sync::Arc;

use chancery_authority::{Command, Inequality, Settings, SettingsChange, WhenBehind};
use chancery_credential::AudiencePattern;
use chancery_server_replica::{Replica, consistency::stale, parse};
use chancery_wire::v1::{self, settings_service_server::SettingsService};
use tonic::{Request, Response, Status};

use crate::split;

/// The `SettingsService` of a node.
pub(crate) struct SettingsHandler {
    pub replica: Replica,
}

#[tonic::async_trait]
impl SettingsService for SettingsHandler {
    async fn get(
        &self,
        request: Request<v1::GetSettingsRequest>,
    ) -> Result<Response<v1::GetSettingsResponse>, Status> {
        let message = request.into_inner();
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let (settings, consistency_token) = self.current_settings()?;
        Ok(Response::new(v1::GetSettingsResponse {
            consistency_token,
            settings: Some(settings_message(&settings)),
            spans: Some(spans(&settings)),
        }))
    }

    async fn explain(
        &self,
        request: Request<v1::ExplainSettingsRequest>,
    ) -> Result<Response<v1::ExplainSettingsResponse>, Status> {
        let message = request.into_inner();
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let (current_settings, consistency_token) = self.current_settings()?;
        let settings = change(message.change.unwrap_or_default())?.applied_to(&current_settings);
        Ok(Response::new(v1::ExplainSettingsResponse {
            consistency_token,
            settings: Some(settings_message(&settings)),
            spans: Some(spans(&settings)),
            rules: settings.rules().into_iter().map(rule).collect(),
        }))
    }

    async fn set(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> Result<Response<v1::SetSettingsResponse>, Status> {
        let (caller, message) = split(request)?;
        let change = change(parse::required("change", message.change)?)?;
        if change.is_empty() {
            return Err(parse::invalid(
                "change",
                "no setting to change is specified",
            ));
        }
        let command = Command::SetSettings(change);
        let done = self.replica.command(&caller, message.meta, command).await?;
        let settings = self.replica.settings();
        Ok(Response::new(v1::SetSettingsResponse {
            committed: Some(self.replica.committed(&done)),
            settings: settings.as_deref().map(settings_message),
            spans: settings.as_deref().map(spans),
        }))
    }
}

impl SettingsHandler {
    fn current_settings(&self) -> Result<(Arc<Settings>, String), Status> {
        let (settings, current) = self.replica.read(|| self.replica.settings())?;
        let settings = settings.ok_or_else(stale)?;
        Ok((settings, self.replica.token_for(current.revision)))
    }
}

macro_rules! convert {
    ($($(#[$_doc:meta])+ $name:ident = $_default:literal,)+) => {
        fn settings_message(settings: &Settings) -> v1::Settings {
            let behind = match settings.records_when_behind {
                WhenBehind::Refuse => v1::RecordsWhenBehind::Refuse,
                WhenBehind::Drop => v1::RecordsWhenBehind::Drop,
            };
            v1::Settings {
                trust_domain: settings.trust_domain.to_string(),
                issuer_url: settings.issuer_url.clone(),
                rho_percent: settings.rho_percent,
                $($name: settings.$name,)+
                records_when_behind: behind.into(),
                slow_on_alert: settings.throttle_on_alert,
                second_person: settings.two_person_approval,
                hold_idle_days: settings.hold_idle_days,
                person_grace_s: Some(settings.person_grace_s),
                person_login_s: Some(settings.person_login_s),
                unisolated_self_approval: Some(settings.unisolated_self_approval),
                server_names: settings.server_names.clone(),
                sensitive: settings.sensitive.iter().map(ToString::to_string).collect(),
            }
        }

        fn change(message: v1::SettingsChange) -> Result<SettingsChange, Status> {
            let behind = (message.records_when_behind)
                .map(|_| when_behind(message.records_when_behind()))
                .transpose()?;
            Ok(SettingsChange {
                issuer_url: message.issuer_url,
                $($name: message.$name,)+
                records_when_behind: behind,
                throttle_on_alert: message.slow_on_alert,
                two_person_approval: message.second_person,
                hold_idle_days: message.hold_idle_days,
                person_grace_s: message.person_grace_s,
                person_login_s: message.person_login_s,
                unisolated_self_approval: message.unisolated_self_approval,
                server_names: message.server_names.map(|all| all.names),
                sensitive: message.sensitive.map(sensitive).transpose()?,
            })
        }
    };
}

chancery_authority::number_settings!(convert);

fn sensitive(all: v1::AudiencePatterns) -> Result<Vec<AudiencePattern>, Status> {
    let read = |pattern: &String| parse::field("change.sensitive", pattern);
    all.patterns.iter().map(read).collect()
}

fn when_behind(what: v1::RecordsWhenBehind) -> Result<WhenBehind, Status> {
    match what {
        v1::RecordsWhenBehind::Refuse => Ok(WhenBehind::Refuse),
        v1::RecordsWhenBehind::Drop => Ok(WhenBehind::Drop),
        v1::RecordsWhenBehind::Unspecified => Err(parse::invalid(
            "change.records_when_behind",
            "this node does not recognize the value",
        )),
    }
}

fn spans(settings: &Settings) -> v1::Spans {
    v1::Spans {
        w_ms: settings.w_ms(),
        rotation_lead_ms: settings.rotation_lead_ms(),
        issuer_expiry_ms: settings.signing_key_expiry_ms(),
    }
}

fn rule(rule: Inequality) -> v1::Rule {
    v1::Rule {
        setting: rule.setting.to_owned(),
        arithmetic: rule.arithmetic,
        holds: rule.holds,
    }
}
