//! Models of the cluster's protocols, whose states are all checked: `freshness` (freshness,
//! enforcement and membership) and `issuers` (issuers and key rotation). They are a separate
//! package so that only they are compiled with optimisation.

#![cfg(test)]

mod freshness;
mod issuers;
