//! Checks that the guides show the examples that the tests compile and run.

#[test]
fn the_guide_and_the_readme_show_the_counter_as_it_is() {
    let counter = include_str!("../../../../examples/counter.rs");
    let (_, code) = counter.split_once("\n\n").expect("a comment precedes the code");
    let (program, tests) = code.split_at(code.find("#[tokio::test]").expect("it has tests"));
    let guide = include_str!("../../../../docs/using/embedding.md");
    let readme = include_str!("../../../../crates/node/README.md");
    let program = program.trim_end();
    let is_current = guide.contains(program) && guide.contains(tests) && readme.contains(program);
    assert!(is_current, "copy examples/counter.rs into the guide and crates/node/README.md");
    assert!(program.lines().count() <= 30, "the example must stay short");
    assert!(tests.split("\n\n").all(|test| test.lines().count() <= 10), "and so must its tests");
}

#[test]
fn the_guide_shows_the_monitoring_routes_as_they_are() {
    let example = include_str!("../../../../examples/http_counter.rs");
    let guide = include_str!("../../../../docs/using/embedding-production.md");
    let routes = example.split("\n\n").find(|item| item.contains("fn monitoring"));
    let routes = routes.expect("the example has the function");
    assert!(guide.contains(routes), "copy `monitoring` from examples/http_counter.rs to the guide");
}
