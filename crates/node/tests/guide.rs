//! Checks that the guide shows the example that the tests compile and run.

#[test]
fn the_guide_shows_the_counter_as_it_is() {
    let guide = include_str!("../../../docs/using/embedding.md");
    let counter = include_str!("../examples/counter.rs");
    let (_, code) = counter.split_once("\n\n").expect("a comment precedes the code");
    let (_, block) = guide.split_once("```rust,no_run\n").expect("the guide shows a program");
    let (block, _) = block.split_once("```\n").expect("the block ends");
    assert!(block == code, "copy crates/node/examples/counter.rs into docs/using/embedding.md");
    assert!(counter.lines().count() <= 60, "the example must stay short");
}
