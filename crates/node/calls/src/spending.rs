//! One day's spending totals, and their sums for `ListSpending`.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use chancery_wire::v1;
use prost::Message;

/// Beyond this many rows in a day, further calls are counted without their agent and model.
const MAX_ROWS: usize = 100_000;
const MAX_GROUPS: usize = 200_000;
const RESPONSE_BYTES: usize = 2 << 20;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Day {
    /// The key is the agent, the connection, the model and each owner, on separate lines. Nodes accept
    /// no line break in any of them. Only the amounts of a value are set.
    #[prost(btree_map = "string, message", tag = "1")]
    rows: BTreeMap<String, v1::Spending>,
    #[prost(bool, tag = "2")]
    pub has_gaps: bool,
    /// The same calls again, for each agent that delegated their token, with that agent in the key.
    #[prost(btree_map = "string, message", tag = "3")]
    delegated: BTreeMap<String, v1::Spending>,
    /// The calls for people again. The key is the person and the key in `rows`, on separate lines.
    #[prost(btree_map = "string, message", tag = "4")]
    people: BTreeMap<String, v1::Spending>,
}

impl Day {
    pub(crate) const fn lost() -> Self {
        Self {
            rows: BTreeMap::new(),
            has_gaps: true,
            delegated: BTreeMap::new(),
            people: BTreeMap::new(),
        }
    }

    pub(crate) fn add(
        &mut self,
        token: &v1::CallToken,
        owners: &[String],
        usage: &v1::CallUsage,
        is_for_person: bool,
    ) {
        let Some(connection) = token.audience.strip_prefix("connection:") else {
            return;
        };
        let (agent, owners) = (
            token.actors.first().unwrap_or(&token.subject),
            owners.join("\n"),
        );
        let mut key = format!("{agent}\n{connection}\n{}\n{owners}", usage.model);
        if self.rows.len() >= MAX_ROWS && !self.rows.contains_key(&key) {
            key = format!("\n{connection}\n\n{owners}");
            self.has_gaps = true;
        }
        let mut call = v1::Spending::default();
        (call.input_tokens, call.output_tokens) = (usage.input_tokens, usage.output_tokens);
        (call.cached_tokens, call.cache_write_tokens) =
            (usage.cached_tokens, usage.cache_write_tokens);
        call.calls = 1;
        call.cost_nanodollars = usage.cost_nanodollars.unwrap_or(0);
        call.unpriced_calls = usage.cost_nanodollars.is_none().into();
        call.estimated_calls = usage.is_estimate.into();
        call.partly_priced_calls = usage.is_partly_priced().then_some(1);
        if is_for_person {
            let key = format!("{}\n{key}", token.subject);
            match self.people.len() < MAX_ROWS || self.people.contains_key(&key) {
                true => add_amounts(self.people.entry(key).or_default(), &call),
                false => self.has_gaps = true,
            }
        }
        add_amounts(self.rows.entry(key).or_default(), &call);
        let chain = BTreeSet::from_iter(token.actors.iter().chain([&token.subject]));
        for delegator in chain.into_iter().filter(|it| *it != agent) {
            let key = format!("{delegator}\n{connection}\n\n{owners}");
            match self.delegated.len() < MAX_ROWS || self.delegated.contains_key(&key) {
                true => add_amounts(self.delegated.entry(key).or_default(), &call),
                false => self.has_gaps = true,
            }
        }
    }
}

impl Day {
    /// The rows with their people, where `""` stands for the calls without one.
    fn rows_by_person(&self) -> Vec<(&str, &str, v1::Spending)> {
        let mut others: BTreeMap<_, _> = self
            .rows
            .iter()
            .map(|(key, row)| (&**key, row.clone()))
            .collect();
        let mut rows = Vec::new();
        for (key, row) in &self.people {
            let (person, key) = key.split_once('\n').unwrap_or_default();
            if let Some(rest) = others.get_mut(key) {
                combine(rest, row, u64::saturating_sub);
            }
            rows.push((person, key, row.clone()));
        }
        let others = others.into_iter().filter(|(_, row)| row.calls > 0);
        rows.extend(others.map(|(key, row)| ("", key, row)));
        rows
    }
}

fn add_amounts(sum: &mut v1::Spending, more: &v1::Spending) {
    combine(sum, more, u64::saturating_add);
}

fn combine(sum: &mut v1::Spending, more: &v1::Spending, operation: fn(u64, u64) -> u64) {
    for (sum, more) in [
        (&mut sum.calls, more.calls),
        (&mut sum.input_tokens, more.input_tokens),
        (&mut sum.cached_tokens, more.cached_tokens),
        (&mut sum.cache_write_tokens, more.cache_write_tokens),
        (&mut sum.output_tokens, more.output_tokens),
        (&mut sum.cost_nanodollars, more.cost_nanodollars),
        (&mut sum.unpriced_calls, more.unpriced_calls),
        (&mut sum.estimated_calls, more.estimated_calls),
    ] {
        *sum = operation(*sum, more);
    }
    if let Some(more) = more.partly_priced_calls {
        sum.partly_priced_calls = Some(operation(sum.partly_priced_calls(), more));
    }
}

#[derive(Default)]
pub(crate) struct Sums {
    groups: BTreeMap<(u64, [String; 5]), v1::Spending>,
    pub response: v1::ListSpendingResponse,
}

impl Sums {
    pub(crate) fn add(&mut self, request: &v1::ListSpendingRequest, day_ms: u64, day: &Day) {
        let is_grouped = |by: &str| request.group_by.iter().any(|it| it == by);
        let passes = |filter: &str, value: &str| filter.is_empty() || filter == value;
        self.response.has_gaps |= day.has_gaps;
        let needs_people = is_grouped("person") || request.person.is_some();
        let by_person = needs_people.then(|| day.rows_by_person());
        let by_person = by_person
            .iter()
            .flatten()
            .map(|(person, key, row)| (*person, *key, row, false));
        let all = day
            .rows
            .iter()
            .filter(|_| !needs_people)
            .map(|(key, row)| ("", &**key, row, false));
        let delegated = day.delegated.iter().filter(|_| !request.agent.is_empty());
        let delegated = delegated.map(|(key, row)| ("", &**key, row, true));
        for (person, key, row, is_delegated) in by_person.chain(all).chain(delegated) {
            let mut fields = key.split('\n');
            let [agent, connection, model] = [(); 3].map(|()| fields.next().unwrap_or_default());
            let mut owners = Vec::from_iter(fields.filter(|it| passes(&request.owner, it)));
            if owners.is_empty()
                || !passes(&request.agent, agent)
                || !passes(request.person(), person)
                || !passes(&request.connection, connection)
            {
                continue;
            }
            if is_delegated {
                add_amounts(self.response.delegated.get_or_insert_default(), row);
                continue;
            }
            add_amounts(self.response.total.get_or_insert_default(), row);
            if !is_grouped("owner") {
                owners.truncate(1);
            }
            for owner in owners {
                let names = [
                    ("owner", owner),
                    ("agent", agent),
                    ("connection", connection),
                    ("model", model),
                    ("person", person),
                ];
                let names = names.map(|(by, name)| {
                    if is_grouped(by) {
                        name.to_owned()
                    } else {
                        String::new()
                    }
                });
                let key = (if is_grouped("day") { day_ms } else { 0 }, names);
                match self.groups.len() < MAX_GROUPS || self.groups.contains_key(&key) {
                    true => add_amounts(self.groups.entry(key).or_default(), row),
                    false => self.response.is_truncated = true,
                }
            }
        }
    }

    pub(crate) fn finish(self) -> v1::ListSpendingResponse {
        let mut response = self.response;
        for ((day_ms, names), mut group) in self.groups {
            group.day_ms = day_ms;
            let person;
            [
                group.owner,
                group.agent,
                group.connection,
                group.model,
                person,
            ] = names;
            group.person = Some(person).filter(|it| !it.is_empty());
            response.groups.push(group);
        }
        response
            .groups
            .sort_by_key(|it| (it.day_ms, Reverse(it.cost_nanodollars)));
        let mut bytes = 0;
        response.groups.retain(|group| {
            bytes += group.encoded_len();
            bytes <= RESPONSE_BYTES
        });
        response.is_truncated |= bytes > RESPONSE_BYTES;
        response
    }
}
