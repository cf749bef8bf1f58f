//! The static files that pages load.

use axum::{Router, response::IntoResponse, routing::get};
use http::header::CONTENT_TYPE;

const FILES: [(&str, &str, &str); 3] = [
    (
        "/console.css",
        "text/css; charset=utf-8",
        include_str!("../../assets/console.css"),
    ),
    (
        "/console.js",
        "text/javascript; charset=utf-8",
        include_str!("../../assets/console.js"),
    ),
    (
        "/icon.svg",
        "image/svg+xml",
        include_str!("../../assets/icon.svg"),
    ),
];

pub(crate) fn is_asset(path: &str) -> bool {
    FILES.iter().any(|(name, ..)| *name == path)
}

pub(super) fn routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let routes = Router::new();
    FILES
        .into_iter()
        .fold(routes, |routes, (path, kind, text)| {
            let answer = move || std::future::ready(([(CONTENT_TYPE, kind)], text).into_response());
            routes.route(path, get(answer))
        })
}
