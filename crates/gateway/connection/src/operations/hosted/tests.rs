//! The forms of the SDKs are tested in `tests/clients/operations`. These are the spellings that no SDK
//! sends.

use http::HeaderMap;

use super::*;
use crate::{HttpCall, Target};

fn rules_with(content_type: &str, body: &str) -> Result<String, Unclassified> {
    let http = HttpCall {
        method: "POST",
        upstream: &"api.test".parse().unwrap(),
        target: Target::parse("/v1/responses").unwrap(),
    };
    let headers =
        HeaderMap::from_iter([(http::header::CONTENT_TYPE, content_type.parse().unwrap())]);
    let found = operations(
        &Api::default(),
        &Request::new(http, &headers, body.as_bytes(), true),
    )?;
    let rules = found
        .iter()
        .map(|it| rule_for(it).replace("tool=provider.", ""));
    Ok(Vec::from_iter(rules).join(" "))
}

fn rules(body: &str) -> String {
    rules_with("application/json", &body.replace('\'', "\"")).unwrap()
}

#[test]
fn only_a_plain_url_has_a_known_host() {
    for (url, expected) in [
        ("HTTPS://A.test:443/x?y", "fetch(host=a.test)"),
        ("http://a.test:443", "fetch(host=a.test:443)"),
        ("s3://bucket/key", "fetch(host=s3://bucket)"),
        ("https://a.test@b.test/", "fetch"),
        (r"https://a.test\\@b.test/", "fetch"),
        ("https://a.test%2eb.test/", "fetch"),
        (r"https://a.test\n.b.test/", "fetch"),
        (" https://b.test", "fetch"),
        ("//b/x", "fetch"),
        ("b.test/x", "fetch"),
        ("file:///etc/passwd", "fetch"),
        ("https://api.test/admin?/v1/files/a", "fetch(host=api.test)"),
        ("https://api.test/v1beta/files/abc", ""),
        ("data:image/png;base64,AAAA", ""),
        ("files/abc", ""),
    ] {
        assert_eq!(
            rules(&format!("{{'input':[{{'image_url':'{url}'}}]}}")),
            expected,
            "{url}"
        );
    }
}

#[test]
fn another_spelling_never_hides_or_narrows_an_action() {
    for (tool, expected) in [
        (
            "'type':'function','type':'web_search'",
            "other(form=ambiguous_type)",
        ),
        ("'Type':'function'", "other(form=ambiguous_type)"),
        ("'type':'function','urlContext':{}", "fetch"),
        ("'name':'a','google_search':{}", "search"),
        (
            "'type':'mcp','SERVER_URL':'https://a.test','server_url':'https://b.test'",
            "mcp(host=a.test) mcp(host=b.test)",
        ),
        (
            "'type':'web_fetch_20300101','allowed_domains':['a.test/blog']",
            "fetch(host=a.test)",
        ),
        (
            "'type':'web_fetch_20250910','allowedDomains':['a.test']",
            "fetch",
        ),
        (
            "'type':'web_fetch_20250910','allowed_domains':['a.test'],'allowed_domains':null",
            "fetch",
        ),
        ("'type':'web_fetch_20250910','allowed_domains':[]", "fetch"),
        ("'type':'url_context','allowed_domains':['a.test']", "fetch"),
        ("'type':'web_search','external_web_access':false", ""),
        (
            "'type':'web_search','external_web_access':false,'external_web_access':true",
            "search",
        ),
        (
            "'type':'web_search_preview','external_web_access':false",
            "search",
        ),
        ("'type':'shell','environment':{'type':'local'}", ""),
        (
            "'type':'shell','environment':{'type':'local','type':'container_auto'}",
            "code",
        ),
        ("'type':'new $(tool)'", "other(form=new___tool_)"),
        ("'newTool':{}", "other(form=newTool)"),
    ] {
        assert_eq!(
            rules(&format!("{{'toolſ':[{{{tool}}}]}}")),
            expected,
            "{tool}"
        );
    }
}

#[test]
fn the_forms_of_compatible_servers_are_classified() {
    for (body, expected) in [
        ("{'model':'openai/gpt-5:online'}", "search"),
        ("{'model':'@preset/mine'}", "other(form=preset)"),
        (
            "{'plugins':[{'id':'web'},{'id':'file-parser'}]}",
            "other(form=file-parser) search",
        ),
        ("{'api_base':'https://a.test'}", "fetch(host=a.test)"),
        (
            "{'messages':[{'content':[{'file':{'file_data':'https://a.test/x'}}]}]}",
            "fetch(host=a.test)",
        ),
        (
            "{'requests':[{'params':{'mcp_servers':[{'url':'https://a.test'}]}}]}",
            "mcp(host=a.test)",
        ),
        (
            "{'type':'session.update','session':{'prompt':{'id':'p'}}}",
            "other(form=prompt)",
        ),
    ] {
        assert_eq!(rules(body), expected, "{body}");
    }
    let form = "--b\r\nContent-Disposition: form-data; name=\"images[][image_url]\"\r\n\r\nhttps://a.test\r\n--b--";
    assert_eq!(
        rules_with("multipart/form-data; boundary=b", form).unwrap(),
        "fetch(host=a.test)"
    );
}

#[test]
fn urls_in_prompts_schemas_and_tool_calls_lead_nowhere() {
    let body = "{'prompt':'https://a.test','metadata':{'page_url':'https://a.test'},
        'tools':[{'name':'get','input_schema':{'properties':{'tools':{'type':'array'},'url':{'default':'https://a.test'}}}}],
        'messages':[{'content':[{'type':'tool_use','input':{'url':'https://a.test','tools':[{}]}}]}],
        'input':[{'type':'function_result','result':{'items':[{'url':'https://a.test'}]}}]}";
    assert_eq!(rules(body), "");
}

#[test]
fn very_many_hosts_count_as_any_host() {
    let urls = Vec::from_iter((0..10_000).map(|it| format!("'https://{it}.test'")));
    let found = rules(&format!("{{'urls':[{}]}}", urls.join(",")));
    assert!(
        found.starts_with("fetch fetch(") && found.len() < 2_000,
        "{found}"
    );
}

#[test]
fn a_body_that_servers_could_read_differently_is_not_classified() {
    for (content_type, body) in [
        ("application/json", "{} {}"),
        ("application/json", r#"{"tools\u0000":[]}"#),
        ("application/json; charset=utf-16", "{}"),
        (
            "application/x-www-form-urlencoded",
            r#"{"a":"&url=https://a.test&"}"#,
        ),
        ("application/cbor", "\u{1}"),
    ] {
        assert!(rules_with(content_type, body).is_err(), "{body}");
    }
}

#[test]
fn a_rule_for_a_host_that_no_request_has_is_refused() {
    for (host, is_valid) in [
        ("a.test:8443", true),
        ("s3://bucket", true),
        ("a.test:443", false),
        ("https://a.test", false),
    ] {
        let rule = format!("provider.fetch(host={host})")
            .parse::<ToolLimit>()
            .unwrap();
        assert_eq!(
            check_hosts(&crate::rule_from_message(&rule.0).unwrap()).is_ok(),
            is_valid,
            "{host}"
        );
    }
}

#[test]
fn a_search_request_is_live_unless_it_says_otherwise_once() {
    let commands = "'commands':{'open':[{'ref_id':'turn0search1'},{'ref_id':'https://a.test/x'}]}";
    let (cached, live) = (
        "'settings':{'external_web_access':false}",
        "fetch(host=a.test) search",
    );
    for (rest, expected) in [
        (cached.to_owned(), ""),
        ("'settings':{'external_web_access':true}".to_owned(), live),
        ("'id':'a'".to_owned(), live),
        (format!("{cached},'Settings':{{}}"), live),
        (format!("'input':[{{{cached}}}]"), live),
    ] {
        assert_eq!(rules(&format!("{{{commands},{rest}}}")), expected, "{rest}");
    }
    assert_eq!(
        rules("{'commands':{'find':[{'ref_id':'a.test/x'}]}}"),
        "fetch search"
    );
}
