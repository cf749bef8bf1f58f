//! Classifies a request as the gateway will, so that the proxy can choose a grant for it.

use bytes::Bytes;
use chancery_connection::{
    ApiKind, Call, Decision, HttpCall, Replay, decide,
    operations::{Inspection, Outline, Request},
};
use chancery_credential::ToolCalls;
use http::HeaderMap;

use crate::catalog::{Connection, Table};

/// A gateway's default limit for a model request.
pub(crate) const MAX_BODY_BYTES: usize = 32 << 20;

/// A request's inspection at each connection where no path rule allows it.
#[derive(Default)]
pub(crate) struct Inspections {
    by_connection: Vec<(String, Inspection)>,
    /// Whether the request has opaque IDs, so that only a gateway can tell which grant allows it.
    pub(crate) has_lookups: bool,
}

impl Inspections {
    /// `now` is in seconds since the Unix epoch.
    pub(crate) async fn of(
        table: &Table,
        http: HttpCall<'_>,
        headers: &HeaderMap,
        body: &Replay,
        outline: &Outline,
        now: u64,
    ) -> Self {
        let (mut all, mut bytes, mut is_complete) =
            (Self::default(), Bytes::new(), body.is_empty());
        let connections: Vec<_> = table
            .serving(http.upstream)
            .filter(|it| it.kind != ApiKind::Mcp)
            .collect();
        for connection in connections {
            let api = &*connection.api;
            if is_allowed(connection, &Call::Http(http), now)
                && api.is_described_by_path(&Request::new(http, headers, &[], false))
            {
                continue;
            }
            let mut may_read = connection
                .grants
                .iter()
                .any(|it| it.rules.iter().any(ToolCalls::is_operation_rule));
            let inspection = loop {
                let request = Request::new(http, headers, &bytes, is_complete);
                let inspection = api.inspect(&request.with_outline(outline, &bytes));
                let call = Call::Request {
                    http,
                    api,
                    inspection: &inspection,
                };
                match inspection.wanted_bytes(bytes.len()) {
                    Some(wanted)
                        if may_read && !is_complete && !is_allowed(connection, &call, now) =>
                    {
                        (bytes, is_complete) = body.read_ahead(wanted.min(MAX_BODY_BYTES)).await;
                        may_read = bytes.len() >= wanted;
                    }
                    _ => break inspection,
                }
            };
            let assumed = inspection.assuming_lookups();
            all.has_lookups |= assumed.is_some();
            all.by_connection
                .push((connection.spec.name.clone(), assumed.unwrap_or(inspection)));
        }
        all
    }

    pub(crate) fn at(&self, connection: &Connection) -> Option<&Inspection> {
        self.by_connection
            .iter()
            .find(|it| it.0 == connection.spec.name)
            .map(|it| &it.1)
    }
}

fn is_allowed(connection: &Connection, call: &Call<'_>, now: u64) -> bool {
    let mut grants = connection.grants.iter().filter(|it| it.is_valid_at(now));
    grants.any(|it| matches!(decide(&it.rules, call), Decision::Allow(_)))
}
