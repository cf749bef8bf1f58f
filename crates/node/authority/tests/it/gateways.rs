//! Gateways and connections: their fields, their names, and how grants for them are compared.

use chancery_authority::{
    Answer, Command, Connection, ConnectionRecord, Directory, Gain, GatewaySpec, KeyChange,
    MAX_CONNECTION_NAMES, MAX_CONNECTIONS, MAX_GATEWAYS, OperatorSpec, Reason, Role, Row,
    ServiceChange, ServiceSpec, SettingsChange, State, UpstreamCredential,
};
use chancery_credential::{ClusterId, Grant, Revision};

use crate::support::{
    World, agent_spec,
    gateway::{connection, create, gateway_spec, grant_with_rules, put, remove},
    key, operator_spec, owner, principal, service_spec, set,
};

const GITHUB: &str = "connection:github";

fn world() -> World {
    World::with_owners_and_set()
}

fn update(grants: &[Grant]) -> Command {
    let mut spec = agent_spec("a");
    spec.terms_mut().grants = grants.into();
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

fn put_set(name: &str, grants: &[Grant]) -> Command {
    Command::PutGrantSet {
        name: set(name),
        grants: grants.into(),
        keep_tokens: false,
    }
}

fn require_approval(world: &mut World) {
    for name in ["anna", "ben"] {
        let admin = operator_spec(name, &[Role::Admin]);
        world.must("root", Command::AddOperator(admin));
    }
    let settings = SettingsChange {
        two_person_approval: Some(true),
        sensitive: Some(vec!["connection:*".parse().unwrap()]),
        ..SettingsChange::default()
    };
    world.must("root", Command::SetSettings(settings));
}

fn header(name: &str, prefix: &str) -> UpstreamCredential {
    let (name, prefix) = (name.to_owned(), prefix.to_owned());
    UpstreamCredential::Header { name, prefix }
}

#[test]
fn a_connection_with_an_invalid_field_is_rejected_and_the_error_names_the_field() {
    let mut world = world();
    let mut refused = |named: &str, change: &dyn Fn(&mut Connection)| {
        let mut changed = connection("github");
        change(&mut changed);
        let rejection = world.by("root", put(changed, None)).unwrap_err();
        assert_eq!(rejection.reason(), Reason::ConnectionInvalid);
        assert!(rejection.about().contains(named), "{named}: {rejection}");
    };
    for host in [
        "",
        "API.example",
        "a.example.",
        "*.example",
        "a:1",
        "127.1",
        "a.0x1",
        "a\0b",
    ] {
        refused("host", &|it| it.spec.upstreams[0].host = host.to_owned());
    }
    for (named, credential) in [
        ("name", header("Authorization", "")),
        ("name", header("", "")),
        ("reserved", header("host", "")),
        ("reserved", header("transfer-encoding", "")),
        ("reserved", header("proxy-authorization", "")),
        ("reserved", header("chancery-token", "")),
        ("prefix", header("x-key", "a\r\nb: ")),
        ("prefix", header("x-key", " a")),
        ("user", UpstreamCredential::BasicUser("a:b".to_owned())),
        (
            "query",
            UpstreamCredential::QueryParameter("a&b".to_owned()),
        ),
    ] {
        refused(named, &|it| {
            it.spec.upstreams[0].credential = credential.clone()
        });
    }
    for path in ["mcp", "//a", "/a/../b", "/a?", "/a?b c", "/a b"] {
        refused("MCP path", &|it| it.spec.mcp_path = path.to_owned());
        refused("URL path", &|it| it.spec.base_url_path = path.to_owned());
    }
    // Only an MCP path may have a query.
    refused("URL path", &|it| it.spec.base_url_path = "/a?b".to_owned());
    for name in [
        "PATH",
        "LD_PRELOAD",
        "A=B_KEY",
        "1_KEY",
        "CHANCERY_TOKEN",
        "API_KEY",
    ] {
        refused("key variable", &|it| {
            it.spec.key_variables.push(name.to_owned())
        });
    }
    refused("port", &|it| it.spec.upstreams[0].port = 0);
    refused("1 to 16", &|it| it.spec.upstreams.clear());
    refused("same host", &|it| it.spec.upstreams.extend_from_within(..));
    refused("error format", &|it| {
        it.spec.error_format = "xml".to_owned()
    });
    refused("placeholder", &|it| {
        it.spec.placeholder_prefix = "$(a)".to_owned()
    });
    refused("URL variable", &|it| {
        it.spec.base_url_variable = "HTTPS_PROXY".to_owned()
    });
    refused("key's id", &|it| {
        it.secret.as_mut().unwrap().key_id.make_ascii_uppercase()
    });
    refused("sealed secret", &|it| {
        it.secret.as_mut().unwrap().ciphertext = [].into()
    });
    refused("sealed secret", &|it| {
        it.secret.as_mut().unwrap().ciphertext = [0; 16_385].into()
    });
}

type Change = fn(&mut Connection);

fn changed(change: Change) -> Connection {
    let mut changed = connection("api");
    changed.spec.upstreams.truncate(1);
    changed.spec.upstreams[0].credential = header("x-first", "");
    change(&mut changed);
    changed
}

fn add_header(connection: &mut Connection) {
    connection.spec.upstreams.extend_from_within(..);
    connection.spec.upstreams[1].credential = header("x-second", "");
}

#[test]
fn a_connection_may_have_a_query_several_headers_no_secret_or_plain_http() {
    let cases: [(&str, Change); 7] = [
        ("mcp-query", |it| it.spec.mcp_path = "/mcp?a=b&c".into()),
        ("model-formats", |it| it.spec.error_format = "gemini".into()),
        ("model-formats", |it| {
            it.spec.base_url_variable = "A_ENDPOINT".into()
        }),
        ("model-formats", |it| {
            it.spec.key_variables = vec!["AWS_BEARER_TOKEN_BEDROCK".into()]
        }),
        ("multiple-headers", add_header),
        ("no-secret", |it| {
            it.secret = None;
            it.spec.upstreams[0].credential = UpstreamCredential::Absent;
        }),
        ("plain-http", |it| {
            it.spec.upstreams[0].host = "http://llm".into()
        }),
    ];
    for (case, change) in cases {
        let outcome = world().by("root", put(changed(change), None));
        assert!(outcome.is_ok(), "{case}: {outcome:?}");
    }
}

#[test]
fn inconsistent_fields_are_refused() {
    let cases: [Change; 7] = [
        |it| it.secret = None,
        |it| it.spec.upstreams[0].credential = UpstreamCredential::Absent,
        |it| it.spec.upstreams[0].host = "http://http://llm".into(),
        |it| it.spec.upstreams.extend_from_within(..),
        |it| {
            add_header(it);
            it.spec.upstreams[1].host.insert_str(0, "http://");
        },
        |it| it.spec.mcp_path = "?a".into(),
        |it| it.spec.mcp_path = "/mcp?a#b".into(),
    ];
    let mut world = world();
    for change in cases {
        assert_eq!(
            world.refused("root", put(changed(change), None)),
            Reason::ConnectionInvalid
        );
    }
}

#[test]
fn replacing_a_connection_needs_its_current_revision_and_keeps_its_tokens_valid() {
    let mut world = world();
    let stale = put(connection("github"), Some(Revision(1)));
    assert_eq!(
        world.refused("root", stale.clone()),
        Reason::ConnectionChanged
    );
    world.must("root", create("github"));
    let created_at = world.state.revision();
    assert_eq!(world.state.view_revision(), created_at);
    for command in [stale, create("github")] {
        assert_eq!(world.refused("root", command), Reason::ConnectionChanged);
    }
    world.must("root", put(connection("github"), Some(created_at)));
    let record = world.state.connection("github").unwrap();
    assert_eq!(
        (record.created_at, record.changed_at),
        (created_at, world.state.revision())
    );
    let tokens = record.name.subject();
    assert_eq!(world.state.watermark(&tokens), Some(created_at));
}

#[test]
fn an_http_connection_cannot_become_mcp_and_dropping_an_upstream_revokes_tokens() {
    let mut world = world();
    world.must("root", create("github"));
    let at = Some(world.state.revision());
    let (mut mcp, mut moved) = (connection("github"), connection("github"));
    mcp.spec.mcp_path = "/mcp".to_owned();
    assert_eq!(
        world.refused("root", put(mcp, at)),
        Reason::ConnectionInvalid
    );
    moved.spec.upstreams[0].port += 1;
    let tokens = moved.spec.name.subject();
    world.must("root", put(moved, at));
    assert_eq!(world.state.watermark(&tokens), Some(world.state.revision()));
}

#[test]
fn a_grant_set_name_cannot_collide_with_a_connections_revocation_name() {
    let mut world = world();
    world.must("rita", put_set("connection@slack", &[]));
    assert_eq!(
        world.refused("root", create("slack")),
        Reason::ConnectionSetName
    );
    world.must("root", create("github"));
    let same_name = put_set("connection@github", &[]);
    assert_eq!(world.refused("rita", same_name), Reason::ConnectionSetName);
}

#[test]
fn only_gateways_may_verify_tokens_for_a_connections_audience() {
    let mut world = world();
    let service = |name: &str| ServiceSpec {
        audiences: vec![GITHUB.parse().unwrap()],
        ..service_spec(name)
    };
    let serves = |world: &World, name: &str, audience: &str| {
        let directory = &world.consumers.directory;
        let principal = directory.principal(&key(name)).unwrap();
        directory.serves(&principal, &audience.parse().unwrap())
    };
    world.must("rita", Command::AddService(service("older")));
    assert!(serves(&world, "older", GITHUB));
    world.must("root", Command::PutGateway(gateway_spec("g")));
    world.must("root", create("github"));
    assert!(!serves(&world, "older", GITHUB));
    assert!(serves(&world, "g", GITHUB) && !serves(&world, "g", "files"));

    let take = |name: &str| {
        Command::UpdateService(ServiceChange {
            name: principal(name),
            audiences: Some(service(name).audiences),
            keys: KeyChange::default(),
            introspection: Default::default(),
        })
    };
    world.must("rita", take("older"));
    world.must("rita", Command::AddService(service_spec("s")));
    for command in [take("s"), Command::AddService(service("newer"))] {
        assert_eq!(world.refused("rita", command), Reason::AudienceIsConnection);
    }
    assert_eq!(world.refused("rita", take("g")), Reason::ServiceIsGateway);
    assert!(world.state.services().all(|it| it.name.as_str() != "g"));
}

#[test]
fn a_wildcard_does_not_cover_a_grant_for_a_connection() {
    let opening = grant_with_rules(GITHUB, &["/repos/acme/*"]);
    for (wide, is_covered) in [
        (grant_with_rules("*", &[]), false),
        (grant_with_rules("connection:*", &["*"]), false),
        (grant_with_rules(GITHUB, &[]), false),
        (grant_with_rules(GITHUB, &["/repos/*"]), true),
    ] {
        let (one, both) = ([wide.clone()], [wide, opening.clone()]);
        let mut world = world();
        world.must("rita", Command::RegisterAgent(agent_spec("a")));
        let tina = OperatorSpec {
            owners: vec![owner("alice")],
            ..operator_spec("tina", &[Role::Registrar])
        };
        world.must("root", Command::AddOperator(tina));
        let changes: [fn(&[Grant]) -> Command; 2] = [update, |it| put_set("base", it)];
        for change in changes {
            world.must("rita", change(&both));
            let revoked = world.must("rita", change(&one));
            assert_eq!(revoked, Answer::TokensRevoked(!is_covered), "{one:?}");
        }
        let by_team = world.by("tina", update(&both));
        assert_eq!(by_team.is_ok(), is_covered, "{one:?}");
        require_approval(&mut world);
        for change in changes {
            let answer = world.must("rita", change(&both));
            assert_eq!(answer.pending().is_none(), is_covered, "{one:?}");
        }
    }
}

#[test]
fn adding_or_changing_a_gateway_or_connection_needs_approval_but_removal_does_not() {
    let mut world = world();
    require_approval(&mut world);
    for command in [Command::PutGateway(gateway_spec("g")), create("github")] {
        let Answer::Pending(number) = world.must("root", command) else {
            panic!("carried out without approval");
        };
        let approve = Command::Approve(number);
        assert_eq!(world.refused("rita", approve.clone()), Reason::RoleMissing);
        world.must("anna", approve);
    }
    let rotation = put(connection("github"), Some(world.state.revision()));
    let (root, _) = World::actor("root");
    let shown = format!("{:?}", world.state.gains(&root, &rotation));
    assert!(shown.contains("api.example:443") && shown.contains("0123456789abcdef"));
    for command in [rotation, Command::PutGateway(gateway_spec("g"))] {
        assert!(world.must("root", command).pending().is_some());
    }
    for command in [remove("github"), Command::RemoveGateway(principal("g"))] {
        assert_eq!(world.must("ben", command), Answer::Nothing);
    }
    assert_eq!(
        world.state.gateway_removed_at(),
        Some(world.state.revision())
    );
    let pending = world.state.all_pending().count();
    assert_eq!(pending, 0, "a pending change would undo the removal");
}

#[test]
fn the_approver_of_a_connection_is_shown_that_grants_for_it_exist_already() {
    let mut world = world();
    let holders = |world: &World| {
        let effects = world
            .state
            .gains(&World::actor("root").0, &create("github"));
        effects[0].gains.iter().find_map(|gain| match gain {
            Gain::Setting { name, value } if name.ends_with("with-access") => Some(value.clone()),
            _ => None,
        })
    };
    let wildcard = [grant_with_rules("*", &[])];
    let opening = ["/a", "/b"].map(|path| grant_with_rules(GITHUB, &[path]));
    world.must("rita", Command::RegisterAgent(agent_spec("a")));
    world.must("rita", update(&[&wildcard[..], &opening].concat()));
    world.must("rita", put_set("base", &opening));
    assert_eq!(holders(&world).as_deref(), Some("2"));
    world.must("rita", update(&wildcard));
    world.must("rita", Command::RemoveGrantSet(set("base")));
    assert_eq!(holders(&world), None);
}

#[test]
fn the_ciphertext_is_neither_printed_nor_kept_for_the_audit_log() {
    let command = create("github");
    assert!(!format!("{command:?}").contains("199"));
    assert_eq!(
        command.details(),
        "upstream=api.example:443[header \"authorization\" after \"Bearer \"] error-format=github \
         placeholder-prefix=sk- base-url-variable=API_URL base-url-path=/v1 key-variable=API_KEY \
         sealing-key=0123456789abcdef"
    );
    let mut stripped = connection("github");
    stripped.secret.as_mut().unwrap().ciphertext = [].into();
    assert_eq!(command.without_ciphertext(), put(stripped, None));
}

#[test]
fn gateways_connections_and_removed_names_are_bounded() {
    let mut world = world();
    world.must("root", create("github"));
    let fill = |state: &mut State, count: usize, is_removed: bool| {
        for number in 1..count {
            let filler = connection(&format!("c{number}"));
            state.load_row(Row::Connection(
                ConnectionRecord {
                    requires_provider_grants: false,
                    routes: "".into(),
                    recording: chancery_authority::Recording::default(),
                    account: None,
                    name: filler.spec.name.clone(),
                    current: (!is_removed).then_some(filler),
                    created_at: Revision(1),
                    changed_at: Revision(1),
                }
                .into(),
            ));
        }
    };
    for number in 0..MAX_GATEWAYS {
        world.must(
            "root",
            Command::PutGateway(gateway_spec(&format!("g{number}"))),
        );
    }
    let another = Command::PutGateway(gateway_spec("another"));
    assert_eq!(world.refused("root", another), Reason::GatewaysFull);
    let unreachable = Command::PutGateway(GatewaySpec {
        addresses: Vec::new(),
        ..gateway_spec("g0")
    });
    assert_eq!(world.refused("root", unreachable), Reason::AddressesCount);

    fill(&mut world.state, MAX_CONNECTIONS, false);
    assert_eq!(
        world.refused("root", create("slack")),
        Reason::ConnectionsFull
    );
    fill(&mut world.state, MAX_CONNECTION_NAMES, true);
    assert_eq!(
        world.refused("root", create("slack")),
        Reason::ConnectionNamesFull
    );
    world.must("root", remove("github"));
}

#[test]
fn a_restore_keeps_gateways_connections_and_removed_names() {
    let mut world = world();
    let gateway = Command::PutGateway(gateway_spec("g"));
    for command in [gateway, create("old"), remove("old"), create("github")] {
        world.must("root", command);
    }
    let mut state = world.state.clone();
    let cluster_id = ClusterId {
        generation: 2,
        random: 9,
    };
    state.succeed(cluster_id, None).unwrap();
    state.validate().unwrap();
    for name in ["old", "github"] {
        assert_eq!(state.connection(name), world.state.connection(name));
    }
    assert!(state.connection("github").unwrap().created_at <= state.view_revision());
    let directory = Directory::new();
    directory.replace(&state);
    assert!(directory.principal(&key("g")).unwrap().is_gateway());
    assert_eq!(directory.connections().len(), 2);
}
