//! Reads, imports and changes the prices of a connection.

use std::{path::Path, time::UNIX_EPOCH};

use chancery_budget::{
    ALL_CONNECTIONS, Unit,
    prices::{Prices, edit, import::Catalog, snapshot},
};
use chancery_client::{Client, v1};
use chancery_connection::api_kind;

use crate::{
    Failure, Reporter, Warning,
    budget::list_budgets,
    connection::Registry,
    plain::plain,
    time::{instant, now},
    write::WriteRequest,
};

const MAX_FILE_BYTES: usize = 32 << 20;
/// The most models that one note names.
const MAX_NAMED: usize = 10;

/// Prices to import.
#[derive(Debug)]
pub struct Source {
    catalog: Catalog,
    /// When they were current, in seconds since the Unix epoch.
    pub as_of: u64,
    /// Whether the prices come from a user's file instead of this release's bundled prices.
    is_file: bool,
}

impl Source {
    /// The prices that ship with this release.
    pub fn bundled() -> Result<Self, Failure> {
        Ok(Self {
            catalog: snapshot::catalog().map_err(Failure::local)?,
            as_of: snapshot::AS_OF,
            is_file: false,
        })
    }

    /// Loads prices from a file in the genai-prices format. The prices are dated by the latest
    /// `prices_checked` field in the file, or by the file's modification time if that is earlier.
    /// The modification time alone is unreliable, because a copy or a checkout resets it.
    pub fn file(path: &Path) -> Result<Self, Failure> {
        let text = chancery_files::read(path, MAX_FILE_BYTES).map_err(Failure::local)?;
        let catalog = Catalog::parse(&text).map_err(|why| {
            Failure::usage(format_args!(
                "{} is not in the format of genai-prices: {why}",
                path.display()
            ))
            .next("download https://genai-prices.pydantic.dev/v1/prices")
        })?;
        let modified = path.metadata().and_then(|it| it.modified()).ok();
        let modified = modified.and_then(|it| it.duration_since(UNIX_EPOCH).ok());
        let bounds = [modified.map(|it| it.as_secs()), catalog.last_checked()];
        Ok(Self {
            as_of: bounds.into_iter().flatten().fold(now(), u64::min),
            is_file: true,
            catalog,
        })
    }

    /// The provider that serves one of a connection's hosts.
    pub fn provider_of(&self, spec: &v1::ConnectionSpec) -> Option<&str> {
        let mut urls = spec
            .upstreams
            .iter()
            .map(|it| format!("https://{}{}/", it.host, spec.base_url_path));
        urls.find_map(|url| self.catalog.provider_at(&url))
    }

    /// Replaces the imported prices in a list. Returns the models that stay unpriced, with the reasons.
    pub fn import(
        &self,
        provider: &str,
        list: &mut v1::PriceList,
        notes: &dyn Reporter,
    ) -> Result<Vec<(String, String)>, Failure> {
        // With a fixed time, the same source always gives the same list.
        let imported = self
            .catalog
            .import(provider, snapshot::AS_OF.min(now()))
            .ok_or_else(|| {
                let known: Vec<_> = self.catalog.providers().collect();
                Failure::usage(format_args!("the prices have no provider `{provider}`"))
                    .next(format_args!("choose one of: {}", known.join(", ")))
            })?;
        if imported.models.is_empty() {
            return Err(Failure::refused(format_args!(
                "the file has no usable prices of `{provider}`"
            )));
        }
        if self.is_file && !imported.incomplete.is_empty() {
            let names = some_of(&Vec::from_iter(
                imported.incomplete.iter().map(String::as_str),
            ));
            notes.note_always(&format!(
                "warning: at {}, the output or the input of these models is free, because the file has no price for it: {names}. If that is wrong, run `chancery price set`",
                list.connection
            ));
        }
        (list.models, list.as_of) = (edit::merge(&list.models, imported.models), Some(self.as_of));
        Ok(imported.skipped)
    }
}

/// The bundled prices of a connection's provider, from which a manual price takes what it leaves out.
pub fn reference(spec: &v1::ConnectionSpec) -> Result<Prices, Failure> {
    let (source, mut list) = (Source::bundled()?, v1::PriceList::default());
    if let Some(provider) = source
        .provider_of(spec)
        .filter(|_| api_kind(spec).is_model_api())
    {
        source.import(provider, &mut list, &crate::Silent)?;
    }
    Prices::new(&list.models).map_err(Failure::local)
}

/// The day of a time in seconds since the Unix epoch.
pub fn date(seconds: u64) -> String {
    instant(seconds.max(1))
        .unwrap_or_default()
        .chars()
        .take(10)
        .collect()
}

/// The prices of a connection, as the cluster has them.
pub struct Stored {
    pub list: v1::PriceList,
}

impl Stored {
    pub async fn read(
        client: &Client,
        connection: &str,
        min_revision: String,
    ) -> Result<Self, Failure> {
        let request = v1::GetPricesRequest {
            connection: connection.to_owned(),
            min_revision,
        };
        let response = client.send(request).await?;
        Ok(Self {
            list: response
                .prices
                .ok_or_else(|| Failure::unexpected("prices"))?,
        })
    }

    /// The request that replaces these prices with `next`.
    /// `None` if nothing would change. It warns about each model that stops costing anything.
    pub fn request(
        &self,
        mut next: v1::PriceList,
        notes: &dyn Reporter,
    ) -> Result<Option<v1::PutPricesRequest>, Failure> {
        next.as_of.take_if(|_| next.models.is_empty());
        Prices::new(&next.models).map_err(Failure::usage)?;
        let free = edit::made_free(&self.list.models, &next.models, now());
        if !free.is_empty() {
            notes.note_always(&format!("warning: at {}, money budgets will no longer limit the input and output of these models, which become free: {}", next.connection, some_of(&free)));
        }
        Ok((next != self.list).then_some(v1::PutPricesRequest {
            meta: None,
            prices: Some(next),
        }))
    }
}

/// The first few of some names.
pub fn some_of(names: &[&str]) -> String {
    let shown = Vec::from_iter(names.iter().take(MAX_NAMED).map(|it| plain(it))).join(", ");
    match names.len().saturating_sub(MAX_NAMED) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// The connections, or [`ALL_CONNECTIONS`], that have a money budget.
pub async fn budgeted_connections(client: &Client) -> Result<Vec<String>, Failure> {
    let budgets = list_budgets(client, v1::ListBudgetsRequest::default()).await?;
    let keys = budgets.into_iter().filter_map(|status| status.budget?.key);
    let mut names = Vec::from_iter(
        keys.filter(|key| Unit::of(key) == Unit::Nanodollars)
            .map(|key| key.connection),
    );
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

/// Whether removing all prices of a connection takes it out of a budget across all connections.
pub async fn is_covered_only_by_prices(
    client: &Client,
    spec: &v1::ConnectionSpec,
) -> Result<bool, Failure> {
    Ok(!api_kind(spec).is_model_api()
        && budgeted_connections(client)
            .await?
            .iter()
            .any(|it| it == ALL_CONNECTIONS))
}

/// Imports the bundled prices at each of these connections that has none, because a money budget would
/// refuse every call there. It only warns if that fails, as it does for a team's registrar.
pub async fn import_missing(client: &Client, specs: &[&v1::ConnectionSpec], notes: &dyn Reporter) {
    for spec in specs {
        let name = &spec.name;
        let advice = match import_if_missing(client, spec, notes).await {
            Ok(true) => continue,
            Ok(false) => "run `chancery price import` or `chancery price set`".to_owned(),
            Err(failure) => format!("importing them failed: {}", failure.message),
        };
        notes.warn(Warning::Unmetered, &format!(
            "warning: {name} has no prices, so a money budget refuses model calls there: {advice}"
        ));
    }
}

/// Like [`import_missing`], for those of some new connections that a budget across all covers.
pub async fn import_if_budgeted(
    client: &Client,
    specs: &[&v1::ConnectionSpec],
    notes: &dyn Reporter,
) {
    let specs = Vec::from_iter(
        specs
            .iter()
            .copied()
            .filter(|it| api_kind(it).is_model_api()),
    );
    if !specs.is_empty()
        && budgeted_connections(client)
            .await
            .is_ok_and(|names| names.iter().any(|it| it == ALL_CONNECTIONS))
    {
        import_missing(client, &specs, notes).await;
    }
}

/// The connections that a money budget at `connection` covers.
pub fn covered_by<'a>(registry: &'a Registry, connection: &str) -> Vec<&'a v1::ConnectionSpec> {
    let is_covered = |name: &str| {
        name == connection || connection == ALL_CONNECTIONS && registry.is_model_api(name)
    };
    registry.specs().filter(|it| is_covered(&it.name)).collect()
}

/// Returns whether a money budget can now admit calls.
async fn import_if_missing(
    client: &Client,
    spec: &v1::ConnectionSpec,
    notes: &dyn Reporter,
) -> Result<bool, Failure> {
    let stored = Stored::read(client, &spec.name, String::new()).await?;
    let models = &stored.list.models;
    if models
        .iter()
        .any(|it| !it.is_manual || it.name.contains('*'))
    {
        return Ok(true);
    }
    let (source, mut next) = (Source::bundled()?, stored.list.clone());
    // A provider's pattern can be as wide as `*.googleapis.com`.
    let Some(provider) = source
        .provider_of(spec)
        .filter(|_| api_kind(spec).is_model_api())
    else {
        return Ok(!models.is_empty());
    };
    if !models.is_empty() {
        let names = some_of(&Vec::from_iter(models.iter().map(|it| it.name.as_str())));
        notes.note(&format!("at {}, a money budget admits only {names}: `chancery price import` prices the other models", spec.name));
        return Ok(true);
    }
    source.import(provider, &mut next, notes)?;
    let (count, write) = (
        next.models.len(),
        WriteRequest::step("a money budget needs prices")?,
    );
    if let Some(request) = stored.request(next, notes)? {
        write.send(client.send(request)).await?;
    }
    notes.note(&format!(
        "imported the prices of {count} models at {}, as of {}",
        spec.name,
        date(source.as_of)
    ));
    Ok(true)
}
