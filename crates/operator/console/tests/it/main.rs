//! Tests of the console over HTTP.

#![cfg(test)]

mod access;
