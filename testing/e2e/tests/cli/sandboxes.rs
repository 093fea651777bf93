//! A member serves under the restrictions with which systemd hardens a unit.

use std::io;
use std::os::unix::process::CommandExt;

use libc::{
    BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, BPF_W, SECCOMP_RET_ALLOW, SECCOMP_RET_ERRNO,
    SECCOMP_RET_KILL_PROCESS, c_long, sock_filter,
};
use quorate_harness::clients::http::Request;
use quorate_harness::process::{Process, run};
use quorate_harness::programs::require_user_namespaces;
use quorate_harness::{Cluster, Member, ports, wait_for};

/// The calls of systemd's `@resources`, and those of `@privileged` that `@system-service` allows.
const RESTRICTED_CALLS: [c_long; 19] = [
    libc::SYS_ioprio_set,
    libc::SYS_mbind,
    libc::SYS_migrate_pages,
    libc::SYS_move_pages,
    libc::SYS_sched_setaffinity,
    libc::SYS_sched_setattr,
    libc::SYS_sched_setparam,
    libc::SYS_sched_setscheduler,
    libc::SYS_set_mempolicy,
    libc::SYS_setpriority,
    libc::SYS_setrlimit,
    libc::SYS_capset,
    libc::SYS_fchown,
    libc::SYS_fchownat,
    libc::SYS_setfsuid,
    libc::SYS_setgroups,
    libc::SYS_setresuid,
    libc::SYS_setreuid,
    libc::SYS_setuid,
];

/// The offsets in the input of a filter. The second is right on little-endian processors.
const CALL_NUMBER: u32 = 0;
const FIRST_ARGUMENT: u32 = 16;

fn instruction(code: u32, value: u32, skipped_if_false: u8) -> sock_filter {
    sock_filter { code: code.try_into().unwrap(), jt: 0, jf: skipped_if_false, k: value }
}

fn load(offset: u32) -> sock_filter {
    instruction(BPF_LD | BPF_W | BPF_ABS, offset, 0)
}

fn skip_unless(value: c_long, skipped: u8) -> sock_filter {
    instruction(BPF_JMP | BPF_JEQ, value.try_into().unwrap(), skipped)
}

fn answer(action: u32) -> sock_filter {
    instruction(BPF_RET, action, 0)
}

fn error(number: i32) -> u32 {
    SECCOMP_RET_ERRNO | number.unsigned_abs()
}

/// Returns a filter that answers `calls` with `action`. It also allows only sockets of IPv4, as
/// `RestrictAddressFamilies=AF_INET` does.
fn filter(calls: &[c_long], action: u32) -> Vec<sock_filter> {
    let mut program = vec![load(CALL_NUMBER)];
    for call in calls {
        program.extend([skip_unless(*call, 1), answer(action)]);
    }

    program.extend([
        skip_unless(libc::SYS_socket, 4),
        load(FIRST_ARGUMENT),
        skip_unless(libc::AF_INET.into(), 1),
        answer(SECCOMP_RET_ALLOW),
        answer(error(libc::EAFNOSUPPORT)),
        answer(SECCOMP_RET_ALLOW),
    ]);
    program
}

/// Starts a member under a seccomp filter, and without memory that is writable and executable.
#[expect(unsafe_code, reason = "only the child may install the filter")]
fn start_filtered(member: &mut Member, mut program: Vec<sock_filter>) {
    const PR_SET_MDWE: i32 = 65;
    const ON: c_long = 1;
    const UNUSED: c_long = 0;

    let length = program.len().try_into().unwrap();
    let install = move || {
        let program = libc::sock_fprog { len: length, filter: program.as_mut_ptr() };
        let mode = c_long::from(libc::SECCOMP_MODE_FILTER);

        // SAFETY: The calls only read the program. A kernel before 6.3 rejects the first one.
        let status = unsafe {
            libc::prctl(PR_SET_MDWE, ON, UNUSED, UNUSED, UNUSED);
            libc::prctl(libc::PR_SET_NO_NEW_PRIVS, ON, UNUSED, UNUSED, UNUSED);
            libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program)
        };
        if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
    };

    let mut command = member.command();
    command.env("NOTIFY_SOCKET", member.data_dir.with_file_name("notify"));

    // SAFETY: The closure makes only system calls.
    unsafe { command.pre_exec(install) };
    member.process = Some(Process::spawn(&mut command));
}

/// Writes a value that is larger than the minimum of `--snapshot-log-bytes`.
fn put(member: &Member) {
    member.wait_until_ready();
    let outcome = run(&["--endpoints", &member.client_url(), "put", "key", &"v".repeat(10_000)]);
    assert_eq!(outcome.code, Some(0), "{outcome:?}");
}

#[test]
fn a_filter_that_kills_or_refuses_optional_calls_stops_no_member() {
    let with_fallocate = [&RESTRICTED_CALLS[..], &[libc::SYS_fallocate]].concat();

    for program in [
        filter(&RESTRICTED_CALLS, SECCOMP_RET_KILL_PROCESS),
        filter(&with_fallocate, error(libc::EPERM)),
    ] {
        let mut cluster = Cluster::new(1);
        let member = &mut cluster.members[0];

        // Both hosts also stand for an address of IPv6.
        let [wildcard, local] = [ports::free(), ports::free()];
        let urls = format!("http://0.0.0.0:{wildcard},http://localhost:{local}");
        member.flags.push(format!("--listen-metrics-urls={urls}"));
        member.flags.push("--snapshot-log-bytes=4096".into());

        start_filtered(member, program);
        put(member);
        assert_eq!(member.stop().code(), Some(0));
    }
}

#[tokio::test]
async fn checkpoints_keep_their_low_priority_under_a_filter_that_allows_it() {
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    start_filtered(member, filter(&[], SECCOMP_RET_KILL_PROCESS));
    put(member);

    let process = procfs::process::Process::new(member.process().pid().as_raw_pid()).unwrap();
    wait_for("a thread with a low priority", async || {
        let mut threads = process.tasks().unwrap().flatten();
        threads.find(|thread| thread.stat().is_ok_and(|stat| stat.nice >= 10))
    })
    .await;
}

#[test]
#[ignore = "needs user namespaces"]
fn a_member_that_sees_only_processes_in_proc_and_no_cgroups_says_what_it_assumes() {
    require_user_namespaces();

    let script = r#"mount -t proc -o subset=pid,hidepid=invisible proc /proc &&
                    mount -t tmpfs tmpfs /sys/fs/cgroup && exec "$0" "$@""#;
    let mut cluster = Cluster::new(1);
    let member = &mut cluster.members[0];
    member.wrapper =
        ["unshare", "-rmpf", "--kill-child", "sh", "-c", script].map(Into::into).into();
    member.start();
    put(member);

    member.process().stderr.wait_for("no memory limit is visible, so the host's");
    let metrics = Request::new("GET", "/metrics").send(member.client_port).unwrap();
    assert!(metrics.body.contains("\nprocess_start_time_seconds "), "{}", metrics.body);
}
