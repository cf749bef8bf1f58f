//! Requests and responses in the shapes of the providers' SDKs.

mod requests;
mod responses;

use chancery_connection::{Target, operations::Api};
use http::{HeaderMap, HeaderName, Method};

use super::{Endpoint, Estimate, LazyObject};

const GEMINI: &str = "/v1beta/models/pro:generateContent";

fn headers(lines: &str) -> HeaderMap {
    let pairs = lines.lines().filter_map(|line| line.split_once(": "));
    pairs
        .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
        .collect()
}

fn estimate(target: &str, header_lines: &str, body: &str) -> Option<Estimate> {
    let target = Target::parse(target).unwrap();
    let Endpoint::Countable(operation) = Endpoint::of(
        &Api::default(),
        &Method::POST,
        "api.test",
        target.path(),
        false,
    ) else {
        panic!("{} is not countable", target.path());
    };
    Estimate::of_request(
        operation,
        "api.test",
        target,
        &headers(header_lines),
        &LazyObject::new(body.as_bytes()),
    )
    .ok()
}
