//! Converts the introspection settings of services and audiences to and from the API.

use chancery_authority::{Checks, IntrospectedCalls, Introspection};
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::Status;

pub(super) fn read(message: Option<v1::IntrospectionSettings>) -> Result<Introspection, Status> {
    let v1::IntrospectionSettings { checks, calls } = message.unwrap_or_default();
    let calls = match v1::IntrospectedCalls::try_from(calls.unwrap_or_default()) {
        Ok(v1::IntrospectedCalls::Unspecified) => None,
        Ok(v1::IntrospectedCalls::Record) => Some(IntrospectedCalls::Record),
        Ok(v1::IntrospectedCalls::Throttle) => Some(IntrospectedCalls::Throttle),
        Ok(v1::IntrospectedCalls::SelfReported) => Some(IntrospectedCalls::SelfReported),
        Err(unknown) => return Err(parse::invalid("introspection.calls", unknown)),
    };
    let checks = checks.map(
        |v1::ServiceChecks {
             binding,
             tool_limits,
         }| Checks {
            binding,
            tool_limits,
        },
    );
    Ok(Introspection { checks, calls })
}

pub(crate) fn message(settings: Introspection) -> Option<v1::IntrospectionSettings> {
    let calls = settings.calls.map(|calls| match calls {
        IntrospectedCalls::Record => v1::IntrospectedCalls::Record,
        IntrospectedCalls::Throttle => v1::IntrospectedCalls::Throttle,
        IntrospectedCalls::SelfReported => v1::IntrospectedCalls::SelfReported,
    });
    (!settings.is_empty()).then(|| v1::IntrospectionSettings {
        checks: settings.checks.map(
            |Checks {
                 binding,
                 tool_limits,
             }| v1::ServiceChecks {
                binding,
                tool_limits,
            },
        ),
        calls: calls.map(i32::from),
    })
}
