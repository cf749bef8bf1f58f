//! What a response says about the provider's own tools, outside its usage.

use chancery_budget::Usage;
use serde_json::Value;

use super::{
    Estimate,
    apis::{self, count, gemini, openai},
    scanner::{Counts, Document, Field},
};

/// Charged for an image whose tokens are not reported. A large one of high quality has about as many.
const IMAGE_TOKENS: u64 = 6_250;

/// A stream repeats these, so each is the largest or the latest.
#[derive(Default)]
pub(super) struct Tools {
    counts: Counts,
    tool_usage: Option<Value>,
    svg_usage: Option<Value>,
}

impl Tools {
    pub(super) fn read(&mut self, document: &Document) {
        let (own, new) = (&mut self.counts, &document.counts);
        own.web_searches = own.web_searches.max(new.web_searches);
        own.file_searches = own.file_searches.max(new.file_searches);
        own.images = own.images.max(new.images);
        own.has_code |= new.has_code || document.raw(Field::Container).starts_with(b"{");
        own.has_other_grounding |= new.has_other_grounding;
        let queries = [Field::SearchQueries, Field::ImageQueries].map(|field| document.raw(field));
        if queries.iter().any(|it| !it.is_empty()) {
            let model = document.string(Field::Model).unwrap_or_default();
            let searches = queries
                .iter()
                .map(|it| gemini::web_searches(it, &model))
                .sum();
            own.web_searches = own.web_searches.max(searches);
        }
        for (field, latest) in [
            (Field::ToolUsage, &mut self.tool_usage),
            (Field::SvgUsage, &mut self.svg_usage),
        ] {
            if document.raw(field).starts_with(b"{") {
                *latest = serde_json::from_slice(document.raw(field)).ok();
            }
        }
    }

    pub(super) fn add_to(self, usage: &mut Usage, request: &Estimate) {
        let (counts, reported) = (self.counts, self.tool_usage.unwrap_or_default());
        let searches =
            count(&reported, &["web_search.num_requests"]).unwrap_or(counts.web_searches);
        usage.web_searches = usage
            .web_searches
            .max(searches)
            .max(request.always_searches.into());
        usage.file_searches = counts.file_searches;
        usage.code_executions = (counts.has_code && request.may_run_code).into();
        if counts.has_other_grounding {
            (usage.web_searches, usage.is_partial) = (usage.web_searches + 1, true);
        }
        let drawn = reported
            .get("image_gen")
            .and_then(|it| Some(openai::as_image(apis::usage(it)?, it)));
        let unreported = (counts.images > 0).then(|| {
            let output = counts.images.saturating_mul(IMAGE_TOKENS);
            Usage {
                output,
                output_image: output,
                is_partial: true,
                ..Usage::default()
            }
        });
        let drawn = drawn.filter(|it| it.tokens() > 0).or(unreported);
        usage.tools.extend(drawn.map(|it| Usage {
            model: request.image_tool().to_owned(),
            ..it
        }));
        usage.tools.extend(self.svg_usage.and_then(|it| {
            let model = it.get("model")?.as_str()?.to_owned();
            Some(Usage {
                model,
                ..apis::usage(&it)?
            })
        }));
        let mut others = reported
            .as_object()
            .into_iter()
            .flatten()
            .filter(|(tool, _)| !["image_gen", "web_search"].contains(&tool.as_str()));
        usage.is_partial |=
            others.any(|(_, used)| has_count(used)) || usage.tools.iter().any(|it| it.is_partial);
    }
}

fn has_count(value: &Value) -> bool {
    match value {
        Value::Object(members) => members.values().any(has_count),
        other => other.as_f64().is_some_and(|it| it > 0.0),
    }
}
