//! Converts token restrictions (tool calls, transactions) to and from API messages.

use chancery_credential::{ArgumentLimit, ArgumentValues, ToolCalls, Transaction};
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::Status;

/// Reads the tool calls in the field `name`.
pub(crate) fn tool_calls(name: &str, messages: &[v1::ToolCalls]) -> Result<Vec<ToolCalls>, Status> {
    let read = |(position, message): (usize, &v1::ToolCalls)| {
        let at = |field: &str| format!("{name}[{position}].{field}");
        let has_both = |limit: &v1::ArgumentLimit| {
            !limit.one_of.is_empty() && (limit.minimum, limit.maximum) != (0, 0)
        };
        if message.arguments.iter().any(has_both) {
            let why =
                "a limit must have either `one_of` or a range (`minimum` and `maximum`), not both";
            return Err(parse::invalid(&at("arguments"), why));
        }
        let mut arguments: Vec<_> = message.arguments.iter().map(argument).collect();
        arguments.sort();
        let calls = ToolCalls {
            tool: parse::field(&at("tool"), &message.tool)?,
            actions: parse::list(&at("actions"), &message.actions)?,
            locations: parse::list(&at("locations"), &message.locations)?,
            arguments,
        };
        if !calls.is_sound() {
            return Err(parse::invalid(
                &at("arguments"),
                "a tool can have at most 16 actions, 16 locations and 16 arguments; each argument must \
                 be named once and allow 1 to 16 values of at most 128 bytes; in a pattern, `*` \
                 must end a segment",
            ));
        }
        Ok(calls)
    };
    messages.iter().enumerate().map(read).collect()
}

fn argument(message: &v1::ArgumentLimit) -> ArgumentLimit {
    ArgumentLimit {
        name: message.name.clone(),
        values: match &*message.one_of {
            [] => ArgumentValues::Between(message.minimum, message.maximum),
            values => ArgumentValues::OneOf(values.to_vec()),
        },
    }
}

pub(crate) fn tool_calls_message(calls: &ToolCalls) -> v1::ToolCalls {
    let ToolCalls {
        tool,
        actions,
        locations,
        arguments,
    } = calls;
    let limit = |limit: &ArgumentLimit| {
        let (one_of, minimum, maximum) = match &limit.values {
            ArgumentValues::OneOf(values) => (values.clone(), 0, 0),
            ArgumentValues::Between(least, most) => (Vec::new(), *least, *most),
        };
        v1::ArgumentLimit {
            name: limit.name.clone(),
            one_of,
            minimum,
            maximum,
        }
    };
    v1::ToolCalls {
        tool: tool.to_string(),
        actions: actions.iter().map(ToString::to_string).collect(),
        locations: locations.iter().map(ToString::to_string).collect(),
        arguments: arguments.iter().map(limit).collect(),
    }
}

/// Parses the method, target and body hash that a transaction token is bound to. `name` is the
/// field's name for errors.
pub(crate) fn transaction(name: &str, message: v1::Transaction) -> Result<Transaction, Status> {
    let body = <[u8; 32]>::try_from(&*message.body_sha256);
    let transaction = Transaction {
        method: message.method,
        target: message.target,
        body_sha256: body
            .map_err(|_| parse::invalid(&format!("{name}.body_sha256"), "expected 32 bytes"))?,
        single_use: message.single_use,
    };
    if !transaction.is_sound() {
        return Err(parse::invalid(
            name,
            "the method must have 1 to 64 visible ASCII characters, and the target 1 to 2048",
        ));
    }
    Ok(transaction)
}

pub(crate) fn transaction_message(transaction: &Transaction) -> v1::Transaction {
    v1::Transaction {
        method: transaction.method.clone(),
        target: transaction.target.clone(),
        body_sha256: transaction.body_sha256.to_vec(),
        single_use: transaction.single_use,
    }
}
