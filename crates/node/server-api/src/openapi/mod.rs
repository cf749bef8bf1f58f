//! `GET /v1/openapi.json`: describes the HTTP API in OpenAPI 3.1, for tools that generate clients,
//! gateways or tests. Paths, methods and authentication come from the route table. A test fails if
//! a path has no description here. The gRPC API is described by server reflection.

#[cfg(test)]
mod reference;
mod schemas;

use axum::{
    Router,
    http::{HeaderValue, header},
    response::IntoResponse,
    routing::get,
};
use chancery_consensus::Consensus;
use chancery_server_listener::caller::route::{
    BUNDLE_PATH, CALLS_PATH, ENDED_PATH, INTROSPECTION_PATH, JWKS_PATH, LEASE_PATH, LIVE_PATH,
    METADATA_PATH, METRICS_PATH, OPENAPI_PATH, OPENID_PATH, READY_PATH, REVOCATION_LIST_PATH,
    REVOCATION_PATH, REVOCATIONS_PATH, ROUTES, Route, STATUS_LIST_PATH, SUSPENSIONS_PATH, Shape,
    THROTTLE_PATH, TOKEN_PATH, VERIFY_PATH,
};
use serde_json::{Map, Value, json};

use self::schemas::schemas;

/// The HTTP route that serves the OpenAPI document.
pub(crate) fn routes(consensus: Consensus) -> Router {
    let serve = move || async move {
        let settings = consensus.directory().settings();
        let url = settings.map_or_else(|| "/".to_owned(), |settings| settings.issuer_url.clone());
        let kind = HeaderValue::from_static("application/json");
        ([(header::CONTENT_TYPE, kind)], document(&url).to_string()).into_response()
    };
    Router::new().route(OPENAPI_PATH, get(serve))
}

/// The document of a cluster with this issuer URL.
#[must_use]
pub(crate) fn document(url: &str) -> Value {
    let is_http = |route: &&Route| route.shape.is_http();
    let paths: Map<_, _> = (ROUTES.iter().filter(is_http))
        .filter_map(|route| Some((route.path.to_owned(), path_item(route)?)))
        .collect();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Chancery",
            "version": env!("CARGO_PKG_VERSION"),
            "summary": "Chancery's HTTP API issues, checks and revokes credentials for agents. You \
                can send a request to any node.",
        },
        "servers": [{ "url": url }],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "certificate": {
                    "type": "mutualTLS",
                    "description": "Mutual TLS with any client certificate whose key is registered \
                        in the cluster.",
                },
            },
            "schemas": schemas(),
        },
    })
}

/// The summary, parameters and response type of an HTTP route, for the OpenAPI document.
struct RouteDescription {
    summary: &'static str,
    /// The request's parameters, and whether each is required.
    fields: Fields,
    /// The content type of the response, and the name of its schema if it has one.
    answer: Option<(&'static str, Option<&'static str>)>,
}

const JSON: &str = "application/json";

/// The summary, parameters and response type of an HTTP path; `None` for an undocumented path.
fn described(path: &str) -> Option<RouteDescription> {
    let new = |summary, fields, answer| RouteDescription {
        summary,
        fields,
        answer,
    };
    let plain = Some(("text/plain", None));
    let direct = |summary| new(summary, &[], Some((JSON, Some("Answer"))));
    Some(match path {
        JWKS_PATH => new(
            "Get the JWKS: the public keys that verify tokens (RFC 7517)",
            &[],
            Some(("application/jwk-set+json", Some("KeySet"))),
        ),
        METADATA_PATH | OPENID_PATH => new(
            "Get the authorization server metadata: the OAuth endpoints and the features that they \
             support (RFC 8414)",
            &[],
            Some((JSON, Some("Metadata"))),
        ),
        TOKEN_PATH => new(
            "Request an access token, or exchange a token for a new one (RFC 6749, RFC 8693)",
            TOKEN_FIELDS,
            Some((JSON, Some("Token"))),
        ),
        INTROSPECTION_PATH => new(
            "Check whether a token is active, and get its claims (RFC 7662)",
            &[
                ("token", true, "The token to check."),
                (
                    "scope",
                    false,
                    "Space-separated scopes. The token is reported as active only if it has all of \
                     them.",
                ),
                (
                    "resource",
                    false,
                    "An audience. The token is reported as active only if it is for this audience.",
                ),
            ],
            Some((JSON, Some("Introspection"))),
        ),
        REVOCATION_PATH => new(
            "Revoke a token (RFC 7009)",
            &[(
                "token",
                true,
                "The token to revoke. A 200 response means that no node accepts the token. A \
                 malformed token also gets a 200 response.",
            )],
            None,
        ),
        SUSPENSIONS_PATH => new(
            "Ask, as a federated cluster, which of this cluster's agents are suspended; the \
             request and the response are signed JWTs",
            &[(
                "question",
                true,
                "A JWT that lists the agents to check. It must be signed with a key from the \
                 calling cluster's trust bundle.",
            )],
            Some(("application/jwt", None)),
        ),
        STATUS_LIST_PATH => new(
            "Get a status list: a JWT that shows which of the list's tokens are revoked \
             (draft-ietf-oauth-status-list)",
            &[(
                "list",
                true,
                "The ID of the status list: the last path segment of the `uri` in a token's \
                 `status` claim.",
            )],
            Some(("application/statuslist+jwt", None)),
        ),
        REVOCATIONS_PATH => new(
            "Poll for revocations and changes of signing keys, to verify tokens locally",
            &[(
                "since",
                false,
                "The `next` value of the previous response. Omit it in the first request, to get \
                 the full state.",
            )],
            Some((JSON, Some("Changes"))),
        ),
        REVOCATION_LIST_PATH => new(
            "Get the certificate revocation lists (CRLs) of this node's issuing CA and of the \
             workload root (RFC 5280)",
            &[],
            Some(("application/x-pem-file", None)),
        ),
        BUNDLE_PATH => new(
            "Get the SPIFFE trust bundle, with which other trust domains verify this cluster's \
             certificates and JWT-SVIDs",
            &[],
            Some((JSON, Some("KeySet"))),
        ),
        VERIFY_PATH => direct("Decide whether a service may serve a call, and record the call"),
        ENDED_PATH => direct("Check whether the work that a token has authorized must stop"),
        CALLS_PATH => direct("Record calls that a service has handled"),
        THROTTLE_PATH => direct("Count further calls of a request against its agent's throttle"),
        LEASE_PATH => direct("Renew the lease under which a service reuses verdicts"),
        OPENAPI_PATH => new(
            "Get the OpenAPI description of the HTTP API",
            &[],
            Some((JSON, None)),
        ),
        LIVE_PATH => new(
            "Check that the node's process is running (liveness probe)",
            &[],
            plain,
        ),
        READY_PATH => new(
            "Check that the node is ready for new clients (readiness probe)",
            &[],
            plain,
        ),
        METRICS_PATH => new("Get the node's Prometheus metrics", &[], plain),
        _ => return None,
    })
}

const TOKEN_FIELDS: Fields = &[
    (
        "grant_type",
        true,
        "The OAuth grant type: `client_credentials`, \
         `urn:ietf:params:oauth:grant-type:token-exchange` or \
         `urn:ietf:params:oauth:grant-type:jwt-bearer`.",
    ),
    (
        "resource",
        false,
        "The token's audience: the URL of the service that it is for. Defaults to the subject \
         token's audience in an exchange, or else to the agent's only granted audience.",
    ),
    (
        "audience",
        false,
        "An alias of `resource`. If you send both, they must be equal.",
    ),
    (
        "scope",
        false,
        "The requested scopes, separated by spaces. Defaults to the subject token's scopes in an \
         exchange, or else to the non-wildcard scopes of the first grant for the audience.",
    ),
    (
        "authorization_details",
        false,
        "Restricts the token to these tool calls: a JSON array of objects of type `tool_call` (RFC \
         9396).",
    ),
    (
        "tool",
        false,
        "Instead of `authorization_details`: a tool limit, such as `pay.send(amount<=50)`. You can repeat it.",
    ),
    (
        "tenant",
        false,
        "The tenant that the token is for, if the agent may act for any tenant.",
    ),
    (
        "may_act",
        false,
        "The name or SPIFFE ID of the agent that may exchange the new token.",
    ),
    (
        "subject_token",
        false,
        "The token of the agent or person that the client acts for. Required in a token exchange.",
    ),
    (
        "subject_token_type",
        false,
        "Required in a token exchange, but its value is ignored.",
    ),
    (
        "assertion",
        false,
        "An identity provider's token, required with the `jwt-bearer` grant type. Send a \
         workload's token without client authentication, or a person's token as the authenticated \
         agent that acts for the person.",
    ),
];

/// The form parameters with which an OAuth client names itself or sends a client assertion.
const CLIENT_FIELDS: Fields = &[
    (
        "client_id",
        false,
        "The agent's SPIFFE ID, or the path of that ID. If you send it, it must match the \
         authenticated client.",
    ),
    (
        "client_assertion",
        false,
        "A JWT signed with the client's registered key. It authenticates the client instead of a \
         client certificate (RFC 7523). A workload without a key sends its identity provider's token.",
    ),
    (
        "client_assertion_type",
        false,
        "Required with `client_assertion`. Must be \
         `urn:ietf:params:oauth:client-assertion-type:jwt-bearer`.",
    ),
];

fn path_item(route: &Route) -> Option<Value> {
    let described = described(route.path)?;
    let is_form = route.shape == Shape::Form;
    let content = described.answer.map(|(kind, schema)| {
        let schema = schema.map_or_else(|| json!({}), reference);
        json!({ kind: { "schema": schema } })
    });
    let error = match is_form {
        true => "OauthError",
        false => "Error",
    };
    let takes_json = described.answer == Some((JSON, Some("Answer")));
    let client = match route.path {
        TOKEN_PATH | INTROSPECTION_PATH | REVOCATION_PATH => CLIENT_FIELDS,
        _ => &[],
    };
    let mut operation = json!({
        "operationId": operation_id(route.path),
        "summary": described.summary,
        "responses": {
            "200": { "description": described.summary, "content": content.unwrap_or_else(|| json!({})) },
            "default": {
                "description": "An error, with its cause and remedy",
                "content": { JSON: { "schema": reference(error) } },
            },
        },
        // A form can also authenticate its client with an assertion.
        "security": if route.who.is_anyone() && client.is_empty() && !takes_json {
            json!([])
        } else if is_form {
            json!([{ "certificate": [] }, {}])
        } else {
            json!([{ "certificate": [] }])
        },
    });
    let (name, sent) = match is_form {
        true if takes_json => {
            let content = json!({ JSON: { "schema": { "type": "object" } } });
            (
                "requestBody",
                json!({ "required": true, "content": content }),
            )
        }
        true => ("requestBody", form(&[described.fields, client].concat())),
        false => ("parameters", parameters(route.path, described.fields)),
    };
    operation.as_object_mut()?.insert(name.to_owned(), sent);
    let method = if is_form { "post" } else { "get" };
    Some(json!({ method: operation }))
}

type Fields = &'static [(&'static str, bool, &'static str)];

fn form(fields: &[(&str, bool, &str)]) -> Value {
    let properties = fields.iter().map(|(name, _, text)| {
        let field = json!({ "type": "string", "description": text });
        ((*name).to_owned(), field)
    });
    let properties: Map<_, _> = properties.collect();
    let needed: Vec<_> = (fields.iter().filter(|(_, needed, _)| *needed))
        .map(|(name, ..)| *name)
        .collect();
    let schema = json!({ "type": "object", "properties": properties, "required": needed });
    json!({
        "required": true,
        "content": { "application/x-www-form-urlencoded": { "schema": schema } },
    })
}

fn parameters(path: &str, fields: Fields) -> Value {
    let parameters = fields.iter().map(|(name, needed, text)| {
        let is_in_path = path.contains(&format!("{{{name}}}"));
        json!({
            "name": name,
            "in": if is_in_path { "path" } else { "query" },
            "required": needed,
            "description": text,
            "schema": { "type": "string" },
        })
    });
    parameters.collect()
}

/// Derives an OpenAPI operation ID from a path: `/oauth/token` becomes `oauth_token`.
fn operation_id(path: &str) -> String {
    let words = path.split(|letter: char| !letter.is_ascii_alphanumeric());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    words.join("_")
}

fn reference(schema: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{schema}") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_http_route_is_in_the_document() {
        let document = document("https://issuer.example");
        for route in ROUTES.iter().filter(|route| route.shape.is_http()) {
            let item = &document["paths"][route.path];
            let method = if route.shape == Shape::Form {
                "post"
            } else {
                "get"
            };
            assert!(
                item[method]["summary"].is_string(),
                "{} is not described",
                route.path
            );
        }
        assert_eq!(operation_id(OPENID_PATH), "well_known_openid_configuration");
    }

    #[test]
    fn every_schema_reference_resolves() {
        let document = document("https://issuer.example");
        let text = document.to_string();
        let names = text.split("#/components/schemas/").skip(1);
        for name in names.filter_map(|rest| rest.split('"').next()) {
            assert!(
                document["components"]["schemas"][name].is_object(),
                "{name}"
            );
        }
    }
}
