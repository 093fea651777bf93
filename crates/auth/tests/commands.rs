//! Tests of the commands and snapshots. `testing/e2e/tests/compat` compares them with a real etcd.

#![cfg(test)]

use std::collections::BTreeSet;

use quorate_auth::{Auth, Command, Error, PasswordHash, View};
use quorate_proto::authpb::Permission;
use quorate_proto::entry::AuthCommand;

fn hash(letter: &str) -> PasswordHash {
    PasswordHash::from_bcrypt(format!("$2a$04${}", letter.repeat(53)).as_bytes())
}

/// Parses a verb and up to four arguments.
fn command(line: &'static str) -> Command {
    let mut words = line.split(' ');
    let [verb, name, second, third, kind] = [(); 5].map(|()| words.next().unwrap_or_default());
    let user = name.into();
    let role = name.into();
    let key = second.into();
    let range_end = third.into();
    match verb {
        "enable" => Command::Enable,
        "disable" => Command::Disable,
        "+user" => Command::UserAdd { user, password_hash: (second != "-").then(|| hash(second)) },
        "-user" => Command::UserDelete { user },
        "passwd" => Command::UserChangePassword { user, password_hash: hash(second) },
        "grant" => Command::UserGrantRole { user, role: second.into() },
        "revoke" => Command::UserRevokeRole { user, role: second.into() },
        "+role" => Command::RoleAdd { role },
        "-role" => Command::RoleDelete { role },
        "allow" => {
            let permission = kind.parse().map(|perm_type| Permission { perm_type, key, range_end });
            Command::RoleGrantPermission { role, permission: permission.ok() }
        }
        "forbid" => Command::RoleRevokePermission { role, key, range_end },
        "login" => {
            let revision = second.parse().unwrap();
            Command::Authenticate { user, revision, token_hash: [7; 32], issued_ms: 5 }
        }
        "logout" => Command::Logout { token_hash: [7; 32] },
        "bootstrap" => Command::Bootstrap { password_hash: hash(name) },
        "reset" => Command::ResetRoot { password_hash: hash(name) },
        _ => panic!("{line}"),
    }
}

/// Asserts the revision or the error after each command, and restores a snapshot in between.
fn run(steps: &[(&'static str, Result<u64, Error>)]) -> Auth {
    let mut auth = Auth::new();
    let mut hashes = BTreeSet::from([0]);
    for (line, expected) in steps {
        let command = command(line);
        let before = auth.view();
        assert_eq!(Command::try_from(&AuthCommand::from(command.clone())).as_ref(), Ok(&command));
        assert_eq!(auth.apply(command).map(|()| auth.view().revision()), *expected, "{line}");
        let view = auth.view();
        let is_changed = view.encode() != before.encode();
        assert!(expected.is_ok() || !is_changed, "{line}");
        assert_eq!(hashes.insert(view.state_hash()), is_changed, "{line}");
        auth.replace(View::decode(&view.encode()).unwrap());
        assert_eq!((auth.view().state_hash(), auth.usage()), (view.state_hash(), view.usage()));
    }
    auth
}

#[test]
fn root_is_protected_while_access_control_is_enabled() {
    let auth = run(&[
        ("disable", Ok(1)),
        ("enable", Err(Error::RootUserNotFound)),
        ("+user root a", Ok(2)),
        ("enable", Err(Error::RootRoleNotGranted)),
        ("grant root root", Ok(3)),
        ("grant root root", Ok(3)),
        ("enable", Ok(3)),
        ("-user root", Err(Error::InvalidManagement)),
        ("-role root", Err(Error::InvalidManagement)),
        ("revoke root root", Err(Error::InvalidManagement)),
        ("disable", Ok(4)),
        ("+role root", Ok(5)),
        ("-role root", Ok(6)),
        ("revoke root root", Err(Error::RoleNotGranted)),
        ("-user root", Ok(7)),
        ("bootstrap a", Ok(7)),
    ]);
    assert_eq!(auth.usage(), 0);
}

#[test]
fn a_permission_replaces_the_one_for_the_same_range() {
    let mut auth = run(&[
        ("allow r", Err(Error::PermissionNotGiven)),
        ("allow r b b 0", Err(Error::InvalidManagement)),
        ("allow r  b 0", Err(Error::InvalidManagement)),
        ("allow r b c 0", Err(Error::RoleNotFound)),
        ("+role r", Ok(2)),
        ("allow r b c 0", Ok(3)),
        ("allow r b d 0", Ok(4)),
        ("allow r b c 1", Ok(5)),
        ("allow r b d 1", Ok(6)),
        ("allow r a \0 2", Ok(7)),
        ("forbid r b", Err(Error::PermissionNotGranted)),
    ]);
    let kinds = |auth: &Auth| -> Vec<_> {
        auth.view().permissions("r").unwrap().iter().map(|one| one.perm_type).collect()
    };
    assert_eq!(kinds(&auth), [2, 1, 1]);
    auth.apply(command("forbid r b d")).unwrap();
    assert_eq!(kinds(&auth), [2, 1]);
}

#[test]
fn a_login_fails_if_its_password_has_become_obsolete() {
    run(&[
        ("login root 1", Err(Error::NotEnabled)),
        ("bootstrap a", Ok(4)),
        ("+user u -", Ok(5)),
        ("passwd u a", Ok(6)),
        ("login u 6", Err(Error::AuthFailed)),
        ("login root 4", Ok(6)),
        ("logout", Ok(6)),
        ("passwd root b", Ok(7)),
        ("login root 6", Err(Error::OldRevision)),
        ("disable", Ok(8)),
        ("enable", Ok(8)),
        ("login root 7", Err(Error::OldRevision)),
    ]);
}

#[test]
fn a_repeated_reset_does_not_undo_a_later_change() {
    let auth = run(&[
        ("reset a", Err(Error::RootUserNotFound)),
        ("+user root -", Ok(2)),
        ("reset a", Ok(3)),
        ("reset b", Ok(4)),
        ("passwd root c", Ok(5)),
        ("reset a", Ok(5)),
    ]);
    assert_eq!(auth.view().user("root").unwrap().password_hash, Some(hash("c")));
}

#[test]
fn the_state_is_bounded() {
    let mut auth = Auth::new();
    let role = |number: usize| "r".repeat((8 << 20) + number);
    (0..8).for_each(|number| auth.apply(Command::RoleAdd { role: role(number) }).unwrap());
    assert_eq!(auth.apply(command("+user u")), Err(Error::Full));
    auth.apply(Command::RoleDelete { role: role(0) }).unwrap();
    assert_eq!(auth.apply(command("+user u")), Ok(()));
}

#[test]
fn hashes_are_not_printed_and_passwords_are_not_stored() {
    let auth = run(&[("bootstrap z", Ok(4))]);
    let text = format!("{auth:?} {:?} {:?}", auth.view().export(), command("reset z"));
    assert!(!text.contains("zzz") && !text.contains("122, 122"), "{text}");
    assert_eq!(PasswordHash::from_bcrypt(b"$2 is my password"), PasswordHash::default());
}

/// Logs store these bytes, and members of different releases compare the hash.
#[test]
fn the_hash_is_stable() {
    let auth = run(&[("bootstrap a", Ok(4)), ("allow root a b 1", Ok(5)), ("reset b", Ok(6))]);
    assert_eq!(auth.view().state_hash(), 17_229_255_426_888_091_931);
}

#[test]
fn an_unknown_kind_or_a_missing_hash_is_malformed() {
    for kind in [0, 5, 11, 12, 13, 14, 15, 16] {
        let message = AuthCommand { kind, ..AuthCommand::default() };
        assert_eq!(Command::try_from(&message), Err(Error::Malformed), "{kind}");
    }
}
