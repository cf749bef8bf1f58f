//! Looks up the caller's identity, and expands short agent names to SPIFFE IDs.

use chancery_client::{Client, Error, v1};

use crate::Failure;

/// Asks the cluster which principal it identifies the caller as.
pub async fn who_am_i(client: &Client) -> Result<v1::WhoAmIResponse, Error> {
    client.send(v1::WhoAmIRequest::default()).await
}

/// The SPIFFE ID of an agent. `billing` is the agent of that name in the cluster's trust domain.
pub async fn agent_id(client: &Client, name: &str) -> Result<String, Failure> {
    if name.starts_with("spiffe://") {
        return Ok(name.to_owned());
    }
    in_domain(&who_am_i(client).await?.trust_domain, name)
}

/// Builds an agent's SPIFFE ID from its path. Fails if `trust_domain` is empty.
pub fn in_domain(trust_domain: &str, name: &str) -> Result<String, Failure> {
    let path = name.trim_start_matches('/');
    if trust_domain.is_empty() {
        return Err(Failure::unexpected("trust domain").next(format_args!(
            "give the full SPIFFE ID: spiffe://TRUST-DOMAIN/{path}"
        )));
    }
    Ok(format!("spiffe://{trust_domain}/{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_name_is_a_path_in_the_trust_domain() {
        for (name, id) in [
            ("team/billing", "spiffe://example.org/team/billing"),
            ("/billing", "spiffe://example.org/billing"),
        ] {
            assert_eq!(in_domain("example.org", name).unwrap(), id);
        }
        let failure = in_domain("", "billing").unwrap_err();
        assert!(failure.next.contains("full SPIFFE ID"), "{failure:?}");
    }
}
