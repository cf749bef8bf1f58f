//! Checks of the source tree. They need no node, and compile none of the product.

#![cfg(test)]

mod arrows;
mod cluster_versions;
mod fuzz_targets;
mod manual;
mod modules;
mod outside_programs;
mod parsers;
mod profile;
mod release_builds;
mod steps;
mod targets;
mod tree;
mod versions;
