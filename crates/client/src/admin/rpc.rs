//! One call for every RPC, with today's types.

use chancery_wire::api;
use futures::future::BoxFuture;
use prost::Message;
use tonic::Streaming;

use crate::{Call, Client, Command, Error};

/// A request of today's API. Its type determines the RPC.
pub trait Rpc {
    /// A [`Command`] if the request has `meta`, a future of a stream if the response is one, or else
    /// a [`Call`].
    type Prepared;

    /// Prepares to send this request through `client`.
    fn prepare(self, client: &Client) -> Self::Prepared;
}

impl Client {
    /// Prepares the RPC that takes `request`. Await the result to send it.
    #[doc(hidden)]
    pub fn send<R: Rpc>(&self, request: R) -> R::Prepared {
        request.prepare(self)
    }
}

macro_rules! implement {
    (Call, $request:ident, $response:ident, $path:literal) => {
        impl Rpc for api::$request {
            type Prepared = Call<api::$response>;

            #[inline]
            fn prepare(self, client: &Client) -> Self::Prepared {
                let request = Ok(self.encode_to_vec());
                Call::new(client.clone(), $path, request, Message::decode)
            }
        }
    };
    (Command, $request:ident, $response:ident, $path:literal) => {
        impl Rpc for api::$request {
            type Prepared = Command<api::$response>;

            #[inline]
            fn prepare(mut self, client: &Client) -> Self::Prepared {
                let meta = self.meta.take().unwrap_or_default();
                let encode = Box::new(move |meta| {
                    self.meta = Some(meta);
                    self.encode_to_vec()
                });
                Command::new(client.clone(), $path, meta, encode, Message::decode)
            }
        }
    };
    (Stream, $request:ident, $response:ident, $path:literal) => {
        impl Rpc for api::$request {
            type Prepared = BoxFuture<'static, Result<Streaming<api::$response>, Error>>;

            #[inline]
            fn prepare(self, client: &Client) -> Self::Prepared {
                let client = client.clone();
                Box::pin(async move { client.open_stream($path, self).await })
            }
        }
    };
}

chancery_wire::for_each_rpc!(implement);
