//! Which requests can be counted, and what they reserve.

use chancery_connection::operations::Api;
use http::Method;

use super::{GEMINI, estimate};
use crate::metering::{Endpoint, LazyObject, stream_usage};

const CHAT: &str = "/v1/chat/completions";

#[test]
fn an_endpoint_that_is_neither_countable_nor_known_to_be_free_is_uncountable() {
    let post = |path| Endpoint::of(&Api::default(), &Method::POST, "api.test", path, false);
    for path in [
        "/v1/messages/count_tokens",
        "/v1/responses/input_tokens",
        "/v1/files",
        "/v1/traces/ingest",
        "/v1beta/models/pro:countTokens",
        "/model/a/count-tokens",
    ] {
        assert_eq!(post(path), Endpoint::Free, "{path}");
    }
    for path in [
        "/v1/batches",
        "/v1/messages/%42atches/",
        "/v1/fine_tuning/jobs",
        "/v1/evals/e/runs",
        "/v1/threads/t/runs",
        "/v1/batches;/files",
        "/v1/batches%3F/files",
        "/v1beta/models/pro:batchGenerateContent",
        "/async-invoke",
        "/",
    ] {
        assert_eq!(post(path), Endpoint::Uncountable, "{path}");
    }
    for (method, host, path, is_websocket, expected) in [
        (
            Method::GET,
            "api.test",
            "/v1/responses/r",
            false,
            Endpoint::Free,
        ),
        (
            Method::GET,
            "api.test",
            "/v1/responses",
            true,
            Endpoint::ResponsesSocket,
        ),
        (
            Method::GET,
            "api.test",
            "/v1/realtime",
            true,
            Endpoint::Uncountable,
        ),
        (Method::PUT, "api.test", CHAT, false, Endpoint::Uncountable),
        (
            Method::PUT,
            "s3.amazonaws.com",
            "/a/b",
            false,
            Endpoint::Free,
        ),
    ] {
        assert_eq!(
            Endpoint::of(&Api::default(), &method, host, path, is_websocket),
            expected,
            "{path}"
        );
    }
}

#[test]
fn a_request_reserves_its_input_and_its_largest_output_for_its_model_and_tier() {
    for (path, body, expected) in [
        (
            CHAT,
            r#"{"model":"m","max_tokens":1,"max_completion_tokens":50,"n":3}"#,
            ("m", "", 150),
        ),
        (
            CHAT,
            r#"{"max_output_tokens":1,"metadata":{"max_tokens":1}}"#,
            ("", "", 4_096),
        ),
        (
            CHAT,
            r#"{"a":"\\","max_t\u006fkens":18446744073709551615,"n":2}"#,
            ("", "", u64::MAX),
        ),
        (
            "/v1/responses",
            r#"{"max_output_tokens":7,"service_tier":"flex"}"#,
            ("", "flex", 7),
        ),
        (
            "/openai/deployments/d/embeddings",
            r#"{"model":"m"}"#,
            ("d", "", 0),
        ),
        (
            "/v1/images/generations",
            r#"{"background":"opaque"}"#,
            ("", "", 4_096),
        ),
        (
            "/v1/messages",
            r#"{"max_tokens":9,"speed":"fast"}"#,
            ("", "fast", 9),
        ),
        (
            GEMINI,
            r#"{"generation_config":{"maxOutputTokens":8,"candidate_count":2}}"#,
            ("pro", "", 16),
        ),
        (
            "/model/v1%3A0/converse",
            r#"{"inferenceConfig":{"maxTokens":5},"serviceTier":{"type":"flex"}}"#,
            ("v1:0", "flex", 5),
        ),
    ] {
        let usage = estimate(path, "", body).unwrap().usage;
        assert_eq!(
            (&*usage.model, &*usage.service_tier, usage.output),
            expected,
            "{body}"
        );
        assert_eq!(usage.input, body.len().div_ceil(3) as u64);
    }
}

#[test]
fn an_inline_file_reserves_far_less_than_text_of_its_size() {
    for (key, filler, thousands, is_bounded) in [
        ("data", "QUJ", 3, false),
        ("data", "an ", 102, false),
        ("text", "QUJ", 102, true),
    ] {
        let value = filler.repeat(102_000);
        let body = format!(r#"{{"max_tokens":1,"messages":[{{"{key}":"{value}"}}]}}"#);
        let found = estimate(CHAT, "", &body).unwrap();
        assert_eq!(
            (found.usage.input / 1_000, found.is_bounded),
            (thousands, is_bounded),
            "{key} {filler}"
        );
    }
}

#[test]
fn a_form_must_name_one_model() {
    let part = "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n";
    let model = |times| {
        let body = part.repeat(times) + "--b--\r\n";
        estimate(
            "/v1/images/edits",
            "content-type: multipart/form-data; boundary=b",
            &body,
        )
        .map(|it| it.usage.model)
    };
    assert_eq!([model(1), model(2)], [Some("m".to_owned()), None]);
}

#[test]
fn a_form_may_have_a_semicolon_in_a_file_name_but_no_hidden_field() {
    let model = "--b\r\nContent-Type: text/plain;charset=ISO-8859-1\r\n\
                 Content-Disposition: form-data; name=model\r\n\r\nm\r\n";
    for (file_name, expected) in [("a;t=1.wav", Some("m")), ("a; name=model", None)] {
        let file = format!("Content-Disposition: form-data; name=file; filename=\"{file_name}\"");
        let body = format!("{model}--b\r\n{file}\r\n\r\nRIFF\r\n--b--\r\n");
        let header = "content-type: multipart/form-data; boundary=\"b\"";
        let found = estimate("/v1/audio/transcriptions", header, &body);
        assert_eq!(found.map(|found| found.usage.model).as_deref(), expected);
    }
}

#[test]
fn a_request_that_a_server_could_read_differently_is_refused() {
    for body in [
        r#"{"background":true}"#,
        r#"{"background":"true"}"#,
        r#"{"n":1,"n":128}"#,
        r#"{"model":"a","MODEL":"b"}"#,
        r#"{"ſtream":true}"#,
        r#"{"stream":1}"#,
        r#"{"max_tokens":64000.0}"#,
        r#"{"a":['"'],"n":9,"b":['"']}"#,
        "\u{feff}{}",
        "{}{}",
    ] {
        let is_refused = stream_usage::request(&LazyObject::new(body.as_bytes())).is_err();
        assert!(is_refused || estimate(CHAT, "", body).is_none(), "{body}");
    }
    for header in [
        "content-encoding: gzip",
        "content-type: Multipart/form-data",
        "content-type: application/json; charset=utf-7",
        "x-goog-fieldmask: candidates",
    ] {
        assert!(estimate(GEMINI, header, "{}").is_none(), "{header}");
    }
    for (query, is_accepted) in [
        ("%24fields=candidates", false),
        ("alt=proto", false),
        ("alt=sse", true),
    ] {
        assert_eq!(
            estimate(&format!("{GEMINI}?{query}"), "", "{}").is_some(),
            is_accepted
        );
    }
}

#[test]
fn only_text_with_a_maximum_output_is_bounded() {
    for (member, is_bounded) in [
        (r#""input":[{"role":"user","content":"\"url\":"}]"#, true),
        (r#""input":[{"content":[{"file_id":"f"}]}]"#, false),
        (r#""previous_response_id":"r""#, false),
        (r#""tools":[{"type":"web_search"}]"#, false),
    ] {
        let body = format!(r#"{{"max_output_tokens":16,{member}}}"#);
        assert_eq!(
            estimate("/v1/responses", "", &body).unwrap().is_bounded,
            is_bounded,
            "{body}"
        );
    }
    assert!(!estimate(CHAT, "", "{}").unwrap().is_bounded);
}

#[test]
fn usage_is_requested_only_for_a_stream_that_would_omit_it() {
    let sent = |body: &str| {
        stream_usage::request(&LazyObject::new(body.as_bytes()))
            .unwrap()
            .map(|it| String::from_utf8(it).unwrap())
    };
    let asking = r#"{"stream":true,"stream_options":{"include_usage":true} }"#;
    for options in [
        "",
        r#","stream_options":null"#,
        r#","stream_options":{"include_usage":false}"#,
    ] {
        assert_eq!(
            sent(&format!(r#"{{"stream":true{options} }}"#)).unwrap(),
            asking
        );
    }
    assert_eq!([sent(asking), sent("{}")], [None, None]);
}

#[test]
fn a_call_is_not_cut_at_a_hang_up_if_its_input_or_its_tools_could_hide_a_cost() {
    for (member, is_hidden) in [
        (
            r#""tools":[{"type":"function","name":"shell","parameters":{"file_id":{}}}]"#,
            false,
        ),
        (r#""previous_response_id":"r""#, true),
        (r#""input":[{"id":"stored"}]"#, true),
        (r#""input":[{"content":[{"file\u005fid":"f"}]}]"#, true),
        (r#""tools":[{"type":"image\u005fgeneration"}]"#, true),
    ] {
        let found = estimate(
            "/v1/responses",
            "",
            &format!(r#"{{"stream":true,{member}}}"#),
        )
        .unwrap();
        assert_eq!(
            (found.can_be_cut, found.has_hidden_input || found.has_tools),
            (true, is_hidden),
            "{member}"
        );
    }
    let stream = estimate(CHAT, "", r#"{"stream":true}"#).unwrap();
    assert!(!stream.can_stream_at("api.groq.com") && stream.can_stream_at("notgroq.com"));
}
