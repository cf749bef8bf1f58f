//! What responses cost.

use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_budget::Usage;
use chancery_connection::operations::Operation;
use http::StatusCode;

use super::{GEMINI, estimate, headers};
use crate::metering::{
    Estimate,
    reader::Reader,
    report::{Cost, Report},
    stream_usage::Filter,
};

const EVENTS: &str = "content-type: Text/Event-Stream; charset=utf-8";

/// The cost, which must not depend on how the body is split.
fn cost(status: u16, header_lines: &str, body: &[u8], is_complete: bool) -> Cost {
    let headers = headers(header_lines);
    let [whole, split @ ..] = [usize::MAX, 1, 7].map(|size| {
        let mut reader = Reader::new(
            headers
                .get("content-type")
                .map(|it| it.as_bytes())
                .unwrap_or_default(),
        );
        let mut report = Report::default();
        report.read_head(StatusCode::from_u16(status).unwrap(), &headers);
        body.chunks(size)
            .for_each(|it| reader.read(it, &mut report));
        if is_complete {
            report.complete();
        }
        report.cost(&Estimate::default())
    });
    assert!(split.iter().all(|it| *it == whole), "{split:?} {whole:?}");
    whole
}

fn exact(header_lines: &str, body: impl AsRef<[u8]>) -> Usage {
    match cost(200, header_lines, body.as_ref(), true) {
        Cost::Exactly(usage) => usage,
        other => panic!("{other:?}"),
    }
}

fn counts(usage: &Usage) -> [u64; 4] {
    [usage.input, usage.cached, usage.cache_write, usage.output]
}

fn events(documents: &[&str]) -> Vec<u8> {
    documents
        .iter()
        .flat_map(|it| format!("data: {it}\r\n\r\n").into_bytes())
        .collect()
}

fn aws_event(headers: &str, payload: &str) -> Vec<u8> {
    let prelude =
        [16 + headers.len() + payload.len(), headers.len(), 0].map(|it| (it as u32).to_be_bytes());
    [
        prelude.as_flattened(),
        headers.as_bytes(),
        payload.as_bytes(),
        b"{\"{\"",
    ]
    .concat()
}

#[test]
fn requested_usage_is_removed_from_the_stream_and_nothing_else_is() {
    let kept = [
        r#"{"choices":[],"prompt_filter_results":[]}"#,
        r#"{"choices":[{"text":",\"usage\":null"}],"usage":{}}"#,
    ];
    let sent = events(&[
        kept[0],
        r#"{"choices":[{}],"usage":null}"#,
        kept[1],
        r#"{"choices": [], "usage": {}}"#,
        "[DONE]",
    ]);
    for size in 1..=sent.len() {
        let mut filter = Filter::default();
        let passed: Vec<u8> = sent
            .chunks(size)
            .flat_map(|it| filter.apply(it, false))
            .collect();
        assert_eq!(
            passed,
            events(&[kept[0], r#"{"choices":[{}]}"#, kept[1], "[DONE]"])
        );
    }
}

#[test]
fn every_token_is_counted_once_whatever_names_a_server_uses() {
    for (usage, expected) in [
        (
            r#""prompt_tokens":9,"completion_tokens":2,"prompt_tokens_details":{"cached_tokens":4}"#,
            [5, 4, 0, 2],
        ),
        (
            r#""input_tokens":9,"output_tokens":2,"input_tokens_details":{"cache_write_tokens":4}"#,
            [5, 0, 4, 2],
        ),
        (
            r#""prompt_tokens":9,"completion_tokens":2,"input_tokens":9,"output_tokens":2"#,
            [9, 0, 0, 2],
        ),
        (
            r#""prompt_tokens":9,"completion_tokens":2,"cache_read_input_tokens":4"#,
            [5, 4, 0, 2],
        ),
        (
            r#""prompt_tokens":9,"completion_tokens":2,"total_tokens":20"#,
            [9, 0, 0, 11],
        ),
        (r#""total_tokens":9"#, [9, 0, 0, 0]),
        (
            r#""input_tokens":9,"output_tokens":2,"cache_read_input_tokens":4"#,
            [9, 4, 0, 2],
        ),
        (
            r#""input_tokens":9,"iterations":[{"input_tokens":90,"output_tokens":3},{"input_tokens":9}]"#,
            [99, 0, 0, 3],
        ),
        (
            r#""inputTokens":9,"outputTokens":2,"cacheReadInputTokens":4,"cacheReadInputTokenCount":4"#,
            [9, 4, 0, 2],
        ),
    ] {
        assert_eq!(
            counts(&exact("", format!("{{\n \"usage\" : {{{usage}}}\n}}"))),
            expected,
            "{usage}"
        );
    }
}

#[test]
fn only_openrouters_cost_is_read() {
    for (marker, billed) in [("is_byok", Some(250_000_000)), ("other", None)] {
        let body = format!(r#"{{"usage":{{"prompt_tokens":1,"cost":0.25,"{marker}":false}}}}"#);
        assert_eq!(exact("", body).billed, billed);
    }
}

#[test]
fn a_streamed_response_has_its_model_tier_and_searches() {
    let usage = exact(
        EVENTS,
        events(&[
            r#"{"type":"response.created","response":{"service_tier":"auto","usage":null}}"#,
            r#"{"type":"response.completed","response":{"output":[{"type":"web_search_call"}],"model":"m","error":null,"usage":{"input_tokens":5,"output_tokens":7},"service_tier":"flex"}}"#,
        ]),
    );
    assert_eq!(
        (
            &*usage.model,
            &*usage.service_tier,
            usage.web_searches,
            usage.tokens()
        ),
        ("m", "flex", 1, 12)
    );
}

#[test]
fn anthropic_usage_is_final_only_with_the_output() {
    let start = r#"{"type":"message_start","message":{"type":"message","model":"m","usage":{"input_tokens":25,"cache_creation_input_tokens":100,"cache_creation":{"ephemeral_1h_input_tokens":60},"output_tokens":1}}}"#;
    let delta = r#"{"type":"message_delta","usage":{"input_tokens":null,"output_tokens":15}}"#;
    let usage = exact(EVENTS, events(&[start, delta]));
    assert_eq!(
        (counts(&usage), usage.cache_write_1h, &*usage.model),
        ([25, 0, 100, 15], 60, "m")
    );
    assert!(
        matches!(cost(200, EVENTS, &events(&[start]), true), Cost::AtLeast(it) if it.tokens() == 126)
    );
}

#[test]
fn iterations_are_kept_apart_only_if_they_account_for_every_token() {
    let body = r#"{"usage":{"input_tokens":TOP,"iterations":[{"input_tokens":9},{"model":"advisor","output_tokens":3}]}}"#;
    let [whole, partial] = ["9", "10"].map(|top| exact("", body.replace("TOP", top)));
    let each: Vec<_> = whole
        .iterations
        .iter()
        .map(|it| (&*it.model, it.tokens()))
        .collect();
    assert_eq!(each, [("", 9), ("advisor", 3)]);
    assert_eq!((partial.tokens(), partial.iterations.len()), (13, 0));
}

#[test]
fn gemini_usage_is_final_only_at_the_end_of_the_stream() {
    let first = r#"{"usageMetadata":{"promptTokenCount":10,"totalTokenCount":10}}"#;
    let last = r#"{"usageMetadata":{"promptTokenCount":10,"cachedContentTokenCount":6,"toolUsePromptTokenCount":1,"candidatesTokenCount":2,"thoughtsTokenCount":30,"totalTokenCount":43},"modelVersion":"m"}"#;
    for usage in [
        exact(EVENTS, events(&[first, last])),
        exact("", format!("[{first},\n{last}]")),
    ] {
        assert_eq!((counts(&usage), &*usage.model), ([5, 6, 0, 32], "m"));
    }
    assert!(matches!(
        cost(200, EVENTS, &events(&[first]), false),
        Cost::AtLeast(_)
    ));
}

#[test]
fn an_interaction_has_its_images_and_searches_and_is_not_final_after_a_step() {
    assert!(estimate("/v1beta1/projects/p/locations/l/interactions", "", "{}").is_some());
    let step = r#"{"event_type":"step.stop","usage":{"total_input_tokens":5}}"#;
    let last = r#"{"event_type":"interaction.completed","interaction":{"usage":{"total_input_tokens":5,"total_output_tokens":9,"output_tokens_by_modality":[{"modality":"image","tokens":7}],"grounding_tool_count":[{"type":"google_search","count":2}]}}}"#;
    let usage = exact(EVENTS, events(&[step, last]));
    assert_eq!(
        (counts(&usage), usage.output_image, usage.web_searches),
        ([5, 0, 0, 9], 7, 2)
    );
    assert!(matches!(
        cost(200, EVENTS, &events(&[step]), false),
        Cost::AtLeast(_)
    ));
    let failed = events(&[
        r#"{"event_type":"interaction.created"}"#,
        r#"{"event_type":"error"}"#,
    ]);
    assert_eq!(cost(200, EVENTS, &failed, true), Cost::Nothing);
}

#[test]
fn gemini_reports_searches_in_its_candidates_and_its_tier_in_a_header() {
    let body = r#"{"candidates":[{"groundingMetadata":{"webSearchQueries":["a","b","a",""]},"content":{"parts":[{"functionCall":{"args":{"webSearchQueries":[]}}}]}}],"usageMetadata":{"promptTokenCount":1},"modelVersion":"MODEL"}"#;
    for (model, searches) in [("gemini-2.5-pro", 1), ("gemini-3-pro", 2)] {
        let usage = exact(
            "x-gemini-service-tier: Standard",
            body.replace("MODEL", model),
        );
        assert_eq!(
            (usage.web_searches, &*usage.service_tier),
            (searches, "standard")
        );
    }
    for (tier, expected) in [("priority", "priority"), ("flex", "")] {
        let header = format!("x-vertex-ai-llm-shared-request-type: {tier}");
        assert_eq!(
            estimate(GEMINI, &header, "{}").unwrap().usage.service_tier,
            expected
        );
    }
}

#[test]
fn bedrock_usage_is_read_from_event_streams_and_headers() {
    let stream = "content-type: application/vnd.amazon.eventstream";
    let metadata = r#"{"usage":{"inputTokens":3,"outputTokens":4},"serviceTier":{"type":"flex"}}"#;
    let usage = exact(
        stream,
        [
            aws_event("{", &"x".repeat(300_000)),
            aws_event("{", metadata),
        ]
        .concat(),
    );
    assert_eq!(
        (counts(&usage), &*usage.service_tier),
        ([3, 0, 0, 4], "flex")
    );
    let chunk = STANDARD.encode(
        r#"{"amazon-bedrock-invocationMetrics":{"inputTokenCount":5,"outputTokenCount":6}}"#,
    );
    assert_eq!(
        counts(&exact(
            stream,
            aws_event("", &format!(r#"{{"bytes":"{chunk}"}}"#))
        )),
        [5, 0, 0, 6]
    );
    let counted = "x-amzn-bedrock-input-token-count: 7\nx-amzn-bedrock-output-token-count: 8";
    assert_eq!(counts(&exact(counted, "{}")), [7, 0, 0, 8]);
    assert_eq!(
        cost(
            200,
            stream,
            &[
                aws_event(":event-type messageStart", "{}"),
                aws_event(":exception-type throttlingException", "{}")
            ]
            .concat(),
            true
        ),
        Cost::Nothing
    );
}

#[test]
fn an_error_is_free_unless_the_model_may_have_run() {
    let error = r#"{"error":{"message":"overloaded"}}"#;
    for status in [200, 307, 400, 429, 500, 501, 503, 529] {
        assert_eq!(cost(status, "", error.as_bytes(), true), Cost::Nothing);
    }
    for status in [408, 502, 504] {
        assert_eq!(
            cost(status, "", error.as_bytes(), true),
            Cost::AtLeast(Usage::default())
        );
    }
    assert!(
        matches!(cost(400, "", br#"{"usage":{"total_tokens":9}}"#, true), Cost::Exactly(it) if it.input == 9)
    );
    let late = events(&["{}", "{}", "{}", error]);
    assert!(matches!(cost(200, EVENTS, &late, true), Cost::AtLeast(it) if it.output == 3));
}

#[test]
fn usage_that_is_invalid_or_written_by_the_model_does_not_count() {
    for body in [
        "",
        "<html>}}]{",
        r#"{"usage":{"type":"duration","seconds":3}}"#,
        r#"{"usage":{"total_tokens":-1}}"#,
        r#"{"usage":{"total_tokens":1"#,
        r#"{"text":"\\\",\"usage\":{\"total_tokens\":1}"}"#,
        r#"{"content":[{"input":{"usage":{"total_tokens":1}}}]}"#,
        r#"{"metadata":{"usage":{"total_tokens":1},"error":{}}}"#,
        r#"["usage",{"total_tokens":1}]"#,
    ] {
        assert_eq!(
            cost(200, "", body.as_bytes(), true),
            Cost::AtLeast(Usage::default()),
            "{body}"
        );
    }
}

fn priced_parts(path: &str, request: &str, operations: &[Operation], response: &str) -> Usage {
    let mut request = estimate(path, "", request).unwrap();
    let (own, of_provider) = operations
        .iter()
        .cloned()
        .partition::<Vec<_>, _>(|it| it.name == "generate");
    request.add_context("api.test", &own, &of_provider);
    let mut report = Report::default();
    Reader::new(b"").read(response.as_bytes(), &mut report);
    match report.cost(&request) {
        Cost::Exactly(usage) => usage,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_providers_tools_are_counted_from_its_report_or_else_from_the_output() {
    let output = r#""usage":{"input_tokens":1},"output":[{"type":"web_search_call","action":{"type":"search","query":"open_page"}},
        {"type":"web_search_call","action":{"type":"open_page"}},{"type":"file_search_call"},{"type":"image_generation_call"},
        {"type":"code_interpreter_call"},{"type":"function_call","name":"file_search_call"}]"#;
    let reported = r#","tool_usage":{"web_search":{"num_requests":3},"image_gen":{"input_tokens":7,"input_tokens_details":{"image_tokens":5},"output_tokens":9}}"#;
    let operations = [
        Operation::new("generate").with("model", "gpt-image-2"),
        Operation::new("provider.code"),
    ];
    for (rest, searches, image, is_partial) in
        [("", 1, [0, 6_250], true), (reported, 3, [5, 9], false)]
    {
        let usage = priced_parts(
            "/v1/responses",
            r#"{"model":"m"}"#,
            &operations,
            &format!("{{{output}{rest}}}"),
        );
        assert_eq!(
            [
                usage.web_searches,
                usage.file_searches,
                usage.code_executions
            ],
            [searches, 1, 1]
        );
        let drawn = &usage.tools[0];
        assert_eq!(
            (
                &*drawn.model,
                [drawn.input_image, drawn.output_image],
                usage.is_partial
            ),
            ("gpt-image-2", image, is_partial)
        );
    }
}

#[test]
fn an_image_endpoints_output_is_an_image() {
    let response = r#"{"usage":{"input_tokens":4,"input_tokens_details":{},"output_tokens":9}}"#;
    let images = |path| priced_parts(path, "{}", &[], response).output_image;
    assert_eq!(
        [images("/v1/images/generations"), images("/v1/responses")],
        [9, 0]
    );
}

#[test]
fn a_count_that_no_format_reads_marks_the_usage_as_partial() {
    for (more, is_partial) in [
        (r#""cache_creation":{"ephemeral_24h_input_tokens":7}"#, true),
        (r#""server_tool_use":{"new_tool_requests":1}"#, true),
        (
            r#""server_tool_use":{"new_tool_requests":0},"queue_time":0.5"#,
            false,
        ),
    ] {
        assert_eq!(
            exact("", format!(r#"{{"usage":{{"input_tokens":1,{more}}}}}"#)).is_partial,
            is_partial,
            "{more}"
        );
    }
}
