//! What a model call uses, independently of the provider's format.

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
    /// The part of `cache_write` that is cached for an hour.
    pub cache_write_1h: u64,
    /// The part of `input` that is audio.
    pub input_audio: u64,
    /// The part of `output` that is audio.
    pub output_audio: u64,
    /// The part of `output` that is images.
    pub output_image: u64,
    /// Web searches that the provider ran.
    pub web_searches: u64,
    /// What the provider says that it bills, in nanodollars, or 0.
    pub billed: u64,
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
    pub const fn tokens(&self) -> u64 {
        self.context().saturating_add(self.output)
    }
}
