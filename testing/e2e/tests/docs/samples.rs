//! Tests of the matcher and the runner, with samples that they must accept or refuse.

use std::path::Path;
use std::time::Duration;

use libtest_mimic::Trial;

use crate::matcher::Pattern;
use crate::page::{Failure, Page};
use crate::runner;

pub(crate) fn trials() -> Vec<Trial> {
    let tests: [(&str, fn()); 10] = [
        ("variable_output_matches", variable_output_matches),
        ("other_output_is_refused", other_output_is_refused),
        ("a_page_runs_in_one_shell", a_page_runs_in_one_shell),
        ("each_test_of_a_page_starts_afresh", each_test_of_a_page_starts_afresh),
        ("a_wrong_page_fails_at_its_line", a_wrong_page_fails_at_its_line),
        ("an_example_of_a_comment_is_no_test", an_example_of_a_comment_is_no_test),
        ("a_diff_edits_a_file", a_diff_edits_a_file),
        ("a_guide_hides_and_skips_nothing", a_guide_hides_and_skips_nothing),
        ("a_failed_page_leaves_no_process", a_failed_page_leaves_no_process),
        ("members_stop_and_start", members_stop_and_start),
    ];
    tests.map(|(name, test)| crate::trial(&format!("samples::{name}"), test)).into()
}

fn variable_output_matches() {
    for (expected, output) in [
        ("", "anything"),
        ("revision 7", "revision 1,204"),
        ("lease 694d77aa9e38260f", "lease 1234567890123456"),
        ("after 480 ms, 12 B", "after 1.3 s, 4.7 kB"),
        ("for 2h", "for 1h 59m 58s"),
        ("at 2027-01-05T09:30:11.204Z", "at 2026-12-31T23:59:59Z"),
        ("+---+\n| a |", "+-------+\n|   a   |"),
        ("n1 leader\nn2 follower\nn3 follower", "n1 follower\nn2 follower\nn3 leader"),
        ("n1 …\nn2 leader", "n1 leader\nn2 follower"),
        ("a\n...\nd\n...", "a\nb\nc\nd"),
        ("token: …!", "token: äbc!"),
    ] {
        assert!(Pattern::new(expected, false).matches(output), "{expected:?} {output:?}");
    }
}

fn other_output_is_refused() {
    for (expected, output) in [
        ("OK", ""),
        ("OK", "not OK"),
        ("OK", "OK\nError: no leader"),
        ("a\nb", "b\na"),
        ("a b", "ab"),
        ("revision 7", "revision none"),
        ("v1", "v2"),
        ("added", "faded"),
        ("3 members", "3 messages"),
        ("--prefix", "-prefix"),
        ("n1 leader\nn2 follower", "n1 follower\nn2 follower"),
        ("n1 follower\nn2 follower", "n1 follower"),
        ("name\nn1", "n1\nname"),
        ("a\n...\nd", "a\nd\ne"),
        ("a\n...\na", "a"),
        ("a…b", "a\nb"),
        ("ab…ba", "aba"),
    ] {
        assert!(!Pattern::new(expected, false).matches(output), "{expected:?} {output:?}");
    }

    assert!(!Pattern::new("3 of 3", true).matches("2 of 3"));
    assert!(!Pattern::new("n1 leads", true).matches("n2 leads"));
}

fn run(markdown: &str) -> Result<(), Failure> {
    let tests = Page::parse(markdown)?;
    assert!(!tests.is_empty(), "the sample asks for no test");
    tests.iter().try_for_each(runner::run)
}

fn a_page_runs_in_one_shell() {
    let page = r#"<!-- test: shell -->
<!-- run: name=Ada -->
<!-- file: folder/address -->
```text
10.0.0.2:2379
```
<!-- untested: it fails -->
```console
$ false
```
1. A block may be indented.

   <!-- exact -->
   ```console
   $ cargo run -- dev
   $ echo $name \
       'a
   b'
   Ada a
   b
   $ cat - folder/address <<END
   $ text
   END
   $ text >/dev/null 2>&1
   $ echo $?
   127
   $ cat folder/address
   127.0.0.1:22379
   $ { until test -e later; do sleep 0.01; done; echo seen; } &
   seen
   ```

<!-- eventually -->
```console
$ echo -n x >>later; cat later
xxx
$ echo 'Error: no leader' >&2; false
Error: no leader
```"#;
    run(page).unwrap();
}

fn each_test_of_a_page_starts_afresh() {
    let first = "<!-- test: shell -->\n<!-- run: touch file -->\n";
    let second = "<!-- test: shell -->\n<!-- run: test -e file -->\n";

    let failure = run(&format!("{first}{second}")).unwrap_err();
    assert_eq!(failure.line, 4, "{failure}");
}

fn a_wrong_page_fails_at_its_line() {
    for (body, start) in [
        (
            "```console\n$ true\n$ echo a\nb\n```",
            "4: the output differs\n$ echo a\n--- expected\nb",
        ),
        ("```console\n$ false\n```", "3: the exit status is 1"),
        ("```console\n$ echo a; false\na\n...\n```", "3: the exit status is 1"),
        ("```console\n$ exit\n```", "3: the command has ended the shell"),
        ("```console\n$ echo a &\nb\n```", "3: the output differs"),
        ("```console\n$ echo 'a\n```", "3: bash finds no end"),
        ("```console\necho a\n```", "3: the block must begin"),
        ("<!-- eventually -->\n```console\n$ echo a\nb\n```", "4: the output differs"),
        ("<!-- exact -->\n```console\n$ echo 1\n2\n```", "4: the output differs"),
        ("<!-- run: false -->", "2: the exit status is 1"),
        ("<!-- run: systemctl stop quorate@n2 -->", "2: the exit status is 2"),
        ("<!-- eventualy -->", "2: the comment 'eventualy' is unknown"),
        ("<!-- untested -->", "2: the comment 'untested' is unknown"),
        ("<!-- exact -->\nText\n```console\n$ true\n```", "2: no fenced block follows"),
        ("<!-- file: ../a -->\n```\n```", "4: ../a is outside"),
        ("<!-- edit: a -->\n```diff\n-a\n```", "4: the diff does not fit a"),
        ("<!-- follow: README.md#none -->", "2: README.md:1: no guide has steps under 'none'"),
        ("```sh\nfalse\n```", "1: the page tests nothing"),
    ] {
        let tests = Page::parse(&format!("<!-- test: shell -->\n{body}"));
        let result = tests.and_then(|tests| runner::run_with_timeout(&tests[0], Duration::ZERO));
        let failure = result.expect_err(body).to_string();
        assert!(failure.starts_with(start), "{body}\n{failure}");
    }
}

fn an_example_of_a_comment_is_no_test() {
    let examples = "`<!-- test: dev -->`\n```\n<!-- test: dev -->\n```";
    assert!(Page::parse(examples).unwrap().is_empty());
    assert!(Page::parse("<!-- test: deb -->").is_err());
}

fn a_diff_edits_a_file() {
    let page = "<!-- test: shell -->
<!-- run: printf '%s\\n' a b c >file -->
<!-- edit: file -->
```diff
 a
-b
+x
```
<!-- edit: file -->
```diff
+y
```
```console
$ xargs <file
a x c y
```";
    run(page).unwrap();
}

fn a_guide_hides_and_skips_nothing() {
    let guide = "<!-- test: guide -->\n```console\n$ true\n```\n";
    assert!(Page::parse(guide).is_ok());

    for rest in [
        "<!-- run: true -->",
        "<!-- untested: it fails -->\n```console\n$ false\n```",
        "```sh\nfalse\n```",
        "    false",
    ] {
        let failure = Page::parse(&format!("{guide}{rest}")).err().expect(rest).to_string();
        assert!(failure.starts_with("5: a guide has no hidden step"), "{rest}\n{failure}");
    }
}

fn a_failed_page_leaves_no_process() {
    // With `set -m`, the process leaves the group of the shell.
    let page = "<!-- test: shell -->\n<!-- run: set -m; sleep 600 & echo $! $PWD; false -->";
    let reason = run(page).unwrap_err().reason;
    let (_, output) = reason.split_once("--- actual\n").unwrap();
    let (pid, directory) = output.trim().split_once(' ').unwrap();

    // A process that has ended has no program, even before its parent collects it.
    assert!(!Path::new(&format!("/proc/{pid}/exe")).exists());
    assert!(!Path::new(directory).exists());
}

fn members_stop_and_start() {
    let page = "<!-- test: cluster -->
<!-- run: ssh n2 systemctl kill --signal=KILL quorate -->
<!-- run: ! quorate get key --endpoints 10.0.0.2:2379 --command-timeout 100ms -->
<!-- run: ssh n2 systemctl start quorate -->
<!-- eventually -->
<!-- exact -->
```console
$ grep -c 'ready to serve' $PAGE_ROOT/n2.log
2
$ quorate put key value --endpoints 127.0.0.1:22379
OK
```";
    run(page).unwrap();
}
