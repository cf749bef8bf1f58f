//! Classifies HTTP requests as operations with arguments, such as `generate(model=gpt-5-mini)`.
//!
//! A catalog is a TOML file of operations and their routes. An [`Api`] combines the built-in
//! catalogs that apply to a connection with the user's own. Nothing here does I/O: a classifier that
//! needs more of the body says so, and is called again.

mod additions;
#[cfg(test)]
mod additions_tests;
mod catalog;
mod expand;
pub(crate) mod fields;
mod file;
pub(crate) mod github;
pub mod hosted;
pub(crate) mod matching;
pub mod models;
mod operation;
pub(crate) mod outline;
mod request;
mod s3;
mod template;
#[cfg(test)]
mod tests;

use std::sync::{Arc, LazyLock};

use chancery_client::v1;
use serde_json::Value;

use self::{additions::Additions, catalog::Catalog};
pub use self::{
    catalog::{Argument, Bundle, Definition, Kind},
    expand::InvalidRule,
    fields::multipart_text,
    file::InvalidRoutes,
    github::effect::{Effect, Merge, PullRequest},
    operation::{Lookup, Operation, Unclassified},
    outline::Outline,
    request::Request,
};
use crate::{ApiKind, Authority, WEBSOCKET, api_kind, provider};

type BuiltIn = LazyLock<Result<Catalog, InvalidRoutes>>;

static GITHUB: BuiltIn = LazyLock::new(|| file::built_in(github::ROUTES));
static HOSTED: BuiltIn = LazyLock::new(|| file::built_in(hosted::OPERATIONS));
static MODELS: BuiltIn = LazyLock::new(|| models::catalog(true));
static S3: BuiltIn = LazyLock::new(|| file::built_in(include_str!("s3/s3.toml")));
static SLACK: BuiltIn = LazyLock::new(|| file::built_in(SLACK_ROUTES));
// The names and routes that a user's own operations cannot have.
static EARLIER_GITHUB: BuiltIn = LazyLock::new(|| file::earlier(github::ROUTES)?.into_catalog([]));
static EARLIER_MODELS: BuiltIn = LazyLock::new(|| models::catalog(false));
static EARLIER_SLACK: BuiltIn = LazyLock::new(|| file::earlier(SLACK_ROUTES)?.into_catalog([]));

const SLACK_ROUTES: &str = include_str!("slack.toml");

/// The operations of one connection. The default has none.
#[derive(Debug, Default)]
pub struct Api {
    /// The connection's name.
    name: String,
    kind: ApiKind,
    built_in: Option<&'static Catalog>,
    /// Set for a connection that signs requests to AWS.
    s3: Option<&'static Catalog>,
    /// Set for a connection that may serve models.
    hosted: Option<&'static Catalog>,
    custom: Catalog,
    added: Additions,
    /// Where a compatible server mounts a model API.
    base_path: Option<String>,
    upstreams: Vec<Authority>,
    varying_headers: Vec<String>,
}

/// Everything besides a request's method and URL that rules are matched against.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The request's operations, of which there is at least one.
    pub operations: Result<Vec<Operation>, Unclassified>,
    pub(crate) prerequisites: Vec<Prerequisite>,
}

/// A further request that path rules must allow, such as the `GET` of an S3 copy's source.
#[derive(Clone, Debug)]
pub(crate) struct Prerequisite {
    pub(crate) method: String,
    /// Equivalent hosts and paths. Without any, only a rule for every host and path will do.
    pub(crate) urls: Vec<(Authority, String)>,
}

impl Api {
    /// The built-in operations of a connection, and those in `routes`, which may be empty.
    ///
    /// # Errors
    /// [`InvalidRoutes`].
    pub fn of(spec: &v1::ConnectionSpec, routes: &str) -> Result<Arc<Self>, InvalidRoutes> {
        let kind = api_kind(spec);
        if kind == ApiKind::Mcp {
            return Ok(Arc::new(Self {
                kind,
                varying_headers: file::only_varying_headers(routes)?,
                ..Self::default()
            }));
        }
        let is_signed = provider::Kind::of(spec) == Some(provider::Kind::Aws);
        let (built_in, source, is_mounted) = match kind {
            ApiKind::OpenAi | ApiKind::Anthropic | ApiKind::Gemini => {
                (Some(&MODELS), models::OPERATIONS, true)
            }
            ApiKind::Aws | ApiKind::Bedrock => (Some(&MODELS), models::OPERATIONS, false),
            ApiKind::GitHub => (Some(&GITHUB), github::ROUTES, false),
            ApiKind::Slack => (Some(&SLACK), SLACK_ROUTES, false),
            ApiKind::Http | ApiKind::Model | ApiKind::Mcp => (None, "", false),
        };
        let load = |it: &'static BuiltIn| LazyLock::force(it).as_ref().map_err(Clone::clone);
        let upstreams = spec.upstreams.iter();
        let mut file = file::parse(routes)?;
        let mut api = Self {
            varying_headers: file.varying_headers()?,
            name: spec.name.clone(),
            kind,
            built_in: built_in.map(load).transpose()?,
            s3: is_signed.then_some(&S3).map(load).transpose()?,
            hosted: None,
            custom: Catalog::default(),
            added: Additions::default(),
            base_path: is_mounted.then(|| spec.base_url_path.trim_end_matches('/').to_owned()),
            // No request can be routed to an invalid upstream.
            upstreams: upstreams.filter_map(|it| Authority::of(it).ok()).collect(),
        };
        api.added = api.take_additions(&mut file, source)?;
        api.custom = file.into_catalog([])?;
        file::check_reachable(&api.custom, api.added.graphql.as_ref())?;
        if !matches!(kind, ApiKind::GitHub | ApiKind::Slack) {
            api.hosted = Some(load(&HOSTED)?);
        }
        for bundle in &api.custom.bundles {
            api.check_bundle(bundle)
                .map_err(|why| InvalidRoutes(format!("the bundle `{}`: {why}", bundle.name)))?;
        }
        Ok(Arc::new(api))
    }

    fn catalogs(&self) -> impl Iterator<Item = &Catalog> {
        [Some(&self.custom), self.s3, self.built_in, self.hosted]
            .into_iter()
            .flatten()
    }

    /// How a budget treats a request to this API. `path` must have no encoded delimiters.
    #[must_use]
    pub fn metering<'a>(&self, host: &str, path: &'a str) -> Option<models::Metered<'a>> {
        let mount = self.base_path.as_deref();
        models::metering(host, mount, path).or_else(|| {
            models::added_metering(
                &self.added.endings,
                &self.custom.base_paths,
                host,
                mount,
                path,
            )
        })
    }

    fn has_models(&self) -> bool {
        self.built_in.is_some() && !matches!(self.kind, ApiKind::GitHub | ApiKind::Slack)
    }

    fn is_for_s3(&self, request: &Request<'_>) -> bool {
        self.s3.is_some() && !s3::is_bedrock(request)
    }

    /// Every operation. Provider operations are left out at a plain HTTP API, which rarely has any.
    pub fn definitions(&self) -> impl Iterator<Item = &Definition> {
        let catalogs = [self.s3, self.built_in, Some(&self.custom), self.hosted];
        let all = catalogs
            .into_iter()
            .flatten()
            .flat_map(|it| it.definitions.values());
        let all = all.filter(|it| {
            self.definition(&it.name)
                .is_some_and(|own| std::ptr::eq(own, *it))
        });
        all.filter(|it| self.kind != ApiKind::Http || !it.routes.is_empty())
    }

    /// The headers that, according to the route file, may differ between an approved call and its
    /// retry. A final `*` matches any text.
    #[must_use]
    pub fn varying_headers(&self) -> &[String] {
        &self.varying_headers
    }

    /// Whether any request can be classified.
    #[must_use]
    pub fn has_routes(&self) -> bool {
        self.built_in.is_some() || !self.custom.definitions.is_empty()
    }

    /// The operation with this name.
    #[must_use]
    pub fn definition(&self, name: &str) -> Option<&Definition> {
        self.catalogs().find_map(|it| it.definitions.get(name))
    }

    /// Every bundle.
    pub fn bundles(&self) -> impl Iterator<Item = &Bundle> {
        self.catalogs().flat_map(|it| &it.bundles)
    }

    /// Whether a path rule can allow the request without an [`Inspection`].
    #[must_use]
    pub fn is_described_by_path(&self, request: &Request<'_>) -> bool {
        s3::prerequisites(self, request).is_empty()
    }

    /// Whether a request with these headers copies an object, for which two grants may add up.
    #[must_use]
    pub fn is_s3_copy(&self, headers: &http::HeaderMap) -> bool {
        self.s3.is_some() && headers.contains_key(s3::COPY_SOURCE)
    }

    pub(crate) fn is_s3(&self, upstream: &Authority) -> bool {
        self.s3.is_some()
            && provider::is_aws_host(upstream.host())
            && s3::bucket_in_host(self, upstream.host()).is_some()
    }

    /// Prepares a request for [`decide`](crate::decide).
    #[must_use]
    pub fn inspect(&self, request: &Request<'_>) -> Inspection {
        Inspection {
            operations: self.classify(request),
            prerequisites: s3::prerequisites(self, request),
        }
    }

    /// The operations of a request. The user's own operations apply where no built-in route does, and
    /// then the routes that the user has added to built-in operations.
    ///
    /// # Errors
    /// [`Unclassified`].
    pub fn classify(&self, request: &Request<'_>) -> Result<Vec<Operation>, Unclassified> {
        let is_visible = |it: &Operation| {
            !(self.custom.definitions.contains_key(&it.name) && self.is_newer(&it.name))
        };
        let mut operations = match (
            self.classify_built_in(request),
            self.instead_of_newer_route(request),
        ) {
            (_, Some(own)) => own,
            (Ok(operations), _) if !operations.is_empty() && operations.iter().all(is_visible) => {
                operations
            }
            (Ok(_) | Err(Unclassified::NoRoute), _) => match self.custom.route(request, None) {
                Err(Unclassified::NoRoute) => deferred(request, self.route_added(request)?),
                other => other?,
            },
            (Err(why), _) => return Err(why),
        };
        for operation in &mut operations {
            let definition = self
                .definition(&operation.name)
                .ok_or(Unclassified::NoRoute)?;
            for argument in definition.arguments.iter().filter(|it| it.ignores_case) {
                if let Some(Value::String(text)) = operation.arguments.get_mut(&argument.name) {
                    text.make_ascii_lowercase();
                }
            }
        }
        Ok(operations)
    }

    /// What an approval of the request is bound to, if that is not simply the request itself.
    ///
    /// # Errors
    /// The request is a merge that cannot be bound to one commit.
    pub fn effect(
        &self,
        request: &Request<'_>,
        operations: &[Operation],
    ) -> Result<Option<Effect>, Unclassified> {
        match self.kind {
            ApiKind::GitHub => github::effect::of(request, operations),
            _ => Ok(None),
        }
    }

    /// What is known about a request that could not be classified. This is for its record: a server
    /// may read the request differently, so no rule may rely on it.
    #[must_use]
    pub fn probable_operations(&self, request: &Request<'_>) -> Vec<Operation> {
        match self.kind {
            ApiKind::GitHub => github::probable::operations(self, request),
            _ if self.is_for_s3(request) => {
                s3::probable_operation(self, request).into_iter().collect()
            }
            _ => Vec::new(),
        }
    }

    fn classify_built_in(&self, request: &Request<'_>) -> Result<Vec<Operation>, Unclassified> {
        match self.kind {
            ApiKind::GitHub => github::classify(self, request),
            _ if self.is_for_s3(request) => s3::classify(self, request),
            _ => Ok(deferred(request, self.route(request)?)),
        }
    }

    /// The user's own operations, if the built-in route is one that they may have had before it existed.
    fn instead_of_newer_route(&self, request: &Request<'_>) -> Option<Vec<Operation>> {
        if self.custom.routes.is_empty() {
            return None;
        }
        let own = self.custom.route(request, None).ok()?;
        let (built_in, request) = self.for_routes(request)?;
        let route = |catalog: &Catalog| catalog.route(&request, self.base_path.as_deref());
        let is_newer = !matches!(route(built_in), Err(Unclassified::NoRoute))
            && matches!(route(self.earlier()?), Err(Unclassified::NoRoute));
        is_newer.then_some(own)
    }

    fn earlier(&self) -> Option<&'static Catalog> {
        let catalog: &'static BuiltIn = match self.built_in.map(|_| self.kind)? {
            ApiKind::GitHub => &EARLIER_GITHUB,
            ApiKind::Slack => &EARLIER_SLACK,
            _ => &EARLIER_MODELS,
        };
        LazyLock::force(catalog).as_ref().ok()
    }

    /// Whether an operation was built in after 0.6.0.
    fn is_newer(&self, name: &str) -> bool {
        let has = |catalog: &Catalog| catalog.definitions.contains_key(name);
        self.built_in.is_some_and(has) && !self.earlier().is_some_and(has)
    }

    /// Classifies a request by the built-in routes alone.
    pub(crate) fn route(&self, request: &Request<'_>) -> Result<Vec<Operation>, Unclassified> {
        let catalog = self.built_in.ok_or(Unclassified::NoRoute)?;
        catalog.route(request, self.base_path.as_deref())
    }
}

/// On the WebSocket of the Responses API, the gateway checks each message as it would a `POST`.
fn deferred(request: &Request<'_>, mut operations: Vec<Operation>) -> Vec<Operation> {
    if request.method == WEBSOCKET {
        for operation in operations.iter_mut().filter(|it| it.name == "generate") {
            *operation = std::mem::take(operation).with_any("model");
        }
    }
    operations
}
