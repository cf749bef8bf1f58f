//! Rewrites GitHub's pagination links. They name a repository, organization or user by its number,
//! which the rule that allowed the first page does not match.

use chancery_connection::Route;
use http::{HeaderMap, HeaderValue, header};

const NUMBERED: [&str; 3] = ["/repositories/", "/organizations/", "/user/"];
const PAGES: [&str; 4] = ["\"next\"", "\"prev\"", "\"first\"", "\"last\""];

/// Gives each link to another page the path of the request.
pub(crate) fn rewrite(headers: &mut HeaderMap, request: &Route<'_>) {
    for (_, value) in headers.iter_mut().filter(|(name, _)| *name == header::LINK) {
        let Ok(text) = value.to_str() else { continue };
        let links = text.split_inclusive('<');
        let text: String = links
            .map(|it| rewritten(it, request).unwrap_or_else(|| it.to_owned()))
            .collect();
        if let Ok(text) = HeaderValue::try_from(text) {
            *value = text;
        }
    }
}

/// `link` is the text after a `<`.
fn rewritten(link: &str, request: &Route<'_>) -> Option<String> {
    let origin = format!("https://{}", request.upstream);
    let (url, parameters) = link.split_once('>')?;
    let (path, query) = url.strip_prefix(&origin)?.split_once('?')?;
    // GitHub Enterprise Server has this prefix.
    let path = path.strip_prefix("/api/v3").unwrap_or(path);
    let id = NUMBERED
        .iter()
        .find_map(|it| path.strip_prefix(it))?
        .split('/')
        .next()?;
    let is_page = id.parse::<u64>().is_ok() && PAGES.iter().any(|it| parameters.contains(it));
    is_page.then(|| format!("{origin}{}?{query}>{parameters}", request.target.path()))
}
