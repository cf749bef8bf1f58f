//! Operators add, replace and remove nodes of clusters of real processes.

mod admissions;
mod clients;
mod copies;
mod departures;
mod growth;
mod handover;
mod join_tokens;
mod narrator;
mod seats;
