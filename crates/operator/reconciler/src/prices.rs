//! Parses the tables `[prices.NAME]`, and plans their changes. Such a table states all of a connection's
//! prices.

use std::{collections::BTreeMap, path::Path};

use chancery_admin::{
    Failure, Notes,
    budget::syntax::{amount, dollars},
    connection::Registry,
    price::{self, Source, Stored, some_of},
};
use chancery_budget::{
    Unit,
    prices::{
        ITEMS, Rate,
        edit::{self, Overlay},
        item_name, item_scale,
    },
};
use chancery_client::{Client, v1};
use serde::Deserialize;

use crate::{
    connections,
    files::DesiredState,
    plan::{Change, Planned},
};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Entry {
    /// `bundled`, or a file of genai-prices.
    import: Option<String>,
    provider: Option<String>,
    /// Each has `model`, and the options of `price set`.
    #[serde(default)]
    set: Vec<BTreeMap<String, toml::Value>>,
}

/// The prices of one connection in a file.
#[derive(Debug)]
pub struct DesiredPrices {
    source: Option<Source>,
    provider: Option<String>,
    manual: Vec<(String, Overlay)>,
}

impl Entry {
    /// `path` is the file that has the entry.
    pub fn read(self, path: &Path) -> Result<DesiredPrices, String> {
        let source = match self.import.as_deref() {
            None if self.provider.is_some() => {
                return Err("`provider` has no effect without `import`".to_owned());
            }
            None => None,
            Some("bundled") => Some(Source::bundled()),
            Some(file) => Some(Source::file(&path.with_file_name(file))),
        };
        let manual: Vec<_> = self
            .set
            .iter()
            .map(manual_price)
            .collect::<Result<_, _>>()?;
        let mut tiers = std::collections::BTreeSet::new();
        if let Some((model, _)) = manual.iter().find(|(model, it)| {
            !tiers.insert((model.to_ascii_lowercase(), &it.service_tier, it.min_context))
        }) {
            return Err(format!("`set` has the same tier of `{model}` twice"));
        }
        Ok(DesiredPrices {
            source: source.transpose().map_err(|it| it.message)?,
            provider: self.provider,
            manual,
        })
    }
}

fn manual_price(members: &BTreeMap<String, toml::Value>) -> Result<(String, Overlay), String> {
    let model = members
        .get("model")
        .and_then(toml::Value::as_str)
        .ok_or("each entry of `set` needs a `model`")?;
    let mut overlay = Overlay::default();
    let read = |(key, value): (&String, &toml::Value)| {
        let text = match value {
            toml::Value::String(text) => text.clone(),
            toml::Value::Integer(number) => number.to_string(),
            toml::Value::Float(number) => number.to_string(),
            _ => return Err(format!("`{key}` must be a number or a string")),
        };
        match (
            key.as_str(),
            ITEMS.into_iter().find(|item| item_name(*item) == key),
        ) {
            (_, Some(item)) => overlay.prices.push((item, dollars(&text)?)),
            ("model", _) => {}
            ("service-tier", _) => overlay.service_tier = text.to_ascii_lowercase(),
            ("above", _) => overlay.min_context = amount(&text)? + 1,
            ("max-output", _) => overlay.max_output = Some(amount(&text)?),
            ("tokens-per-second", _) => overlay.tokens_per_second = Some(amount(&text)?),
            _ => {
                return Err(format!(
                    "`{key}` is neither `input`, `output` nor an option of `chancery price set`"
                ));
            }
        }
        Ok(())
    };
    let checked = members
        .iter()
        .try_for_each(read)
        .and_then(|()| Ok(overlay.check()?));
    checked.map_err(|why| format!("`{model}`: {why}"))?;
    Ok((model.to_owned(), overlay))
}

impl DesiredPrices {
    fn list(
        &self,
        spec: &v1::ConnectionSpec,
        stored: &Stored,
        notes: Notes,
    ) -> Result<v1::PriceList, Failure> {
        let name = &spec.name;
        let mut list = v1::PriceList {
            connection: name.clone(),
            revision: stored.list.revision,
            ..Default::default()
        };
        if let Some(source) = &self.source {
            let provider = self
                .provider
                .as_deref()
                .or_else(|| source.provider_of(spec))
                .ok_or_else(|| {
                    Failure::usage(format_args!(
                        "no provider in the imported prices serves the host of {name}"
                    ))
                    .next(format_args!("add `provider = \"ID\"` to [prices.{name}]"))
                })?;
            source.import(provider, &mut list, notes)?;
        }
        let reference = price::reference(spec)?;
        // A tier builds on the standard price, wherever the file has that.
        let mut manual = Vec::from_iter(&self.manual);
        manual.sort_by_key(|(_, it)| (&it.service_tier, it.min_context));
        for (model, overlay) in manual {
            let set = edit::set(&mut list.models, model, overlay, &reference);
            set.map_err(|why| Failure::usage(format_args!("the prices of {name}: {why}")))?;
        }
        // A checkout gives a file a new date, which is no change.
        if list.models == stored.list.models && stored.list.as_of.is_some() {
            list.as_of = stored.list.as_of;
        }
        Ok(list)
    }
}

/// Adds the changes of prices to a plan, directly after those of connections.
pub async fn extend(
    client: &Client,
    desired: &DesiredState,
    planned: &mut Vec<Planned>,
    notes: Notes,
) -> Result<(), Failure> {
    if desired.prices.is_empty() {
        return Ok(());
    }
    let (registry, mut steps) = (Registry::read(client, String::new()).await?, Vec::new());
    for (name, prices) in &desired.prices {
        let spec = match desired.connections.get(name) {
            Some(connection) => &connection.spec,
            None => registry.spec(name)?,
        };
        let stored = Stored::read(client, name, String::new()).await?;
        let Some(request) = stored.request(prices.list(spec, &stored, notes)?, notes)? else {
            continue;
        };
        let (old, new) = (
            stored.list.models.as_slice(),
            request.prices.as_ref().map_or(&[][..], |it| &it.models),
        );
        let (action, difference) = match (old, new) {
            (_, []) if price::is_covered_only_by_prices(client, spec).await? => (
                "remove",
                "all prices, so budgets across all connections stop limiting it".to_owned(),
            ),
            (_, []) => ("remove", "all prices".to_owned()),
            ([], _) => ("add", difference(old, new)),
            _ => ("change", difference(old, new)),
        };
        steps.push(Planned::new(
            action,
            "prices",
            name,
            difference,
            Change::PutPrices(request),
        ));
    }
    let at = planned
        .iter()
        .rposition(|it| matches!(it.change, Change::PutConnection(_)));
    let at = at.map_or(0, |at| at + 1);
    planned.splice(at..at, steps);
    Ok(())
}

/// Names the models that are added and removed, and the standard prices that change.
fn difference(old: &[v1::ModelPrice], new: &[v1::ModelPrice]) -> String {
    let mut old = BTreeMap::from_iter(old.iter().map(|it| (it.name.as_str(), it)));
    let (mut added, mut changed) = (Vec::new(), Vec::new());
    for model in new {
        match old.remove(model.name.as_str()) {
            None => added.push(model.name.as_str()),
            Some(before) if before == model => {}
            Some(before) => {
                let [before, after] =
                    [before, model].map(|it| it.rates.first().map(Rate::of).unwrap_or_default());
                let text =
                    |rate: Rate, item| Unit::Nanodollars.exact(rate.get(item) / item_scale(item));
                let items = ITEMS
                    .into_iter()
                    .filter(|item| before.get(*item) != after.get(*item));
                let (own, derived): (Vec<_>, Vec<_>) =
                    items.partition(|item| before.manual.has(*item) || after.manual.has(*item));
                let items = if own.is_empty() { derived } else { own }.into_iter();
                let items = items.map(|item| {
                    format!(
                        " {} {} → {}",
                        item_name(item),
                        text(before, item),
                        text(after, item)
                    )
                });
                changed.push(model.name.clone() + &items.collect::<String>());
            }
        }
    }
    let (changed, removed) = (
        changed.iter().map(String::as_str).collect(),
        old.into_keys().collect(),
    );
    let parts = [("adds", added), ("changes", changed), ("removes", removed)]
        .into_iter()
        .filter(|(_, names)| !names.is_empty());
    match Vec::from_iter(parts.map(|(verb, names)| format!("{verb} {}", some_of(&names))))
        .join("; ")
    {
        text if text.is_empty() => "their order or their date".to_owned(),
        text => text,
    }
}

/// Imports prices where the applied changes have put a connection without any under a money budget.
pub async fn import_missing(
    client: &Client,
    applied: &[Planned],
    managed: &[String],
    notes: Notes,
) -> Result<(), Failure> {
    let is_unmanaged = |spec: &&v1::ConnectionSpec| !managed.contains(&spec.name);
    let scopes =
        std::collections::BTreeSet::from_iter(applied.iter().filter_map(
            |step| match &step.change {
                Change::Budget {
                    key,
                    limit: Some(_),
                    ..
                } if Unit::of(key) == Unit::Nanodollars => Some(key.connection.as_str()),
                _ => None,
            },
        ));
    let mut covered = Vec::new();
    if !scopes.is_empty() {
        let registry = Registry::read(client, String::new()).await?;
        let specs = scopes
            .into_iter()
            .flat_map(|scope| price::covered_by(&registry, scope))
            .filter(is_unmanaged);
        let specs = BTreeMap::from_iter(specs.map(|spec| (&spec.name, spec)));
        covered.extend(specs.keys().map(|name| (*name).clone()));
        price::import_missing(client, &Vec::from_iter(specs.into_values()), notes).await;
    }
    let written = connections::written(applied)
        .filter_map(|put| put.spec.as_ref())
        .filter(is_unmanaged);
    price::import_if_budgeted(
        client,
        &Vec::from_iter(written.filter(|it| !covered.contains(&it.name))),
        notes,
    )
    .await;
    Ok(())
}
