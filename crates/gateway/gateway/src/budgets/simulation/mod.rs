//! Agents spend five dollars through two gateways, in simulated time. The gateways' accounts, leasing,
//! estimates and meters are the real ones, and so is the cluster's ledger.

mod provider;

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use chancery_authority::{
    BudgetLedger, BudgetPeriod, OverdraftClaim, OverdraftState, ReservationRule, SliceReport,
};
use chancery_budget::{DOLLAR, Unit};
use chancery_client::v1;
use chancery_connection::{Refusal, Target, operations::Api};
use chancery_credential::Revision;
use fastrand::Rng;
use http::{HeaderMap, Method, Response};
use parking_lot::Mutex;
use tokio::{
    task::JoinSet,
    time::{Instant, interval_at, sleep, sleep_until},
};

use self::provider::{Call, PRICES, Running};
use super::{Budgets, Funds};
use crate::{
    metering::{BodyMeter, Endpoint, Estimate, FUNDING_INTERVAL, LazyObject, Meter},
    request::stages::tests::claims,
    telemetry::Telemetry,
};

const LIMIT: u64 = 5 * DOLLAR;
const SEEDS: u64 = 40;
const DAY: Duration = Duration::from_secs(86_400);

/// The clock of the budgets in every test of this crate. It follows Tokio's, which a test can pause.
pub(super) fn now() -> Duration {
    static START: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);
    Instant::now().into_std().saturating_duration_since(*START)
}

struct World {
    began: Instant,
    rng: Mutex<Rng>,
    ledger: Mutex<BudgetLedger>,
    gateways: Mutex<Vec<Arc<Budgets>>>,
    tally: Mutex<Tally>,
}

#[derive(Clone, Debug, Default)]
struct Tally {
    billed: u64,
    dearest_call: u64,
    charged: u64,
    completed: u64,
    cut: u64,
    /// What was charged and billed for each call without final usage.
    estimates: Vec<(u64, u64)>,
    /// The least that was charged or reserved when a call got `BUDGET_EXHAUSTED`.
    used_at_refusal: Option<u64>,
}

impl World {
    fn new(seed: u64, reservation: ReservationRule) -> Arc<Self> {
        Arc::new(Self {
            began: Instant::now(),
            rng: Mutex::new(Rng::with_seed(seed)),
            ledger: Mutex::new(BudgetLedger {
                reservation,
                ..BudgetLedger::new(BudgetPeriod::Day, LIMIT)
            }),
            gateways: Mutex::default(),
            tally: Mutex::default(),
        })
    }

    async fn lease(
        self: Arc<Self>,
        request: v1::LeaseBudgetsRequest,
    ) -> Result<v1::LeaseBudgetsResponse, String> {
        let delay = Duration::from_millis(self.rng.lock().u64(2..40));
        sleep(delay).await;
        let leases = request
            .reports
            .iter()
            .map(|report| self.apply(report))
            .collect();
        sleep(delay).await;
        match self.rng.lock().u8(..50) {
            0 => Err("the response was lost".to_owned()),
            _ => Ok(v1::LeaseBudgetsResponse { leases }),
        }
    }

    fn apply(&self, report: &v1::SliceReport) -> v1::SliceLease {
        let (mut ledger, now_ms) = (self.ledger.lock(), self.began.elapsed().as_millis() as u64);
        let claims = [
            OverdraftClaim::None,
            OverdraftClaim::Wanted,
            OverdraftClaim::InUse,
        ];
        let v1::SliceReport {
            budget,
            slice,
            sequence,
            spent,
            wanted,
            needed,
            is_new,
            ..
        } = *report;
        let (budget, overdraft) = (Revision(budget), claims[report.overdraft() as usize]);
        ledger.report(
            &SliceReport {
                budget,
                slice,
                sequence,
                spent,
                wanted,
                needed,
                is_new,
                overdraft,
                person: None,
            },
            2,
            now_ms,
        );
        let lease = ledger.lease(slice, now_ms);
        let states = [
            OverdraftState::Unavailable,
            OverdraftState::Available,
            OverdraftState::Granted,
        ];
        v1::SliceLease {
            size: lease.size,
            sequence: lease.sequence,
            unleased: lease.unleased,
            left: lease.left,
            resets_ms: lease.resets_ms,
            resets_in: (DAY - self.began.elapsed()).try_into().ok(),
            overdraft: states
                .iter()
                .position(|it| *it == lease.overdraft)
                .map(|it| it as i32),
        }
    }

    /// Returns whether the agent should give up.
    fn note(&self, refusal: &Refusal) -> bool {
        if refusal.reason != "BUDGET_EXHAUSTED" {
            return false;
        }
        let reserved =
            |gateway: &Arc<Budgets>| gateway.table.read().by_id[&1].account.lock().reserved();
        let reserved: u64 = self.gateways.lock().iter().map(reserved).sum();
        let mut tally = self.tally.lock();
        tally.used_at_refusal = Some(
            tally
                .used_at_refusal
                .unwrap_or(u64::MAX)
                .min(tally.charged + reserved),
        );
        true
    }
}

fn gateway(rule: v1::ReservationRule) -> Arc<Budgets> {
    let [input, cached, output] = PRICES.map(|it| it * 1_000_000);
    let model = v1::ModelPrice {
        name: "large".to_owned(),
        patterns: vec!["large".to_owned()],
        rates: vec![v1::PriceRate {
            input,
            cached,
            output,
            ..Default::default()
        }],
        ..Default::default()
    };
    let key = v1::BudgetKey {
        connection: "api".to_owned(),
        subject: Some(v1::budget_key::Subject::Agent(claims("").sub.to_string())),
        unit: Unit::Nanodollars.number(),
        period: v1::BudgetPeriod::Day.into(),
    };
    let budget = v1::Budget {
        key: Some(key),
        limit: LIMIT,
        id: 1,
        usage: None,
        reservation: Some(rule.into()),
        is_default: None,
    };
    let configuration = v1::WatchConfigurationResponse {
        registry: Some(v1::WatchConnectionsResponse {
            budgets: vec![budget],
            ..Default::default()
        }),
        requirements: vec![v1::ConnectionRequirements {
            connection: "api".to_owned(),
            is_model_api: true,
            ..Default::default()
        }],
        prices: vec![v1::PriceList {
            connection: "api".to_owned(),
            models: vec![model],
            ..Default::default()
        }],
        ..Default::default()
    };
    let budgets = Arc::new(Budgets::default());
    budgets.update(&configuration, &Telemetry::new().unwrap());
    budgets
}

/// Takes a call through a gateway, as its stages and its response body do. Returns whether to give up.
async fn make(call: &Call, gateway: &Budgets, world: &Arc<World>) -> bool {
    let (path, body) = call.request();
    let Endpoint::Countable(operation) =
        Endpoint::of(&Api::default(), &Method::POST, "api.test", path, false)
    else {
        unreachable!()
    };
    let target = Target::parse(path).unwrap();
    let mut estimate = Estimate::of_request(
        operation,
        "api.test",
        target,
        &HeaderMap::new(),
        &LazyObject::new(body.as_bytes()),
    )
    .unwrap();
    let charge = match gateway
        .covering("api", &claims(""))
        .reserve(Some(&mut estimate))
        .await
    {
        Ok(charge) => charge,
        Err(refusal) => return world.note(&refusal),
    };
    let (mut meter, mut running) = (
        Meter::new(operation.format, estimate, charge, None),
        Running::new(call, world),
    );
    let content_type = if call.is_stream {
        "text/event-stream"
    } else {
        "application/json"
    };
    let head = Response::builder()
        .header("content-type", content_type)
        .body(());
    let mut body = BodyMeter::new(&mut meter, &mut head.unwrap().into_parts().0, false);
    let mut ticks = interval_at(Instant::now() + FUNDING_INTERVAL, FUNDING_INTERVAL);
    let mut funds = Funds::Ahead;
    while let Some(&(at, _)) = running
        .response
        .front()
        .filter(|_| !matches!(funds, Funds::Refused(_)))
    {
        let give_up_after = call
            .hang_up_after
            .map_or(DAY, |after| after + meter.read_on_for().unwrap());
        funds = tokio::select! {
            biased;
            () = sleep_until(running.sent_at + give_up_after) => break,
            _ = ticks.tick() => meter.fund(),
            () = sleep_until(running.sent_at + at), if !matches!(funds, Funds::Paused) => {
                let (_, part) = running.response.pop_front().unwrap();
                body.pass(&mut meter, part.into(), running.response.is_empty());
                meter.fund_if_due()
            }
        };
    }
    let gives_up = matches!(&funds, Funds::Refused(refusal) if world.note(refusal));
    let (settled, billed) = (meter.settle(0).unwrap(), running.bill());
    let (mut tally, charged) = (world.tally.lock(), settled.cost.unwrap().nanodollars);
    tally.charged += charged;
    tally.cut += u64::from(matches!(funds, Funds::Refused(_)));
    if settled.is_estimate {
        tally.estimates.push((charged, billed));
    } else {
        assert_eq!(charged, billed, "{call:?}");
        tally.completed += 1;
    }
    drop(tally);
    gives_up
}

/// Runs a gateway and its agents, until each has been told that the budget is exhausted.
async fn serve(world: Arc<World>, rule: v1::ReservationRule, seed: u64, agents: u64) {
    let (gateway, mut tasks, mut leasing) = (gateway(rule), JoinSet::new(), JoinSet::new());
    world.gateways.lock().push(gateway.clone());
    leasing.spawn({
        let (gateway, world) = (gateway.clone(), world.clone());
        async move {
            gateway
                .lease_with(|request| world.clone().lease(request))
                .await
        }
    });
    for _ in 0..agents {
        let (gateway, world) = (gateway.clone(), world.clone());
        let mut rng = world.rng.lock().fork();
        tasks.spawn(async move {
            // A seed's agents all stream, never stream or do either, and likewise state a maximum.
            let habit =
                |rng: &mut Rng, choice: u64| [true, false, rng.bool()][(choice % 3) as usize];
            loop {
                let (is_stream, has_maximum) = (habit(&mut rng, seed), habit(&mut rng, seed / 3));
                if make(
                    &Call::random(&mut rng, is_stream, has_maximum),
                    &gateway,
                    &world,
                )
                .await
                {
                    return;
                }
                sleep(Duration::from_millis(rng.u64(..3_000))).await;
            }
        });
    }
    tasks.join_all().await;
    // An idle gateway returns its slice.
    sleep(Duration::from_secs(70)).await;
}

fn simulate(seed: u64, rule: (ReservationRule, v1::ReservationRule), has_crashes: bool) -> Tally {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build();
    let world = runtime.unwrap().block_on(async {
        let world = World::new(seed, rule.0);
        let agents = if (seed / 9).is_multiple_of(2) { 50 } else { 3 };
        let run = async |crashes: u64| {
            for _ in 0..crashes {
                let life = Duration::from_millis(world.rng.lock().u64(..40_000));
                let _ =
                    tokio::time::timeout(life, serve(world.clone(), rule.1, seed, agents)).await;
            }
            serve(world.clone(), rule.1, seed, agents).await;
        };
        let crashes = u64::from(has_crashes);
        let both = async { tokio::join!(run(crashes), run(2 * crashes)) };
        tokio::time::timeout(DAY / 4, both)
            .await
            .expect("the agents were never refused");
        world
    });
    world.tally.lock().clone()
}

const INCREMENTAL: (ReservationRule, v1::ReservationRule) = (
    ReservationRule::Incremental,
    v1::ReservationRule::Incremental,
);

fn percent(part: u64, whole: u64) -> u64 {
    part * 100 / whole.max(1)
}

#[test]
fn the_bill_exceeds_the_budget_by_at_most_a_tenth_plus_one_call() {
    for has_crashes in [false, true] {
        let tallies =
            Vec::from_iter((0..SEEDS).map(|seed| simulate(seed, INCREMENTAL, has_crashes)));
        for (seed, tally) in tallies.iter().enumerate() {
            assert!(
                tally.billed <= LIMIT + LIMIT / 10 + tally.dearest_call,
                "seed {seed}: {tally:?}"
            );
            assert!(
                has_crashes || tally.used_at_refusal >= Some(LIMIT * 8 / 10),
                "seed {seed}: {tally:?}"
            );
        }
        let bills = Vec::from_iter(tallies.iter().map(|it| percent(it.billed, LIMIT)));
        let estimates = || tallies.iter().flat_map(|it| &it.estimates);
        let mut ratios =
            Vec::from_iter(estimates().map(|&(charged, billed)| percent(charged, billed)));
        ratios.sort_unstable();
        let (completed, cut) = tallies
            .iter()
            .fold((0, 0), |sum, it| (sum.0 + it.completed, sum.1 + it.cut));
        assert!(completed > 0 && cut > 0 && ratios.len() as u64 > cut);
        println!(
            "crashes: {has_crashes}; bills in percent of the budget: {bills:?}\n\
             first refusal at {:?} %; {completed} calls completed, {cut} were cut\n\
             {} estimates in percent of the bill: least {}, median {}, 95th percentile {}, all together {}",
            tallies
                .iter()
                .flat_map(|it| it.used_at_refusal)
                .min()
                .map(|it| percent(it, LIMIT)),
            ratios.len(),
            ratios[0],
            ratios[ratios.len() / 2],
            ratios[ratios.len() * 95 / 100],
            percent(
                estimates().map(|it| it.0).sum(),
                estimates().map(|it| it.1).sum()
            ),
        );
    }
}

#[test]
fn the_bill_stays_within_a_budget_that_reserves_the_worst_case() {
    for seed in 0..SEEDS / 2 {
        let tally = simulate(
            seed,
            (ReservationRule::WorstCase, v1::ReservationRule::WorstCase),
            seed % 2 == 1,
        );
        assert!(
            tally.billed <= LIMIT && tally.cut == 0,
            "seed {seed}: {tally:?}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn parallel_streams_that_the_budget_can_pay_for_all_complete() {
    let (world, gateway) = (World::new(0, INCREMENTAL.0), gateway(INCREMENTAL.1));
    let calls = (0..30).map(|seed| {
        let (call, gateway, world) = (
            Call::with_cached_context(&mut Rng::with_seed(seed)),
            &gateway,
            &world,
        );
        async move { make(&call, gateway, world).await }
    });
    tokio::select! {
        () = gateway.lease_with(|request| world.clone().lease(request)) => unreachable!(),
        gave_up = futures::future::join_all(calls) => assert!(!gave_up.contains(&true)),
    }
    let tally = world.tally.lock();
    assert!(
        tally.cut == 0 && tally.completed > 20 && tally.charged == tally.billed,
        "{tally:?}"
    );
}
