//! What a call's record is built from.

use std::sync::Arc;

use chancery_client::v1::CallApproval;
use chancery_connection::operations::Operation;
use serde_json::Value;

use crate::issued::Issued;

/// How the call log and a refusal identify a request. The stages fill it in as they learn more.
#[derive(Default)]
pub(crate) struct Summary {
    /// The HTTP method, `WEBSOCKET`, or the JSON-RPC method.
    pub(crate) method: String,
    /// The matched rule or the MCP tool, and never a path.
    pub(crate) tool: String,
    /// One of the connection's hosts, or empty.
    pub(crate) host: String,
    /// Empty unless the connection records paths.
    pub(crate) path: String,
    /// The operations of an HTTP request.
    pub(crate) operations: Vec<Operation>,
    /// What a model request makes the provider do.
    pub(crate) provider_operations: Vec<Operation>,
    /// Whether the connection has operations, and those of the request could not be determined.
    pub(crate) is_unclassified: bool,
    /// What is known about such a request.
    pub(crate) probable_operations: Vec<Operation>,
    pub(crate) is_anonymous: bool,
    pub(crate) approval: Option<CallApproval>,
    /// The short-lived credential to mask.
    pub(crate) issued: Option<Arc<Issued>>,
    /// The id of a JSON-RPC request, for its refusal.
    pub(crate) request_id: Option<Box<Value>>,
}
