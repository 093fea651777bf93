//! Each test runs the calls of this system and those of macOS.

use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::SystemTime;

use super::*;

/// Starts a shell, and returns it with its first line. The script ends with its standard input.
fn shell(script: &str, directory: &str) -> (Child, String) {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script, "a b"]).current_dir(directory).env("NAME", "a=b");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    (child, line)
}

#[test]
fn the_usage_is_in_bytes_and_seconds() {
    let block = std::hint::black_box(vec![1_u8; 32 << 20]);
    let least = block.len() as u64;
    let limit = memory_limit(None).unwrap();
    assert!((least..limit).contains(&anonymous_memory().unwrap()));
    assert!(limit <= macos::memory_limit(None).unwrap());

    for usage in [usage(), macos::usage()].map(Option::unwrap) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
        assert!((now - usage.started).abs() < 3600.0 && usage.cpu_seconds < 3600.0, "{usage:?}");
        assert!((least..=usage.virtual_bytes).contains(&usage.resident_bytes), "{usage:?}");
        assert!(usage.open_files >= 3, "{usage:?}");
    }
}

#[test]
fn another_process_is_listed_and_read() {
    let script = "echo; read line";
    let (mut child, _) = shell(script, "/usr");
    let pid = Pid::from_child(&child);

    for processes in [processes(), macos::processes()] {
        let found = processes.iter().find(|process| process.pid == pid).unwrap();
        assert_eq!(found.parent, Some(getpid()));
    }

    for launch_of in [launch_of, macos::launch_of] {
        let launch = launch_of(pid.as_raw_pid()).unwrap();
        assert_eq!(launch.arguments, ["-c", script, "a b"]);
        assert_eq!(launch.working_directory, PathBuf::from("/usr"));
        // macOS may hide the environment of its own programs.
        let variable = ("NAME".into(), "a=b".into());
        assert!(launch.environment.contains(&variable) || cfg!(target_os = "macos"));
        launch_of(i32::MAX).unwrap_err();
    }

    child.wait().unwrap();
}

#[test]
fn a_listed_descendant_remains_one_after_its_parent_has_exited() {
    let (mut earlier, _) = shell("echo; read line", "/");
    let mut descendants = Descendants::from_now();
    let (mut parent, line) = shell("exec 3<&0; cat <&3 & echo $!; wait", "/");
    let orphan = Pid::from_raw(line.trim().parse().unwrap()).unwrap();
    let ours = [Pid::from_child(&earlier), Pid::from_child(&parent), orphan];
    let mut list = || Vec::from_iter(descendants.list().into_iter().filter(|it| ours.contains(it)));
    assert_eq!(list(), ours[1..]);

    let input = parent.stdin.take();
    parent.kill().unwrap();
    parent.wait().unwrap();
    assert_eq!(list(), [orphan]);

    drop(input);
    parent.stdout.take().unwrap().read_to_end(&mut Vec::new()).unwrap();
    earlier.wait().unwrap();
}

#[test]
fn only_an_ignored_signal_is_reported() {
    // Rust's runtime ignores SIGPIPE, and handles SIGSEGV.
    assert!(is_ignored(Signal::PIPE) && !is_ignored(Signal::SEGV));
}
