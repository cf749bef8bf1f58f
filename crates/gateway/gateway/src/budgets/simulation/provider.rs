//! A model provider that keeps its own bill, and the calls that agents make to it.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use fastrand::Rng;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::World;

/// Nanodollars for a token of input, cached input and output.
pub(super) const PRICES: [u64; 3] = [5_000, 500, 25_000];
const TOKENS_PER_EVENT: u64 = 25;

#[derive(Clone, Debug)]
pub(super) struct Call {
    pub(super) is_anthropic: bool,
    pub(super) is_stream: bool,
    pub(super) max_output: Option<u64>,
    pub(super) hang_up_after: Option<Duration>,
    input: u64,
    cached: u64,
    reasoning: u64,
    output: u64,
    tenths_of_bytes_per_token: u64,
    tokens_per_second: u64,
    prefill: Duration,
}

impl Call {
    pub(super) fn random(rng: &mut Rng, is_stream: bool, has_maximum: bool) -> Self {
        let input = if rng.u8(..10) == 0 {
            rng.u64(20_000..60_000)
        } else {
            rng.u64(50..4_000)
        };
        let reasoning = if rng.bool() { rng.u64(..6_000) } else { 0 };
        let max_output = has_maximum.then(|| rng.choice([8_192, 32_000, 128_000]).unwrap());
        Self {
            is_anthropic: has_maximum && rng.bool(),
            is_stream,
            max_output,
            hang_up_after: (rng.u8(..4) == 0).then(|| Duration::from_millis(rng.u64(..30_000))),
            input,
            cached: if rng.bool() { input * 9 / 10 } else { 0 },
            reasoning,
            output: (reasoning + rng.u64(20..4_000)).min(max_output.unwrap_or(u64::MAX)),
            tenths_of_bytes_per_token: rng.u64(30..45),
            tokens_per_second: rng.u64(40..=200),
            prefill: Duration::from_millis(rng.u64(200..2_000)),
        }
    }

    /// A subagent's call: a long context, nearly all of it cached, which the provider says only at the end.
    pub(super) fn with_cached_context(rng: &mut Rng) -> Self {
        Self {
            is_anthropic: false,
            hang_up_after: None,
            input: 40_000,
            cached: 39_000,
            reasoning: 0,
            output: 2_400,
            ..Self::random(rng, true, true)
        }
    }

    fn text(&self, tokens: u64) -> String {
        "x".repeat((tokens * self.tenths_of_bytes_per_token / 10) as usize)
    }

    pub(super) fn request(&self) -> (&'static str, String) {
        let body = json!({"model": "large", "stream": self.is_stream, "max_tokens": self.max_output,
            "messages": [{"role": "user", "content": self.text(self.input)}]});
        (
            if self.is_anthropic {
                "/v1/messages"
            } else {
                "/v1/chat/completions"
            },
            body.to_string(),
        )
    }

    fn time_of(&self, tokens: u64) -> Duration {
        self.prefill + Duration::from_millis(tokens * 1_000 / self.tokens_per_second)
    }

    fn usage(&self, output: u64) -> Value {
        match self.is_anthropic {
            true => {
                json!({"input_tokens": self.input - self.cached, "cache_read_input_tokens": self.cached, "output_tokens": output})
            }
            false => {
                json!({"prompt_tokens": self.input, "prompt_tokens_details": {"cached_tokens": self.cached}, "completion_tokens": output})
            }
        }
    }

    /// The parts of the response, each with its time. Anthropic summarizes its reasoning.
    fn response(&self) -> VecDeque<(Duration, String)> {
        let (end, usage) = (self.time_of(self.output), self.usage(self.output));
        if !self.is_stream {
            return [(end, json!({"usage": usage}).to_string())].into();
        }
        let mut events = Vec::new();
        if self.is_anthropic {
            events.push((
                self.prefill,
                json!({"type": "message_start", "message": {"usage": self.usage(1)}}),
            ));
        }
        for tokens in (TOKENS_PER_EVENT..=self.output).step_by(TOKENS_PER_EVENT as usize) {
            let text = self.text(TOKENS_PER_EVENT);
            events.push((
                self.time_of(tokens),
                match (self.is_anthropic, tokens <= self.reasoning) {
                    (true, true) => {
                        json!({"type": "content_block_delta", "delta": {"thinking": "Hm."}})
                    }
                    (true, false) => {
                        json!({"type": "content_block_delta", "delta": {"text": text}})
                    }
                    (false, true) => continue,
                    (false, false) => json!({"choices": [{"delta": {"content": text}}]}),
                },
            ));
        }
        events.push((
            end,
            match self.is_anthropic {
                true => json!({"type": "message_delta", "usage": usage}),
                false => json!({"choices": [], "usage": usage}),
            },
        ));
        events
            .into_iter()
            .map(|(at, event)| (at, format!("data: {event}\n\n")))
            .collect()
    }
}

/// A call at the provider. It generates whether or not anybody reads, and is billed when it is dropped:
/// a stream for the tokens until then, and any other call in full.
pub(super) struct Running {
    call: Call,
    world: Arc<World>,
    pub(super) sent_at: Instant,
    pub(super) response: VecDeque<(Duration, String)>,
}

impl Running {
    pub(super) fn new(call: &Call, world: &Arc<World>) -> Self {
        Self {
            call: call.clone(),
            world: world.clone(),
            sent_at: Instant::now(),
            response: call.response(),
        }
    }

    pub(super) fn bill(&self) -> u64 {
        let (call, elapsed) = (&self.call, self.sent_at.elapsed());
        let output = match call.is_stream && elapsed < call.time_of(call.output) {
            true => {
                elapsed.saturating_sub(call.prefill).as_millis() as u64 * call.tokens_per_second
                    / 1_000
            }
            false => call.output,
        };
        (call.input - call.cached) * PRICES[0] + call.cached * PRICES[1] + output * PRICES[2]
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let mut tally = self.world.tally.lock();
        tally.billed += self.bill();
        tally.dearest_call = tally.dearest_call.max(self.bill());
    }
}
