//! Tests of the workload agent against real nodes.

#![cfg(test)]

mod endpoint;
mod interop;
