use std::io::Write;

use chancery_connection::Route;
use flate2::{Compression, write::GzEncoder};
use http::{Method, Response, response::Parts};

use super::*;
use crate::{hygiene::tests::headers, scrub::Scrubber};

fn head(status: u16, lines: &str) -> Parts {
    let (mut head, ()) = Response::builder()
        .status(status)
        .body(())
        .unwrap()
        .into_parts();
    head.headers = headers(lines);
    head
}

#[test]
fn every_range_is_a_slice_of_the_scrubbed_file() {
    let scrubber = Scrubber::of("SECRET");
    let file = Bytes::from("SECRET and some text, SECRETSECRET, more text and SECRET");
    let (scrubbed, total) = (scrubber.whole(file.clone()), file.len());
    for first in 0..total {
        for last in first..total {
            let mut sent = headers(&format!("range: bytes={first}-{last}"));
            let range = RangeRequest::widen(&Method::GET, &mut sent, scrubber.margin()).unwrap();
            let (from, to) = sent["range"].to_str().unwrap()[6..]
                .split_once('-')
                .unwrap();
            let (from, to) = (
                from.parse::<usize>().unwrap(),
                to.parse::<usize>().unwrap().min(total - 1),
            );
            let mut head = head(206, &format!("content-range: bytes {from}-{to}/{total}"));
            let mut trim = range.narrow(&mut head).unwrap().unwrap();
            assert_eq!(
                trim.apply(scrubber.whole(file.slice(from..=to))),
                scrubbed.slice(first..=last)
            );
        }
    }
}

#[test]
fn a_partial_response_passes_only_with_its_margins() {
    for (range, status, response, expected) in [
        (
            "bytes=-5",
            206,
            "content-range: bytes 85-99/100",
            "206 bytes 95-99/100",
        ),
        (
            "bytes=50-",
            206,
            "content-range: bytes 40-79/100",
            "206 bytes 50-69/100",
        ),
        (
            "bytes=50-59",
            206,
            "content-range: bytes 40-69/*",
            "206 bytes 50-59/*",
        ),
        (
            "bytes=100-",
            206,
            "content-range: bytes 90-99/100",
            "416 bytes */100",
        ),
        (
            "bytes=2-3",
            200,
            "accept-ranges: bytes\ncontent-length: 9",
            "206 bytes 2-3/9",
        ),
        ("bytes=2-3", 200, "content-length: 9", "200 "),
        (
            "items=0-9",
            206,
            "content-range: items 0-9/50",
            "206 items 0-9/50",
        ),
        (
            "bytes=50-59",
            206,
            "content-range: bytes 41-69/100",
            "refused",
        ),
        (
            "bytes=50-59",
            206,
            "content-range: bytes 40-59/100",
            "refused",
        ),
        (
            "bytes=0-1,5-6",
            206,
            "content-type: multipart/byteranges",
            "refused",
        ),
        ("bytes=5-6,", 206, "content-range: bytes 5-6/100", "refused"),
        ("items=5-6", 200, "content-range: Bytes 5-6/100", "refused"),
        (
            "bytes=5-6\nx-ms-range: bytes=5-6",
            206,
            "content-range: bytes 5-6/100",
            "refused",
        ),
    ] {
        let request =
            RangeRequest::widen(&Method::GET, &mut headers(&format!("range: {range}")), 10);
        let mut head = head(status, response);
        let outcome = request.unwrap().narrow(&mut head).map(|_| {
            let stated = head
                .headers
                .get("content-range")
                .map_or("", |it| it.to_str().unwrap());
            format!("{} {stated}", head.status.as_u16())
        });
        assert_eq!(outcome.as_deref().unwrap_or("refused"), expected, "{range}");
    }
}

#[test]
fn the_range_of_a_write_is_not_widened() {
    let mut sent = headers("range: bytes=512-1023");
    assert!(RangeRequest::widen(&Method::PUT, &mut sent, 10).is_some());
    assert_eq!(sent["range"], "bytes=512-1023");
}

#[test]
fn only_links_to_other_pages_get_the_path_of_the_request() {
    let route = Route::parse("/github/api.github.com/repos/acme/app/issues?page=1").unwrap();
    let link = |path: &str| {
        headers(&format!(
            "link: <https://api.github.com{path}?labels=a,b&page=2>; rel=\"next\", \
             <https://api.github.com/repositories/7?a>; rel=\"alternate\", \
             <https://api.github.com.test/repositories/7/issues?page=1>; rel=\"first\", \
             <https://api.github.com{path}?page=9>; rel=\"last\""
        ))
    };
    let mut response = link("/repositories/42/issues");
    links::rewrite(&mut response, &route);
    assert_eq!(response, link("/repos/acme/app/issues"));
}

fn gzip(data: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(data).unwrap();
    encoder.finish().unwrap()
}

fn output(mut decoder: Decoder, input: &[u8], chunk_bytes: usize) -> Option<Vec<u8>> {
    let mut output = Vec::new();
    for mut chunk in input.chunks(chunk_bytes).map(Bytes::copy_from_slice) {
        while !chunk.is_empty() {
            let step = decoder.step(&mut chunk).ok()?;
            assert!(step.len() <= 128 << 10);
            output.extend(step);
        }
    }
    decoder.finish().ok().map(|()| output)
}

#[test]
fn an_accepted_coding_is_decompressed_in_bounded_steps() {
    let decoder = |accepted: &str| {
        Decoder::for_content(
            &mut headers("content-encoding: gzip"),
            AcceptedCodings::of(&headers(accepted)),
        )
    };
    assert!(decoder("accept-encoding: identity").is_none());
    let decoder = || decoder("accept-encoding: br, gzip").unwrap();
    let data = vec![7; 1 << 20];
    let input = gzip(&data);
    for chunk_bytes in [1, 100, usize::MAX] {
        assert!(output(decoder(), &input, chunk_bytes).unwrap() == data);
        assert!(output(decoder(), &input[..input.len() - 1], chunk_bytes).is_none());
    }
}

#[test]
fn a_compressed_grpc_message_is_decompressed_or_ends_the_stream() {
    let message =
        |flags, payload: &[u8]| [&[flags, 0, 0, 0, payload.len() as u8], payload].concat();
    let input = [
        message(0, b"a"),
        message(1, &gzip(b"SECRET")),
        message(0, b""),
    ]
    .concat();
    let expected = [message(0, b"a"), message(0, b"SECRET"), message(0, b"")].concat();
    for (coding, limit, is_readable) in
        [("gzip", 6, true), ("gzip", 5, false), ("snappy", 6, false)]
    {
        for chunk_bytes in 1..=input.len() {
            let mut response = headers(&format!(
                "content-type: application/grpc+proto\ngrpc-encoding: {coding}"
            ));
            let decoder = Decoder::for_messages(&mut response, limit).unwrap();
            assert_eq!(
                output(decoder, &input, chunk_bytes).as_ref(),
                is_readable.then_some(&expected)
            );
        }
    }
}
