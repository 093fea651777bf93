//! Text from outside never controls the terminal.

use std::fs;

use quorate_harness::process::run;

#[test]
fn errors_escape_the_text_that_they_quote() {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, content: &str| {
        let path = directory.path().join(name);
        fs::write(&path, content).unwrap();
        path.to_str().unwrap().to_owned()
    };
    let pairs = write("pairs.json", r#"[{"\u001b[2Jhostile\u009b": 1}]"#);
    let settings = write("cluster.toml", r#"settings."\u001b[2Jhostile\u009b" = 1"#);

    // A client command, the settings, a member and clap each print their errors differently.
    for arguments in [
        &["import", &pairs][..],
        &["config", "check", &settings],
        &["serve", "--config", &settings],
        &["compact", "hostile\u{9b}"],
    ] {
        let error = run(arguments).stderr;
        assert!(error.contains("hostile"), "{arguments:?}: {error:?}");
        assert!(!error.contains(['\u{1b}', '\u{9b}']), "{arguments:?}: {error:?}");
    }
}
