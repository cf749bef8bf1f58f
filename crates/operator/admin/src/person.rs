//! Resolves the SPIFFE IDs of people. People are not registered: identity provider rules define
//! their IDs.

use std::collections::BTreeSet;

use chancery_client::{Client, v1};
use chancery_credential::SpiffeId;

use crate::{Failure, caller::who_am_i};

/// The IDs that a rule gives to people: `spiffe://example.org/staff/{tid}/{sub}`.
struct Pattern<'a> {
    rule: &'a v1::PlatformRule,
    /// The names of the claims in the ID pattern, in order.
    claims: Vec<&'a str>,
    /// The ID with `{}` for each claim, whose name may contain a slash.
    shape: String,
}

fn patterns(identity_providers: &v1::ListPlatformsResponse) -> impl Iterator<Item = Pattern<'_>> {
    let identity_providers = identity_providers.platforms.iter();
    let rules = identity_providers.flat_map(|it| {
        it.platform
            .iter()
            .flat_map(|identity_provider| &identity_provider.rules)
    });
    rules.filter(|rule| rule.people.is_some()).map(Pattern::of)
}

impl<'a> Pattern<'a> {
    fn of(rule: &'a v1::PlatformRule) -> Self {
        let (mut claims, mut shape, mut rest) = (Vec::new(), String::new(), rule.agent.as_str());
        while let Some((before, (claim, after))) =
            (rest.split_once('{')).and_then(|(before, it)| Some((before, it.split_once('}')?)))
        {
            claims.push(claim);
            shape.extend([before, "{}"]);
            rest = after;
        }
        shape.push_str(rest);
        Self {
            rule,
            claims,
            shape,
        }
    }

    /// Fills in the pattern, using `name` for the last claim that the rule does not fix. Other
    /// unfixed claims stay in braces.
    fn candidate(&self, name: &str) -> String {
        let fixed = &self.rule.claims;
        let open = self.claims.iter().rfind(|it| !fixed.contains_key(**it));
        let named = open.or(self.claims.last());
        self.claims
            .iter()
            .fold(self.rule.agent.clone(), |id, claim| {
                let value = match fixed.get(*claim) {
                    _ if Some(claim) == named => name,
                    Some(value) => value,
                    None => return id,
                };
                id.replace(&format!("{{{claim}}}"), &SpiffeId::segment_of(value))
            })
    }

    /// If `id` matches the pattern ignoring case, returns it with the literal parts' case
    /// corrected.
    fn respell(&self, id: &str) -> Option<String> {
        if self.shape.split('/').count() != id.split('/').count() {
            return None;
        }
        let segment = |(shape, segment): (&str, &str)| {
            let spelt = match shape.split_once("{}") {
                Some((before, after)) => {
                    let value = segment.get(before.len()..segment.len().checked_sub(after.len())?);
                    format!("{before}{}{after}", value.filter(|it| !it.is_empty())?)
                }
                None => shape.to_owned(),
            };
            spelt.eq_ignore_ascii_case(segment).then_some(spelt)
        };
        let segments = self.shape.split('/').zip(id.split('/')).map(segment);
        Some(segments.collect::<Option<Vec<_>>>()?.join("/"))
    }

    /// The ID that has this path in the rule's trust domain.
    fn in_domain(&self, path: &str) -> Option<String> {
        let (domain, _) = self.shape.strip_prefix("spiffe://")?.split_once('/')?;
        Some(format!(
            "spiffe://{domain}/{}",
            path.trim_start_matches('/')
        ))
    }
}

/// Respells `id` for each rule that matches it when the case of the rule's literal text is ignored.
pub fn spellings(identity_providers: &v1::ListPlatformsResponse, id: &str) -> BTreeSet<String> {
    let spelt = patterns(identity_providers).filter_map(|pattern| pattern.respell(id));
    spelt.collect()
}

/// Like [`person_id`], with the cluster's rules. A person cannot read those, and can name only themselves.
pub async fn find_person(client: &Client, name: &str) -> Result<String, Failure> {
    let who = who_am_i(client).await?;
    let Some(own) = who.principal.strip_prefix("person:") else {
        return person_id(
            &client.send(v1::ListPlatformsRequest::default()).await?,
            name,
        );
    };
    let names = [name, &SpiffeId::segment_of(name)];
    match own == name || names.iter().any(|it| own.ends_with(&format!("/{it}"))) {
        true => Ok(own.to_owned()),
        false => Err(Failure::refused(format_args!(
            "you are {own}, and can see only what is yours"
        ))
        .next("leave out --person")),
    }
}

/// Resolves a person's SPIFFE ID from a full ID, its path, or their name at the identity provider.
/// A person whom the provider has renamed is found by either name.
pub fn person_id(
    identity_providers: &v1::ListPlatformsResponse,
    name: &str,
) -> Result<String, Failure> {
    let id = id_by_rules(identity_providers, name)?;
    Ok(identity_providers
        .renamed_people
        .get(&id)
        .cloned()
        .unwrap_or(id))
}

/// Returns the SPIFFE IDs of the other people who have `name` at their identity provider. The
/// person that [`person_id`] resolves `name` to is excluded.
pub fn namesakes(identity_providers: &v1::ListPlatformsResponse, name: &str) -> BTreeSet<String> {
    let (shared, found) = (
        id_by_rules(identity_providers, name).ok(),
        person_id(identity_providers, name).ok(),
    );
    let all = identity_providers
        .namesakes
        .iter()
        .filter(|it| Some(it.1) == shared.as_ref());
    all.map(|it| it.0.clone())
        .filter(|it| Some(it) != found.as_ref())
        .collect()
}

fn id_by_rules(
    identity_providers: &v1::ListPlatformsResponse,
    name: &str,
) -> Result<String, Failure> {
    if name.starts_with("spiffe://") {
        return Ok(name.to_owned());
    }
    let as_path = patterns(identity_providers).find_map(|pattern| {
        let id = pattern.in_domain(name).filter(|_| name.contains('/'))?;
        pattern.respell(&id).map(|_| id)
    });
    if let Some(id) = as_path {
        return Ok(id);
    }
    let candidates = patterns(identity_providers).map(|pattern| pattern.candidate(name));
    let candidates = Vec::from_iter(candidates.collect::<BTreeSet<_>>());
    match candidates.as_slice() {
        [id] if !id.contains('{') => Ok(id.clone()),
        [] => Err(
            Failure::usage("the cluster has no identity provider for people").next(
                "if the identity provider was removed, give the person's full SPIFFE ID \
                 (`spiffe://…`). You can find the ID in `chancery history`, or in a token's \
                 `sub` claim",
            ),
        ),
        _ => Err(Failure::usage(format_args!(
            "`{name}` is ambiguous, and nothing was done. It could be: {}",
            candidates.join(", ")
        ))
        .next(
            "give the full SPIFFE ID or its path instead of the name. Replace any claim in braces \
             with its value",
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DOMAIN: &str = "spiffe://example.org/";

    /// Builds an identity provider from rules of the form `PATH` or `PATH claim=value`.
    fn identity_providers(rules: &[&str]) -> v1::ListPlatformsResponse {
        let rule = |text: &&str| {
            let (path, claim) = text.split_once(' ').unwrap_or((text, ""));
            let claim = claim.split_once('=');
            v1::PlatformRule {
                agent: format!("{DOMAIN}{path}"),
                claims: claim
                    .map(|(a, b)| (a.into(), b.into()))
                    .into_iter()
                    .collect(),
                people: Some(v1::People::default()),
                ..v1::PlatformRule::default()
            }
        };
        let identity_provider = Some(v1::Platform {
            rules: rules.iter().map(rule).collect(),
            ..v1::Platform::default()
        });
        v1::ListPlatformsResponse {
            platforms: vec![v1::PlatformStatus {
                platform: identity_provider,
                ..v1::PlatformStatus::default()
            }],
            ..v1::ListPlatformsResponse::default()
        }
    }

    #[test]
    fn an_unambiguous_person_name_resolves_to_a_spiffe_id() {
        let both = ["staff/{tid}/{sub}", "partners/{sub}"];
        for (rules, name, path) in [
            (&["people/{sub}"][..], "a@b.c", "people/a_40b.c"),
            (&["people/{sub}"], "people/ann", "people/ann"),
            (&["people/{sub}"], "a/b", "people/a_2fb"),
            (&["people/{/user/id}"], "ann", "people/ann"),
            (&["staff/{sub}/{tid} tid=t1"], "ann", "staff/ann/t1"),
            (&both, "staff/t1/ann", "staff/t1/ann"),
        ] {
            let id = person_id(&identity_providers(rules), name).unwrap();
            assert_eq!(id, format!("{DOMAIN}{path}"));
        }
    }

    #[test]
    fn an_ambiguous_name_is_refused_with_every_candidate() {
        let refused = |rules| {
            person_id(&identity_providers(rules), "ann")
                .unwrap_err()
                .message
        };
        let both = refused(&["staff/{tid}/{sub}", "partners/{sub}"]);
        assert!(both.contains("staff/{tid}/ann") && both.contains("partners/ann"));
        assert!(refused(&["staff/{tid}/{sub}"]).contains("staff/{tid}/ann"));
    }

    #[test]
    fn respelling_corrects_the_case_of_literal_text_but_not_of_claim_values() {
        let rules = identity_providers(&["people/u-{sub}"]);
        let spelt = |path| Vec::from_iter(spellings(&rules, &format!("{DOMAIN}{path}")));
        assert_eq!(spelt("People/U-Ann"), [format!("{DOMAIN}people/u-Ann")]);
        for other in ["people/u-", "people/u", "people/u-a/b", "staff/u-ann"] {
            assert!(spelt(other).is_empty(), "{other}");
        }
    }
}
