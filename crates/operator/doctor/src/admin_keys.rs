//! Checks whether losing one admin's key would lock the operators out of the cluster.

use chancery_admin::pages;
use chancery_client::{
    Client,
    v1::{self, principal::Kind},
};

use crate::examination::NodeReport;

/// Returns advice if losing one key would leave too few admins. `None` if there is a spare admin,
/// or if the caller may not list operators.
pub(crate) async fn advice(client: &Client, nodes: &[NodeReport]) -> Option<String> {
    let is_admin = |roles: &[i32]| roles.contains(&v1::Role::Keeper.into());
    let providers = nodes.iter().flat_map(|node| &node.providers);
    let mut rules = providers
        .flat_map(|it| &it.platform)
        .flat_map(|it| &it.rules);
    // Admins who sign in with SSO get a new key at each login, so a lost key cannot lock them out.
    if rules.any(|rule| (rule.operators.as_ref()).is_some_and(|it| is_admin(&it.roles))) {
        return None;
    }
    let settings = client.send(v1::GetSettingsRequest::default()).await.ok()?;
    let principals = pages::all(client, v1::ListPrincipalsRequest::default());
    let principals = principals.await.ok()?;
    let admins = principals.iter().filter_map(|it| match &it.kind {
        Some(Kind::Operator(admin)) if is_admin(&admin.roles) && admin.expires_at == 0 => {
            Some((admin.name.as_str(), it.key_thumbprints.len()))
        }
        _ => None,
    });
    advice_for(&Vec::from_iter(admins), settings.settings?.second_person)
}

/// Returns advice if losing one key would leave too few admins to register a replacement key.
/// Registering a key takes one admin, or two if two-person approval is enabled (`has_approval`).
/// `admins` lists each admin that has no expiry date, as (name, number of keys).
fn advice_for(admins: &[(&str, usize)], has_approval: bool) -> Option<String> {
    let (needed, effect, spare) = match has_approval {
        true => (2, "nobody to approve an admin's changes", "third"),
        false => (1, "the cluster without an admin", "second"),
    };
    let single = Vec::from_iter(admins.iter().filter(|it| it.1 < 2).map(|it| it.0));
    (admins.len() <= needed && !single.is_empty()).then(|| {
        format!(
            "losing the only key of {} would leave {effect}, until you stop all nodes and run \
             `chancery recover --replace-admin-key`. Add a {spare} admin with `chancery operator \
             add`, and keep that key offline",
            single.join(" or ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_given_only_if_one_lost_key_leaves_too_few_admins() {
        let (alice, bob, carol) = (("alice", 1), ("bob", 1), ("carol", 1));
        let names = |admins: &[(&str, usize)], has_approval| {
            let advice = advice_for(admins, has_approval)?;
            let (_, rest) = advice.split_once("key of ")?;
            Some(rest.split_once(" would")?.0.to_owned())
        };
        assert_eq!(names(&[alice], false).as_deref(), Some("alice"));
        assert_eq!(names(&[("alice", 2)], false), None);
        assert_eq!(names(&[alice, bob], false), None);
        assert_eq!(names(&[alice, bob], true).as_deref(), Some("alice or bob"));
        assert_eq!(names(&[("alice", 2), bob], true).as_deref(), Some("bob"));
        assert_eq!(names(&[alice, bob, carol], true), None);
    }
}
