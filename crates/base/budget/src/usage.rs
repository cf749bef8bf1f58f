//! What a model call uses, independently of the provider's format.

use chancery_wire::v1::PriceItem as Item;

/// The usage that a response reports, or an estimate of it. `input`, `cached`, `cache_write` and
/// `output` do not overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The model's name, or empty if it is unknown.
    pub model: String,
    /// The service tier, such as `priority`, `flex` or `fast`, or empty if none is stated.
    pub service_tier: String,
    /// Input tokens that were neither read from the cache nor written to it.
    pub input: u64,
    /// Input tokens that were read from the cache.
    pub cached: u64,
    /// Input tokens that were written to the cache.
    pub cache_write: u64,
    /// Output tokens, including reasoning.
    pub output: u64,
    /// The part of `cache_write` that is cached for an hour or longer.
    pub cache_write_1h: u64,
    /// The part of `input` that is audio.
    pub input_audio: u64,
    /// The part of `input` that is images or documents.
    pub input_image: u64,
    /// The part of `input` that is video.
    pub input_video: u64,
    /// The part of `cached` that is audio.
    pub cached_audio: u64,
    /// The part of `cached` that is images, documents or video.
    pub cached_image: u64,
    /// The part of `output` that is audio.
    pub output_audio: u64,
    /// The part of `output` that is images.
    pub output_image: u64,
    /// The part of `output` that is video.
    pub output_video: u64,
    /// Web searches that the provider ran.
    pub web_searches: u64,
    /// Searches in files that the provider stores.
    pub file_searches: u64,
    /// 1 if the provider ran code.
    pub code_executions: u64,
    /// What the provider adds to its prices, such as for inference in one country.
    pub surcharge_percent: u64,
    /// Whether the response reported something that the other fields may not cover.
    pub is_partial: bool,
    /// What the provider says that it bills, in nanodollars.
    pub billed: Option<u64>,
    /// What the models of the provider's tools used in addition, such as to draw an image.
    pub tools: Vec<Self>,
    /// The same tokens, split by model run, if the provider reports that. Each run can have its own
    /// model and context tier.
    pub iterations: Vec<Self>,
}

impl Usage {
    /// All input tokens, cached or not. This number selects the context tier.
    #[must_use]
    pub const fn context(&self) -> u64 {
        self.input
            .saturating_add(self.cached)
            .saturating_add(self.cache_write)
    }

    /// What a token budget is charged.
    #[must_use]
    pub fn tokens(&self) -> u64 {
        let own = self.context().saturating_add(self.output);
        self.tools
            .iter()
            .map(Self::tokens)
            .fold(own, u64::saturating_add)
    }

    /// How much of each item was used. The counts do not overlap.
    pub(crate) fn counts(&self) -> [(Item, u64); 16] {
        let rest = |whole, parts: &[u64]| parts.iter().copied().fold(whole, u64::saturating_sub);
        [
            (
                Item::Input,
                rest(
                    self.input,
                    &[self.input_audio, self.input_image, self.input_video],
                ),
            ),
            (Item::InputAudio, self.input_audio),
            (Item::InputImage, self.input_image),
            (Item::InputVideo, self.input_video),
            (
                Item::Cached,
                rest(self.cached, &[self.cached_audio, self.cached_image]),
            ),
            (Item::CachedAudio, self.cached_audio),
            (Item::CachedImage, self.cached_image),
            (
                Item::CacheWrite,
                rest(self.cache_write, &[self.cache_write_1h]),
            ),
            (Item::CacheWriteHour, self.cache_write_1h),
            (
                Item::Output,
                rest(
                    self.output,
                    &[self.output_audio, self.output_image, self.output_video],
                ),
            ),
            (Item::OutputAudio, self.output_audio),
            (Item::OutputImage, self.output_image),
            (Item::OutputVideo, self.output_video),
            (Item::WebSearch, self.web_searches),
            (Item::FileSearch, self.file_searches),
            (Item::CodeExecution, self.code_executions),
        ]
    }
}
