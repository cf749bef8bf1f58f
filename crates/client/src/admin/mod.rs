//! Typed calls for administrators and readers. [`Client`](crate::Client) has one method for each RPC
//! of `v1`. Tools send today's requests with `Client::send` instead, so a new RPC needs no method.

/// Generates a `Client` method for each listed RPC. It returns a `Call` for an idempotent RPC, and
/// a `Command` for a request with `meta`. Tests check the list against the protobuf descriptors.
macro_rules! methods {
    ($(
        $(#[$doc:meta])+
        fn $name:ident($request:ident) -> $kind:ident<$response:ident> = $rpc:literal;
    )+) => {
        impl crate::Client {$(
            $(#[$doc])+
            #[doc = concat!("\nRPC: `", $rpc, "`.")]
            pub fn $name(&self, request: crate::v1::$request) -> crate::$kind<crate::v1::$response> {
                methods!(@$kind self, concat!("/chancery.v1.", $rpc), request)
            }
        )+}

        #[cfg(test)]
        pub(super) const METHODS: &[[&str; 4]] = &[$(
            [$rpc, stringify!($request), stringify!($kind), stringify!($response)],
        )+];
    };
    (@Call $client:ident, $path:expr, $request:ident) => {
        crate::Call::new($client.clone(), $path, Ok(prost::Message::encode_to_vec(&$request)), prost::Message::decode)
    };
    (@Command $client:ident, $path:expr, $request:ident) => {{
        let mut request = $request;
        let meta = request.meta.take().map(Into::into).unwrap_or_default();
        let encode = Box::new(move |meta: crate::api::CommandMeta| {
            request.meta = Some(meta.to_released());
            prost::Message::encode_to_vec(&request)
        });
        crate::Command::new($client.clone(), $path, meta, encode, prost::Message::decode)
    }};
}

mod agents;
mod audit;
mod budgets;
mod call;
mod cluster;
mod command;
mod export;
mod gateways;
mod principals;
mod rpc;
mod streams;
#[cfg(test)]
mod tests;
mod tokens;
mod unary;

pub use call::Call;
pub use command::Command;
pub use rpc::Rpc;
