//! Requests of one stream that arrived together. They share one scheduler permit, and their
//! responses are sent together.

use tonic::Status;

/// Consecutive requests of a stream.
pub(super) struct RequestBatch<T> {
    /// The requests in order. An `Err` is an unreadable message, which ends the stream.
    pub requests: Vec<Result<T, Status>>,
    /// Whether these requests must wait for a `min_revision` that this node had not applied when
    /// they arrived.
    pub(crate) waits: bool,
}

/// Splits requests that arrived together into batches, in their order: requests that have to wait
/// delay none that came before them.
pub(super) fn request_batches<T>(
    requests: Vec<Result<T, Status>>,
    waits: impl Fn(&T) -> bool,
) -> Vec<RequestBatch<T>> {
    if !requests.iter().flatten().any(&waits) {
        let waits = false;
        return vec![RequestBatch { requests, waits }];
    }
    let mut request_batches: Vec<RequestBatch<T>> = Vec::new();
    for request in requests {
        let waits = request.as_ref().is_ok_and(&waits);
        match request_batches.last_mut() {
            Some(request_batch) if request_batch.waits == waits => {
                request_batch.requests.push(request)
            }
            _ => request_batches.push(RequestBatch {
                requests: vec![request],
                waits,
            }),
        }
    }
    request_batches
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_that_came_together_are_answered_together_unless_one_has_to_wait() {
        let requests = [
            (1, ""),
            (2, "now"),
            (3, "later"),
            (4, "later"),
            (5, ""),
            (6, ""),
        ];
        let mut requests: Vec<_> = requests.map(Ok).into();
        requests.push(Err(Status::internal("cannot be read")));
        let number = |request: &Result<(u64, &str), Status>| {
            request.as_ref().map_or(0, |(number, _)| *number)
        };
        let request_batches: Vec<Vec<u64>> =
            request_batches(requests, |(_, state)| *state == "later")
                .iter()
                .map(|request_batch| request_batch.requests.iter().map(number).collect())
                .collect();
        assert_eq!(request_batches, [[1, 2].as_slice(), &[3, 4], &[5, 6, 0]]);
    }
}
