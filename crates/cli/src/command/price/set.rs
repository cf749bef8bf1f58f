//! `price set`.

use chancery_admin::{
    Failure,
    budget::syntax::{amount, dollars},
    connection::Registry,
    plain::plain,
    price::{Stored, reference},
    time::now,
};
use chancery_budget::{
    Unit,
    prices::{
        Rate,
        edit::{self, Overlay},
        item_name,
    },
};
use chancery_client::v1::{self, PriceItem as Item};
use clap::Args;

use super::{ChangeView, store};
use crate::{cluster_args::ClusterArgs, output::Output, verb::Verb, write_args::WriteArgs};

/// Arguments of `price set`.
#[derive(Debug, Args)]
pub struct SetArgs {
    /// The connection's name
    connection: String,
    /// The model's name. With a `*` at its start or end, it covers models that have no other price
    model: String,
    /// The price of a million input tokens
    #[arg(value_parser = dollars, requires = "output_tokens")]
    input: Option<u64>,
    /// The price of a million output tokens
    #[arg(value_name = "OUTPUT", value_parser = dollars)]
    output_tokens: Option<u64>,
    /// Input tokens that are read from the cache
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cached: Option<u64>,
    /// Input tokens that are written to the cache
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cache_write: Option<u64>,
    /// Input tokens that are cached for an hour or longer
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cache_write_1h: Option<u64>,
    /// Audio input tokens
    #[arg(long, value_name = "USD", value_parser = dollars)]
    input_audio: Option<u64>,
    /// Image input tokens
    #[arg(long, value_name = "USD", value_parser = dollars)]
    input_image: Option<u64>,
    /// Video input tokens
    #[arg(long, value_name = "USD", value_parser = dollars)]
    input_video: Option<u64>,
    /// Audio input tokens that are read from the cache
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cached_audio: Option<u64>,
    /// Image input tokens that are read from the cache
    #[arg(long, value_name = "USD", value_parser = dollars)]
    cached_image: Option<u64>,
    /// Audio output tokens
    #[arg(long, value_name = "USD", value_parser = dollars)]
    output_audio: Option<u64>,
    /// Image output tokens
    #[arg(long, value_name = "USD", value_parser = dollars)]
    output_image: Option<u64>,
    /// Video output tokens
    #[arg(long, value_name = "USD", value_parser = dollars)]
    output_video: Option<u64>,
    /// The price of one web search
    #[arg(long, value_name = "USD", value_parser = dollars)]
    per_search: Option<u64>,
    /// The price of one search in stored files
    #[arg(long, value_name = "USD", value_parser = dollars)]
    per_file_search: Option<u64>,
    /// The price of one response for which the provider runs code
    #[arg(long, value_name = "USD", value_parser = dollars)]
    per_code_execution: Option<u64>,
    /// The price of one request, in addition to its tokens
    #[arg(long, value_name = "USD", value_parser = dollars)]
    per_request: Option<u64>,
    /// Set the rate of this service tier, such as `priority`
    #[arg(long, value_name = "TIER")]
    service_tier: Option<String>,
    /// Set the rate of calls with more input tokens than this, such as 200k
    #[arg(long, value_name = "COUNT", value_parser = amount)]
    above: Option<u64>,
    /// The model's maximum output, which a call that is not streamed reserves if it states none [default: 128k]
    #[arg(long, value_name = "COUNT", value_parser = amount)]
    max_output: Option<u64>,
    /// How fast the model can reason while it sends nothing [default: 200]
    #[arg(long, value_name = "COUNT", value_parser = amount)]
    tokens_per_second: Option<u64>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: &SetArgs, output: Output) -> Result<ChangeView, Failure> {
    let (overlay, name) = (args.overlay()?, &args.model);
    let client = args.cluster.client()?;
    let registry = Registry::read(&client, String::new()).await?;
    let reference = reference(registry.spec(&args.connection)?)?;
    let stored = Stored::read(&client, &args.connection, String::new()).await?;
    let mut next = stored.list.clone();
    if let Some(verb) = Verb::typed("price") {
        // A manual price can be added on top of an imported one.
        let exists = next
            .models
            .iter()
            .any(|it| it.name == *name && (it.is_manual || matches!(verb, Verb::Update)));
        verb.check("price", name, exists, &args.write)?;
    }
    edit::set(&mut next.models, name, &overlay, &reference).map_err(Failure::refused)?;
    let model = next
        .models
        .iter()
        .find(|it| it.name.eq_ignore_ascii_case(name));
    let notes = model
        .map(|model| left_out(model, &overlay))
        .unwrap_or_default();
    let is_other = |it: &v1::PriceRate| {
        (&it.service_tier, it.min_context) != (&overlay.service_tier, overlay.min_context)
    };
    let has_other_tiers =
        !overlay.prices.is_empty() && model.is_some_and(|it| it.rates.iter().any(is_other));
    let view = store(&client, &args.write.request()?, &stored, next, output).await?;
    notes.iter().for_each(|note| output.note_always(note));
    if has_other_tiers {
        output.note(&format!(
            "the model's other tiers keep their prices: see `chancery price list --model {}`",
            plain(name)
        ));
    }
    Ok(view)
}

/// Says what the cache costs if the command sets the input's price and not the cache's.
fn left_out(model: &v1::ModelPrice, overlay: &Overlay) -> Vec<String> {
    let is_set = |it: &&v1::PriceRate| {
        (&it.service_tier, it.min_context) == (&overlay.service_tier, overlay.min_context)
            && it.starts_at <= now()
    };
    let rate = model
        .rates
        .iter()
        .rfind(is_set)
        .map(Rate::of)
        .unwrap_or_default();
    if !overlay.prices.iter().any(|(item, _)| *item == Item::Input) {
        return Vec::new();
    }
    let describe = |item| {
        format!(
            "--{} {}",
            item_name(item),
            Unit::Nanodollars.exact(rate.get(item))
        )
    };
    let (assumed, kept): (Vec<_>, Vec<_>) = [Item::Cached, Item::CacheWrite]
        .into_iter()
        .filter(|item| !rate.manual.has(*item) && rate.get(*item) > 0)
        .partition(|item| rate.assumed.has(*item));
    [(kept, "the other cache prices are"), (assumed, "cache prices are not known, so calls that use the cache are marked as partly priced, and charged")]
        .into_iter()
        .filter(|(items, _)| !items.is_empty())
        .map(|(items, what)| format!("{what}: {}", Vec::from_iter(items.into_iter().map(describe)).join(", ")))
        .collect()
}

impl SetArgs {
    fn overlay(&self) -> Result<Overlay, Failure> {
        let given = [
            (Item::Input, self.input),
            (Item::Output, self.output_tokens),
            (Item::Cached, self.cached),
            (Item::CacheWrite, self.cache_write),
            (Item::CacheWriteHour, self.cache_write_1h),
            (Item::InputAudio, self.input_audio),
            (Item::InputImage, self.input_image),
            (Item::InputVideo, self.input_video),
            (Item::CachedAudio, self.cached_audio),
            (Item::CachedImage, self.cached_image),
            (Item::OutputAudio, self.output_audio),
            (Item::OutputImage, self.output_image),
            (Item::OutputVideo, self.output_video),
            (Item::WebSearch, self.per_search),
            (Item::FileSearch, self.per_file_search),
            (Item::CodeExecution, self.per_code_execution),
            (Item::Request, self.per_request),
        ];
        let overlay = Overlay {
            service_tier: self
                .service_tier
                .as_deref()
                .unwrap_or_default()
                .to_ascii_lowercase(),
            min_context: self.above.map_or(0, |tokens| tokens + 1),
            prices: given
                .into_iter()
                .filter_map(|(item, price)| Some((item, price?)))
                .collect(),
            max_output: self.max_output,
            tokens_per_second: self.tokens_per_second,
        };
        overlay
            .check()
            .map_err(|why| Failure::usage(why).next("see `chancery price set --help`"))?;
        Ok(overlay)
    }
}
