//! Integration tests of embedded nodes and of the examples.

mod diverged;
mod examples;
mod membership;
mod node;
