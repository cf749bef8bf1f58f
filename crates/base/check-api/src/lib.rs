//! The JSON requests and responses with which a service has its callers' tokens checked. The
//! workload agent and the nodes both serve this API. This crate is not part of the SDK's stable
//! API.

#![forbid(unsafe_code)]

mod answer;
mod claims;
mod question;
mod report;
mod running;
mod verdict;

pub use self::{
    answer::{Problem, json},
    claims::ClaimsBody,
    question::{Stated, VerifyParameters, unprocessable},
    report::{CallReport, ReportNumber},
    running::{EndedQuestion, ThrottleQuestion},
    verdict::{problem, problem_for, readable},
};
