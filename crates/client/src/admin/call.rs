//! A typed call that is ready to be sent.

use std::{fmt, ops::ControlFlow};

use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::{DecodeError, bytes::Bytes};

use super::unary;
use crate::{call::Idempotence, client::Client, error::Error};

pub(crate) type Decode<T> = fn(Bytes) -> Result<T, DecodeError>;

/// An idempotent call with the response `T`. Await it to send it, with the failover, retries and
/// errors of [`Client::call`].
///
/// ```no_run
/// # use chancery_client::{Client, Error, v1};
/// # async fn f(client: &Client) -> Result<(), Error> {
/// let page = client.list_agents(v1::ListRequest::default()).await?;
/// # Ok(()) }
/// ```
///
/// A [`Command`](crate::Command) converts into a `Call`, which fixes its request id.
#[must_use = "a call is not sent until it is awaited"]
pub struct Call<T> {
    client: Client,
    path: &'static str,
    /// The encoded request, or the error from generating a command's request id.
    request: Result<Bytes, Error>,
    decode: Decode<T>,
    idempotence: Idempotence,
    /// Whether the cluster version must be checked before the request is sent.
    pub(super) checks_version: bool,
}

impl<T: Default + Send> Call<T> {
    pub(crate) fn new(
        client: Client,
        path: &'static str,
        request: Result<Vec<u8>, Error>,
        decode: Decode<T>,
    ) -> Self {
        Self {
            client,
            path,
            request: request.map(Bytes::from),
            decode,
            idempotence: Idempotence::Repeatable,
            checks_version: false,
        }
    }

    /// The client that sends the call.
    #[must_use]
    pub const fn client(&self) -> &Client {
        &self.client
    }

    /// Overrides the default, [`Idempotence::Repeatable`].
    pub fn idempotence(mut self, idempotence: Idempotence) -> Self {
        self.idempotence = idempotence;
        self
    }

    /// Sends the call without a deadline. Every few seconds, `waits` is called with the reason for
    /// the delay, and can cancel the call.
    ///
    /// # Errors
    /// As [`Client::call_until_answered`].
    pub async fn until_answered(
        self,
        waits: impl FnMut(&Error) -> ControlFlow<()>,
    ) -> Result<T, Error> {
        let client = self.client.with_short_deadline();
        let round = |idempotence| self.send(&client, idempotence);
        crate::until_answered::repeat(self.idempotence, round, waits).await
    }

    async fn send(&self, client: &Client, idempotence: Idempotence) -> Result<T, Error> {
        let request = self.request.as_ref().map_err(Error::clone)?;
        if self.checks_version {
            client
                .check_cluster_version()
                .await
                .map_err(|error| match error {
                    // An earlier copy of the command may still have been executed.
                    Error::Unavailable { last, .. } if idempotence == Idempotence::Repeated => {
                        Error::Unknown { last }
                    }
                    error => error,
                })?;
        }
        let response = Mutex::new(T::default());
        let accept = |bytes| (self.decode)(bytes).map(|decoded| *response.lock() = decoded);
        unary::send(client, idempotence, self.path, request, &accept).await?;
        Ok(response.into_inner())
    }
}

impl<T: Default + Send + 'static> IntoFuture for Call<T> {
    type Output = Result<T, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { self.send(&self.client, self.idempotence).await })
    }
}

/// Omits the request, which may contain a token.
impl<T> fmt::Debug for Call<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call")
            .field("path", &self.path)
            .finish_non_exhaustive()
    }
}
