//! Verifiers of the SDK, in the harness's own process, which follow the cluster and validate tokens
//! themselves.

use std::{sync::Arc, time::Duration};

use chancery_client::{Expectations, Proof, Rejected, Verifier, VerifierConfig};
use fastrand::Rng;

use super::{IMPATIENT, Load};
use crate::{
    agent::AUDIENCE,
    history::{Moment, Operation, OperationKind, Responder, Seen},
};

impl Load {
    /// Runs an SDK verifier that checks tokens and records its verdicts until the load ends.
    /// `number` selects its preferred node.
    pub(super) async fn verify_in(self: Arc<Self>, number: u32, seed: u64) {
        let count = self.apis.len();
        let first = usize::try_from(number).unwrap();
        let positions: Vec<usize> = (0..count).map(|at| (first + at) % count).collect();
        let client = self.client(&positions, self.operator(), IMPATIENT);
        // Wait only briefly to catch up, so that the verifier answers quickly.
        let config = VerifierConfig {
            catch_up: Duration::from_millis(500),
            ..VerifierConfig::default()
        };
        let verifier = Verifier::follow(&client, config);
        let expected = Expectations::of(AUDIENCE.parse().unwrap());
        let session = self.recorder.session();
        let mut rng = Rng::with_seed(seed);
        let mut intervals = Self::intervals(self.intervals.check);
        while !self.recorder.is_over() {
            intervals.tick().await;
            let Some(token) = self.choose(&mut rng) else {
                continue;
            };
            let proof = Proof {
                certificate: Some(token.thumbprint()),
            };
            let begun = Moment::now();
            let verdict = verifier.verify(&token.token, &expected, &proof).await;
            let (deed, seen) = match verdict {
                Ok(accepted) => {
                    let standing = accepted.standing();
                    let seen = Seen {
                        revision: standing.revision.0,
                        age: Some(standing.age),
                    };
                    (OperationKind::Accepted { token: token.id }, Some(seen))
                }
                Err(Rejected::Refused(_)) => (OperationKind::Rejected { token: token.id }, None),
                Err(_) => continue,
            };
            self.recorder.note(Operation {
                session,
                place: Responder::Verifier(number),
                begun,
                asked: begun,
                ended: Some(Moment::now()),
                seen,
                deed,
            });
        }
    }
}
