//! Bounds and scrubs the texts in a record. A node refuses a whole batch if one text is invalid.

use super::Summary;
use bytes::Bytes;
use chancery_client::v1;
use chancery_connection::operations::Operation;
use prost::Message as _;
use serde_json::Value;

use crate::{connections::Connection, issued::Issued};

const MAX_VALUE_BYTES: usize = 256;
/// The limit for all operations of a call, which is enough for a push of some 250 refs.
const MAX_OPERATIONS_BYTES: usize = 16 << 10;

/// Adds the distinct operations, and sets `is_change` from them if there are any.
pub(super) fn add_operations(
    details: &mut v1::CallDetails,
    connection: &Connection,
    issued: Option<&Issued>,
    summary: &Summary,
) {
    let reads_only = |operation: &Operation| {
        connection
            .api
            .definition(&operation.name)
            .is_some_and(|it| it.reads_only)
    };
    let mut operations = Vec::from_iter(&summary.operations);
    operations.sort_by_key(|it| reads_only(it));
    if let Some(first) = operations.first() {
        details.is_change = !reads_only(first);
    }
    details.is_change |= !summary.provider_operations.iter().all(reads_only);
    operations.extend(&summary.provider_operations);
    let probable = summary.probable_operations.iter().map(|it| (it, true));
    let mut bytes = 0;
    for (operation, is_probable) in operations.into_iter().map(|it| (it, false)).chain(probable) {
        let recorded = with_resources(connection, issued, operation);
        let list = match is_probable {
            true => &mut details.probable_operations,
            false => &mut details.operations,
        };
        if list.contains(&recorded) {
            continue;
        }
        bytes += recorded.encoded_len();
        if bytes > MAX_OPERATIONS_BYTES {
            details.has_more_operations = true;
            return;
        }
        list.push(recorded);
    }
}

fn with_resources(
    connection: &Connection,
    issued: Option<&Issued>,
    operation: &Operation,
) -> v1::CallOperation {
    let mut recorded = v1::CallOperation {
        name: visible(&operation.name, 128),
        ..Default::default()
    };
    let definition = connection.api.definition(&operation.name);
    let declared = definition
        .into_iter()
        .flat_map(|it| &it.arguments)
        .filter(|it| it.is_resource);
    let of_unknown = operation
        .arguments
        .keys()
        .filter(|_| operation.name == chancery_client::UNKNOWN_OPERATION && definition.is_none());
    for name in declared.map(|it| &it.name).chain(of_unknown) {
        let is_unknown = operation.why_unknown(name).is_some()
            || operation.any.contains(name)
            || operation.lookups.iter().any(|it| it.argument == *name);
        let text = match operation.arguments.get(name) {
            None if !is_unknown => continue,
            _ if !connection.recording.resources => None,
            Some(Value::String(text)) => Some(text.clone()),
            Some(value @ (Value::Number(_) | Value::Bool(_))) => Some(value.to_string()),
            _ => None,
        };
        let mut resource = v1::CallResource {
            name: visible(name, 128),
            ..Default::default()
        };
        for letter in scrubbed(connection, issued, text.as_deref().unwrap_or_default()).chars() {
            if resource.value.len() + letter.len_utf8() > MAX_VALUE_BYTES {
                break;
            }
            resource
                .value
                .push(if letter.is_control() { '?' } else { letter });
        }
        // A prefix stands for many values.
        resource.is_inexact =
            text.as_ref() != Some(&resource.value) || operation.prefix.as_ref() == Some(name);
        recorded.resources.push(resource);
    }
    recorded
}

/// At most `limit` characters of visible ASCII, without the connection's secret or the call's
/// short-lived credential.
pub(super) fn label(
    connection: &Connection,
    issued: Option<&Issued>,
    text: &str,
    limit: usize,
) -> String {
    visible(&scrubbed(connection, issued, text), limit)
}

fn visible(text: &str, limit: usize) -> String {
    text.chars()
        .take(limit)
        .map(|it| if it.is_ascii_graphic() { it } else { '?' })
        .collect()
}

fn scrubbed(connection: &Connection, issued: Option<&Issued>, text: &str) -> String {
    if text.is_empty() {
        return String::new();
    }
    let stored = connection.secret.as_ref().map(|it| &it.scrubber);
    let mut bytes = Bytes::copy_from_slice(text.as_bytes());
    if let Some(issued) = issued {
        bytes = issued.scrubber.whole(bytes);
    }
    if let Some(scrubber) = stored {
        bytes = scrubber.whole(bytes);
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
