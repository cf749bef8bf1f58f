//! Checks what an isolated program's model requests make the provider do, whatever the gateway's release,
//! and finds the grants that allow it.

use chancery_client::reasons::ReasonCode;
use chancery_connection::{
    Call, Decision, HttpCall, Refusal, decide,
    operations::{Operation, Request, hosted},
};
use chancery_credential::{ToolCalls, is_provider_operation};
use http::StatusCode;

use crate::{
    catalog::{Connection, Grant, Table},
    forward::now,
};

/// A model request, or a message on a model's WebSocket.
pub(crate) struct ModelCall<'a> {
    connection: &'a Connection,
    http: HttpCall<'a>,
    request: Request<'a>,
    operations: Vec<Operation>,
    /// Why the request could not be read.
    problem: Option<String>,
}

/// A request that must not leave the run.
pub(crate) struct Refused {
    pub(crate) operation: Operation,
    pub(crate) refusal: Refusal,
}

/// The connection's valid grants that have a rule for a provider operation.
pub(crate) fn grants(connection: &Connection) -> impl Iterator<Item = &Grant> {
    let is_hosted = |rule: &ToolCalls| is_provider_operation(&rule.tool.to_string());
    let all = connection.grants.iter().map(|it| &**it);
    all.filter(move |it| it.is_valid_at(now()) && it.rules.iter().any(is_hosted))
}

impl<'a> ModelCall<'a> {
    pub(crate) fn new(
        connection: &'a Connection,
        http: HttpCall<'a>,
        request: Request<'a>,
    ) -> Self {
        let (operations, problem) = match hosted::operations(&connection.api, &request) {
            Ok(operations) => (operations, None),
            Err(why) => (vec![hosted::unread()], Some(why.to_string())),
        };
        Self {
            connection,
            http,
            request,
            operations,
            problem,
        }
    }

    fn allows(&self, grant: &Grant, operation: &Operation) -> bool {
        (self.connection.api).allows_provider_operation(&grant.rules, self.http.upstream, operation)
    }

    /// Whether a gateway needs this grant's token.
    pub(crate) fn is_helped_by(&self, grant: &Grant) -> bool {
        self.operations.iter().any(|it| self.allows(grant, it))
    }

    /// Whether the answer of [`Self::check`] depends on the agent's current grants.
    pub(crate) const fn needs_grant(&self) -> bool {
        !self.operations.is_empty()
    }

    /// `unchecked` are the rules of the request's token, unless they are known to allow it.
    pub(crate) fn check(
        &self,
        table: &Table,
        unchecked: Option<&[ToolCalls]>,
    ) -> Result<(), Box<Refused>> {
        let (agent, name) = (
            table.agent.splitn(4, '/').last().unwrap_or_default(),
            &self.connection.spec.name,
        );
        let refused = |operation: &Operation, message: String| {
            let message = message.replace(char::is_control, "?");
            Err(Box::new(Refused {
                operation: operation.clone(),
                refusal: Refusal::new(StatusCode::FORBIDDEN, ReasonCode::CALL_NOT_GRANTED, message),
            }))
        };
        if let Some(operation) = (self.operations.iter())
            .find(|it| !grants(self.connection).any(|grant| self.allows(grant, it)))
        {
            let start = (self.problem.as_ref()).map_or_else(String::new, |it| format!("{it}: "));
            return refused(operation, start + &hosted::refusal(agent, name, operation));
        }
        // A gateway may not know every field that names a further model.
        let Some(rules) = unchecked else {
            return Ok(());
        };
        let (http, api) = (self.http, &*self.connection.api);
        let inspection = api.inspect(&self.request);
        let call = Call::Request {
            http,
            api,
            inspection: &inspection,
        };
        let operations = inspection.operations.as_deref().unwrap_or_default();
        let may_hide_model =
            operations.len() > 1 || operations.iter().any(|it| !it.unknown.is_empty());
        if may_hide_model && let Decision::Deny(why) = decide(rules, &call) {
            let is_denied = |it: &&Operation| {
                let operations = std::slice::from_ref(*it);
                matches!(
                    decide(
                        rules,
                        &Call::Operations {
                            http: Some(http),
                            api,
                            operations
                        }
                    ),
                    Decision::Deny(_)
                )
            };
            if let Some(operation) = operations.iter().find(is_denied) {
                let advice = chancery_connection::advice(agent, name, rules, &call);
                return refused(operation, format!("{why}. {advice}"));
            }
        }
        Ok(())
    }
}
