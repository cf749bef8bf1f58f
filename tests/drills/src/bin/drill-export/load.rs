//! The calls of 10,000 agents as a gateway reports them: 50% model calls, 44% reads, 5% pushes that
//! are recorded in advance, and 1% refusals. No two calls share a record.

use chancery_client::v1;
use chancery_tests::calls::now_ms;
use fastrand::Rng;

pub const BATCH: u64 = 200;
/// The calls that 10,000 agents make at the design load while a token lasts five minutes.
const CALLS_PER_TOKEN_LIFETIME: u64 = 28_000 * 300;

pub struct Load {
    rng: Rng,
    sequence: u64,
    /// The results of the previous batch's pushes.
    results: Vec<v1::DetailedCalls>,
    pub calls: u64,
    pub duration_ms: u64,
    pub cost_nanodollars: u64,
}

impl Load {
    pub fn new() -> Self {
        Self {
            rng: Rng::with_seed(1),
            sequence: 0,
            results: Vec::new(),
            calls: 0,
            duration_ms: 0,
            cost_nanodollars: 0,
        }
    }

    /// A batch with this many new calls.
    pub fn batch(&mut self, calls: u64) -> v1::RecordCallsRequest {
        self.sequence += 1;
        let mut batch = v1::RecordCallsRequest::default();
        (batch.process, batch.sequence, batch.time_ms) = (1, self.sequence, now_ms());
        batch.tokens = std::mem::take(&mut self.results);
        for _ in 0..calls {
            batch.tokens.push(self.call(batch.time_ms));
        }
        batch
    }

    fn call(&mut self, now_ms: u64) -> v1::DetailedCalls {
        self.calls += 1;
        // The guide's queries ask about this agent and its repository.
        let agent = if self.calls <= 100 {
            0
        } else {
            self.rng.u64(1..10_000)
        };
        let (name, repo) = match agent {
            0 => ("coder".to_owned(), "acme/app".to_owned()),
            _ => (
                format!("agent-{agent}"),
                format!("acme/app-{}", agent % 500),
            ),
        };
        let kind = self.calls % 100;
        let mut details = v1::CallDetails {
            owners: vec![format!("team-{}", agent % 100)],
            ..Default::default()
        };
        (details.status, details.duration_ms) = (200, self.rng.u32(20..5_000));
        self.duration_ms += u64::from(details.duration_ms);
        let (connection, method, operation) = match kind {
            0..50 => (
                "openai",
                "POST",
                operation("generate", "model", "gpt-5-mini"),
            ),
            50..94 => ("github", "GET", operation("contents.read", "repo", &repo)),
            94..99 => ("github", "POST", operation("contents.write", "repo", &repo)),
            _ => ("github", "PUT", operation("pulls.merge", "repo", &repo)),
        };
        let mut call = v1::DetailedCall {
            time_ms: now_ms - self.rng.u64(..1_000),
            count: 1,
            method: method.to_owned(),
            tool: operation.name.clone(),
            outcome: v1::CallOutcome::Accepted.into(),
            ..v1::DetailedCall::default()
        };
        (details.host, details.operations) = (format!("api.{connection}.com"), vec![operation]);
        details.usage = (kind < 50).then(|| self.usage());
        details.is_change = kind >= 94;
        if kind == 99 {
            call.set_outcome(v1::CallOutcome::Refused);
            (call.reason, details.status) = ("CALL_NOT_GRANTED".to_owned(), 0);
        }
        let generation = self.calls / CALLS_PER_TOKEN_LIFETIME;
        let mut id = Rng::with_seed((generation << 32) + 2 * agent + u64::from(kind < 50));
        let token = v1::CallToken {
            audience: format!("connection:{connection}"),
            token_id: "AAAAAQ"
                .chars()
                .chain((0..16).map(|_| id.alphanumeric()))
                .collect(),
            subject: format!("spiffe://example.org/{name}"),
            actors: Vec::new(),
            instance: 1_000 + agent,
        };
        let entry = |details| v1::DetailedCalls {
            token: Some(token.clone()),
            calls: vec![v1::DetailedCall {
                details: Some(details),
                ..call.clone()
            }],
        };
        if (94..99).contains(&kind) {
            details.number = self.calls;
            self.results.push(entry(details.clone()));
            (details.is_pending, details.status, details.duration_ms) = (true, 0, 0);
        }
        entry(details)
    }

    fn usage(&mut self) -> v1::CallUsage {
        let mut usage = v1::CallUsage {
            model: "gpt-5-mini".to_owned(),
            ..Default::default()
        };
        usage.input_tokens = self.rng.u64(10..5_000);
        usage.cached_tokens = 128 * self.rng.u64(..400);
        usage.output_tokens = self.rng.u64(1..2_000);
        let cost =
            250 * usage.input_tokens + 25 * usage.cached_tokens + 2_000 * usage.output_tokens;
        usage.cost_nanodollars = Some(cost);
        self.cost_nanodollars += cost;
        usage
    }
}

fn operation(name: &str, argument: &str, value: &str) -> v1::CallOperation {
    let mut resource = v1::CallResource::default();
    (resource.name, resource.value) = (argument.to_owned(), value.to_owned());
    let mut operation = v1::CallOperation::default();
    (operation.name, operation.resources) = (name.to_owned(), vec![resource]);
    operation
}
