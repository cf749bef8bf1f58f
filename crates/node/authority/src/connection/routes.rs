//! Route files, which map an HTTP API's requests to operations. Nodes store them without parsing
//! them, so that the format can grow without a cluster version.

use chancery_credential::{ApiKind, ConnectionName, RuleKind};

use super::ConnectionRecord;
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::transition::{Transition, refuse};

/// Longest route file, in bytes.
pub(super) const MAX_ROUTES_BYTES: usize = 32 << 10;
/// The limit for all connections together, which are listed in one gRPC message.
const MAX_TOTAL_BYTES: usize = 1 << 20;

impl ConnectionRecord {
    /// How gateways read the connection's rules. It never changes while the connection exists.
    #[must_use]
    pub fn rule_kind(&self) -> RuleKind {
        match &self.current {
            Some(connection) if connection.spec.kind() != ApiKind::Mcp => RuleKind::Http,
            _ => RuleKind::Tools,
        }
    }
}

impl Transition<'_> {
    pub(crate) fn put_routes(
        &mut self,
        name: &ConnectionName,
        routes: &str,
    ) -> Result<Answer, Rejection> {
        let record = self.known_connection(name)?;
        if routes.len() > MAX_ROUTES_BYTES {
            return refuse(Reason::RoutesInvalid, "it is larger than 32 KiB");
        }
        let others = self.state.connections().filter(|it| it.name != *name);
        if others.map(|it| it.routes.len()).sum::<usize>() + routes.len() > MAX_TOTAL_BYTES {
            return refuse(
                Reason::RoutesInvalid,
                "those of all connections would exceed 1 MiB",
            );
        }
        if *record.routes != *routes {
            self.change_connection(&record, |it| it.routes = routes.into());
            // An open stream may be allowed only by the previous routes.
            self.revoke_tokens_of(name.subject());
        }
        Ok(Answer::Nothing)
    }
}
