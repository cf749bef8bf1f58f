//! Connections whose credentials come from a provider.

use chancery_authority::{Connection, Provider, ProviderSetting, Reason};

use crate::support::{
    World,
    gateway::{connection, put},
};

fn provided(kind: &str, settings: &[(&str, &str)]) -> Connection {
    let settings = settings.iter().map(|(name, value)| ProviderSetting {
        name: (*name).to_owned(),
        value: (*value).to_owned(),
    });
    let mut provided = connection("cloud");
    provided.spec.provider = Some(Provider {
        kind: kind.to_owned(),
        settings: settings.collect(),
    });
    provided.secret = None;
    provided
}

#[test]
fn a_connection_needs_a_secret_or_a_well_formed_provider() {
    let mut world = World::bootstrapped();
    for invalid in [
        Connection {
            secret: None,
            ..connection("cloud")
        },
        provided("", &[]),
        provided("aws", &[("Region", "x")]),
        provided("aws", &[("a", "")]),
        provided("aws", &[("a", "x\ny")]),
        provided("aws", &[("a", &"x".repeat(1_025))]),
        provided("aws", &[("b", "x"), ("a", "x")]),
        provided("aws", &[("a", "x"), ("a", "x")]),
    ] {
        assert_eq!(
            world.refused("root", put(invalid, None)),
            Reason::ConnectionInvalid
        );
    }
}

#[test]
fn provider_settings_can_change_and_are_audited_but_its_kind_cannot_change() {
    let mut world = World::bootstrapped();
    world.must("root", put(provided("aws", &[]), None));
    let at = Some(world.state.revision());
    for other in [provided("openai", &[]), connection("cloud")] {
        assert_eq!(
            world.refused("root", put(other, at)),
            Reason::ConnectionInvalid
        );
    }
    let change = put(provided("aws", &[("region", "eu")]), at);
    assert!(
        change
            .details()
            .contains("provider=aws provider-setting=\"region=eu\"")
    );
    let gains = world.state.gains(&World::actor("root").0, &change);
    assert!(format!("{gains:?}").contains("region=eu"));
    world.must("root", change);
}
