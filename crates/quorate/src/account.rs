//! The host's accounts. The packages' static binary can look them up only in `/etc/passwd`.

use std::fs;

/// A user of the operating system.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Account {
    pub(crate) name: String,
    pub(crate) user_id: u32,
    pub(crate) group_id: u32,
}

impl Account {
    /// Returns the account with this name or number.
    pub(crate) fn find(user: &str) -> Option<Self> {
        let passwd = fs::read("/etc/passwd").ok()?;
        Self::find_in(&String::from_utf8_lossy(&passwd), user)
    }

    fn find_in(passwd: &str, user: &str) -> Option<Self> {
        let mut accounts = passwd.lines().filter_map(Self::parse);
        accounts.find(|account| account.name == user || user.parse() == Ok(account.user_id))
    }

    fn parse(line: &str) -> Option<Self> {
        let fields: Vec<_> = line.split(':').collect();
        let [name, _password, user_id, group_id, ..] = fields[..] else { return None };

        let user_id = user_id.parse().ok()?;
        let group_id = group_id.parse().ok()?;
        Some(Self { name: name.to_owned(), user_id, group_id })
    }
}

/// Returns the name of a user, or its number if it has no name. `chown` accepts both.
pub(crate) fn user_name(user_id: u32) -> String {
    let number = user_id.to_string();
    Account::find(&number).map_or(number, |account| account.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_found_by_its_name_or_its_number() {
        let passwd = "# A comment\n+::::::\nquorate:x:999:998::/var/lib/quorate:/sbin/nologin\n";
        let account = Some(Account { name: "quorate".to_owned(), user_id: 999, group_id: 998 });

        assert_eq!(Account::find_in(passwd, "quorate"), account);
        assert_eq!(Account::find_in(passwd, "999"), account);
        assert_eq!(Account::find_in(passwd, "998"), None);
    }
}
