//! Verifiers that follow real nodes: the messages of the feed, and the age of their view.

mod calls;
mod examples;
mod feed;
mod reverted_node;
mod sdk;
