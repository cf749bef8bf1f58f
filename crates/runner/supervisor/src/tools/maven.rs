//! Filters Maven's `settings.xml`. The schema is fixed, so it is enough to remove the elements that
//! can hold secrets and to clean the URLs.

use std::fmt::Write as _;

use quick_xml::{
    Reader,
    escape::{partial_escape, unescape},
    events::{BytesStart, Event},
};

use super::filter::{Filter, SECRET_KEYS, has_key};

const REMOVED: [&str; 4] = ["servers", "proxies", "properties", "localRepository"];
/// Limits the recursion. Maven's schema is seven levels deep.
const MAX_DEPTH: usize = 32;

struct Element<'a> {
    start: BytesStart<'a>,
    children: Vec<Node<'a>>,
}

enum Node<'a> {
    Element(Element<'a>),
    /// Unescaped text.
    Text(String),
}

/// Returns the filtered document, or `None` if it cannot be filtered.
pub(super) fn filter(text: &str, filter: &mut Filter<'_>) -> Option<String> {
    let root = parse(text).filter(|root| root.is("settings"))?;
    let mut copy = String::new();
    root.copy(&[&root], filter, &mut copy)?;
    Some(copy + "\n")
}

/// Parses a document, without its comments. Refuses a DTD, whose entities could hide a secret.
fn parse(text: &str) -> Option<Element<'_>> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let mut open = Vec::<Element<'_>>::new();
    loop {
        let node = match reader.read_event().ok()? {
            Event::Start(start) if open.len() < MAX_DEPTH => {
                let children = Vec::new();
                open.push(Element { start, children });
                continue;
            }
            Event::End(_) if open.len() == 1 => return open.pop(),
            Event::End(_) => Node::Element(open.pop()?),
            Event::Text(text) => Node::Text(text.into_inner().into_owned()),
            Event::CData(text) => Node::Text(text.into_inner().into_owned()),
            Event::GeneralRef(name) => {
                Node::Text(unescape(&format!("&{};", &*name)).ok()?.into_owned())
            }
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) => continue,
            Event::Start(_) | Event::Empty(_) | Event::DocType(_) | Event::Eof => return None,
        };
        if let Some(parent) = open.last_mut() {
            parent.children.push(node);
        }
    }
}

impl Element<'_> {
    fn is(&self, name: &str) -> bool {
        self.start.local_name().as_ref() == name
    }

    fn elements(&self) -> impl Iterator<Item = &Self> {
        self.children.iter().filter_map(|node| match node {
            Node::Element(element) => Some(element),
            Node::Text(_) => None,
        })
    }

    fn text(&self) -> String {
        let parts = self.children.iter().filter_map(|node| match node {
            Node::Text(text) => Some(text.as_str()),
            Node::Element(_) => None,
        });
        String::from_iter(parts).trim().to_owned()
    }

    /// The value of the first property `name` in this element or below it.
    fn property(&self, name: &str) -> Option<String> {
        match self.is("properties") {
            true => self.elements().find(|it| it.is(name)).map(Self::text),
            false => self.elements().find_map(|it| it.property(name)),
        }
    }

    /// Appends the filtered element to `copy`. Properties are looked up in `scopes`, in that order.
    fn copy(&self, scopes: &[&Self], filter: &mut Filter<'_>, copy: &mut String) -> Option<()> {
        if let Some(name) = REMOVED.iter().find(|name| self.is(name)) {
            if self.elements().next().is_some() || !self.text().is_empty() {
                filter.left_out.insert(format!("<{name}>"));
            }
            return Some(());
        }
        if self.start.local_name().as_ref().starts_with("pass") {
            return None;
        }
        write!(copy, "<{}>", &*self.start).ok()?;
        if self.is("url") {
            let url = filter.setting("url", &with_properties(&self.text(), scopes));
            copy.push_str(&partial_escape(url.unwrap_or_default()));
        } else {
            let own = self.is("profile").then_some(self);
            let scopes = Vec::from_iter(own.into_iter().chain(scopes.iter().copied()));
            for child in &self.children {
                match child {
                    Node::Element(element) => element.copy(&scopes, filter, copy)?,
                    Node::Text(text) => copy.push_str(&partial_escape(text.as_str())),
                }
            }
        }
        write!(copy, "</{}>", self.start.name().as_ref()).ok()
    }
}

/// Expands each `${name}` in a URL, because the copy omits the properties. Secret properties are not
/// expanded, and neither are those defined elsewhere, such as `${user.home}`.
fn with_properties(url: &str, scopes: &[&Element<'_>]) -> String {
    let mut parts = url.split("${");
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let reference = part
            .split_once('}')
            .filter(|it| !has_key(SECRET_KEYS, it.0));
        let value = reference.and_then(|(name, rest)| {
            Some(scopes.iter().find_map(|scope| scope.property(name))? + rest)
        });
        expanded += &value.unwrap_or_else(|| format!("${{{part}"));
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::{super::table::TABLE, *};

    /// The filtered content of `<settings>`, its registries' hosts, and whether Maven Central is blocked.
    fn filtered(content: &str) -> Option<(String, Vec<String>, bool)> {
        let mut tools = TABLE.tool.iter();
        let tool = tools.find(|it| it.registry.as_deref() == Some("maven"));
        let mut filter = Filter::new(tool.unwrap());
        let text = filter.file(&format!(
            "<?xml version=\"1.0\"?>\n<settings>{content}</settings>"
        ))?;
        let text = text
            .strip_prefix("<settings>")
            .unwrap()
            .strip_suffix("</settings>\n")
            .unwrap();
        Some((
            text.to_owned(),
            Vec::from_iter(filter.hosts),
            filter.is_replaced,
        ))
    }

    #[test]
    fn a_url_is_expanded_with_its_profiles_properties_except_secrets() {
        let profile = |properties: &str, url: &str| {
            format!("<profile><url>{url}</url>{properties}</profile>")
        };
        let own = |host| format!("<properties><nexus>https://ada:pass@{host}</nexus></properties>");
        let token = "<properties><repo.token>short</repo.token></properties>";
        let cases = [
            (own("a.test"), "${nexus}/all", "https://a.test/all"),
            (own("b.test"), "${nexus}/all", "https://b.test/all"),
            (
                token.into(),
                "https://c.test/${repo.token}",
                "https://c.test/${repo.token}",
            ),
            (
                String::new(),
                "file://${user.home}/m2",
                "file://${user.home}/m2",
            ),
        ];
        let before = String::from_iter(cases.iter().map(|it| profile(&it.0, it.1)));
        let after = String::from_iter(cases.iter().map(|it| profile("", it.2)));
        let (text, hosts, _) = filtered(&before).unwrap();
        assert_eq!(text, after);
        assert_eq!(hosts, ["a.test", "b.test", "c.test"]);

        let text = "<url>${env.MIRROR}</url>";
        assert_eq!(filtered(text), Some((text.to_owned(), Vec::new(), true)));
    }

    #[test]
    fn secrets_are_removed_however_the_xml_is_written() {
        for (content, expected) in [
            (
                "<servers a='b'><server><value>secret</value></server></servers>",
                "",
            ),
            (
                "<m:proxies><proxy><username>ada</username></proxy></m:proxies>",
                "",
            ),
            (
                "<servers><![CDATA[</servers>]]><value>secret</value></servers>",
                "",
            ),
            ("<!-- secret --><id>a &amp; b</id>", "<id>a &amp; b</id>"),
            (
                "<url a='b'>https://ada:secret&#64;a.test/</url>",
                "<url a='b'>https://a.test/</url>",
            ),
        ] {
            assert_eq!(filtered(content).unwrap().0, expected);
        }
    }

    #[test]
    fn a_document_that_cannot_be_filtered_is_refused() {
        let deep = "<a>".repeat(MAX_DEPTH) + &"</a>".repeat(MAX_DEPTH);
        for content in [
            "<password>secret</password>",
            "<servers>",
            "<id>&unknown;</id>",
            &deep,
        ] {
            assert_eq!(filtered(content), None, "{content}");
        }
    }
}
