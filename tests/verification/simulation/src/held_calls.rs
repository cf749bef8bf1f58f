//! An agent that retries its calls at every gateway, and an operator who approves each call once,
//! declines it, or withdraws the approval. Gateways read from any node, and crash at every step.

use chancery_authority::{CallAnswer, CallSpec, CallState, Command, Reason};
use chancery_credential::Revision;

use crate::{
    budgets::{CONNECTION, GATEWAYS},
    client::Client,
    unreliable::{delay_sometimes, is_faulty, read, send},
};

/// How often the agent makes a new call, in microseconds. It retries the previous one meanwhile.
const CALL_EVERY_US: u64 = 2_000_000;

/// The gateways must be registered.
pub fn start(client: &mut Client) {
    tokio::spawn(answer_calls(client.another()));
    for gateway in 0..GATEWAYS {
        let mut client = client.another();
        tokio::spawn(async move {
            while client.board.is_before_healing() {
                client.rest(50..600).await;
                let newest = client.oracle.lock().true_us / CALL_EVERY_US;
                let call = newest.saturating_sub(client.random.u64(0..2));
                attempt(&mut client, gateway, call).await;
            }
        });
    }
}

async fn answer_calls(mut client: Client) {
    while client.board.is_before_healing() {
        client.rest(100..700).await;
        let withdraws = is_faulty(&mut client);
        let wanted = if withdraws {
            CallState::Approved
        } else {
            CallState::Pending
        };
        let newest = read(&mut client, move |state| {
            let calls = state.held_calls_after(Revision(0));
            calls
                .filter(|it| it.state == wanted)
                .last()
                .map(|it| it.number)
        });
        let Some(number) = newest.await.flatten() else {
            continue;
        };
        let answer = match withdraws || client.random.u8(0..4) == 0 {
            true => CallAnswer::No,
            false => CallAnswer::Once,
        };
        if answer == CallAnswer::Once {
            client.oracle.lock().approving(number);
        }
        let outcome = client
            .write(Command::AnswerCall { number, answer }, 3)
            .await;
        if answer == CallAnswer::Once || !outcome.is_some_and(|it| it.verdict.is_ok()) {
            continue;
        }
        // A node reports success only if the call was not claimed first.
        let state = read(&mut client, move |state| {
            state.held_call(number).map(|it| it.state)
        });
        if state.await.flatten() == Some(CallState::Declined) {
            client.oracle.lock().declined(number);
        }
    }
}

/// One attempt to send a call. Returning early is a refusal or a crash.
async fn attempt(client: &mut Client, gateway: usize, call: u64) -> Option<()> {
    let held = read(client, move |state| {
        state.held_call_for(&spec(call)).cloned()
    });
    let Some(held) = held.await? else {
        let command = Command::HoldCall(Box::new(spec(call)));
        return send(client, gateway, command, Reason::HeldCallsFull)
            .await
            .map(drop);
    };
    // Only the claim decides, so a gateway may also try it on a wrong belief.
    if held.state != CallState::Approved && !is_faulty(client) {
        return None;
    }
    let (number, holder) = (held.number, client.random.u64(1..));
    let claim = |release| Command::ClaimCall {
        number,
        holder,
        release,
    };
    // The time to reserve the budget.
    client.rest(1..300).await;
    match send(client, gateway, claim(false), Reason::HeldCallChanged).await {
        Some(false) => {}
        _ if is_faulty(client) => {}
        Some(true) if !is_faulty(client) => {
            delay_sometimes(client).await;
            client.oracle.lock().sent(gateway, call, number);
        }
        _ => {
            send(client, gateway, claim(true), Reason::HeldCallChanged).await;
        }
    }
    Some(())
}

fn spec(call: u64) -> CallSpec {
    let mut digest = [0; 32];
    digest[..8].copy_from_slice(&call.to_be_bytes());
    // Several agents, so that unanswered requests do not fill the queue of one.
    let agent = format!("spiffe://example.org/caller-{}", call % 8);
    CallSpec {
        subject: agent.parse().expect("an ID"),
        actors: Vec::new(),
        owners: Vec::new(),
        sets: Vec::new(),
        connection: CONNECTION.parse().expect("a name"),
        digest,
        scope: digest,
        summary: format!("refunds.create(order={call})"),
        effect: String::new(),
        supersedes: false,
        headers: None,
    }
}
