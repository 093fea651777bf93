//! The commands and flags of Redis, etcdctl, SQS and shells, each with its equivalent in quorate.
//!
//! A test parses each command that the advice quotes, so that it cannot become outdated.

/// The advice for some words in some commands.
struct Habit {
    /// The commands without the program's name, such as `lease grant`. None means all of them.
    paths: &'static [&'static str],
    /// The words, separated by spaces.
    words: &'static str,
    advice: &'static str,
}

/// The path of the program itself.
const PROGRAM: &[&str] = &[""];

const ANY: &[&str] = &[];

const EXPIRY: &str = "to let a key expire, use 'quorate put KEY VALUE --ttl 30s'";

const VISIBILITY: &str = "each take sets the visibility timeout: 'quorate take TOPIC --ack-within \
    30s'";

/// The commands that have another name here, and the names of tasks.
#[rustfmt::skip]
const COMMANDS: &[Habit] = &[
    // Keys
    habit(PROGRAM, "set write add create update", "use 'quorate put KEY VALUE'"),
    habit(PROGRAM, "mset", "use 'quorate txn --put a 1 --put b 2'"),
    habit(PROGRAM, "setnx cas", "use 'quorate txn --if-missing KEY --put KEY VALUE'"),
    habit(PROGRAM, "setex expire", EXPIRY),
    habit(PROGRAM, "ttl", "use 'quorate lease list -w table', which shows the keys that expire"),
    habit(PROGRAM, "read cat show mget", "use 'quorate get KEY', or 'quorate get --prefix app/'"),
    habit(PROGRAM, "exists", "use 'quorate get KEY --count-only'"),
    habit(PROGRAM, "ls list keys scan",
          "use 'quorate get --prefix \"\" --keys-only' for keys, or 'quorate topic list'"),
    habit(PROGRAM, "delete rm remove unset unlink", "use 'quorate del KEY'"),
    habit(PROGRAM, "flushall flushdb", "'quorate del --prefix \"\"' deletes all keys"),
    habit(PROGRAM, "incr incrby decr decrby decrement",
          "use 'quorate increment KEY', or 'quorate increment KEY -1' to subtract"),
    habit(PROGRAM, "multi transaction", "use 'quorate txn'"),
    habit(PROGRAM, "subscribe", "use 'quorate watch KEY', or 'quorate take TOPIC --wait'"),
    habit(PROGRAM, "undo", "use 'quorate revert KEY --to 41'"),

    // Leases and locks
    habit(&["lease"], "add create new", "use 'quorate lease grant 60', with the time to live"),
    habit(&["lease"], "delete remove del rm", "use 'quorate lease revoke'"),
    habit(PROGRAM, "unlock", "end its holder, or revoke the lease that 'quorate locks' shows"),

    // Topics
    habit(PROGRAM, "queue", "use 'quorate topic', 'quorate send' and 'quorate take'"),
    habit(PROGRAM, "create-queue", "use 'quorate topic create TOPIC'"),
    habit(PROGRAM, "topics queues list-queues", "use 'quorate topic list'"),
    habit(ANY, "send-message publish produce enqueue push lpush rpush",
          "use 'quorate send TOPIC MESSAGE'"),
    habit(ANY, "receive receive-message consume dequeue pop lpop rpop blpop brpop",
          "use 'quorate take TOPIC'"),
    habit(PROGRAM, "delete-message", "use 'quorate ack TOPIC 7', with the number of the delivery"),
    habit(&["topic"], "send", "use 'quorate send TOPIC MESSAGE'"),
    habit(&["topic"], "take", "use 'quorate take TOPIC'"),
    habit(&["topic"], "peek", "use 'quorate peek TOPIC'"),
    habit(&["", "topic"], "len llen", "use 'quorate topic list -w table'"),
    habit(&["topic"], "info get show describe", "use 'quorate topic list --details'"),
    habit(PROGRAM, "redrive", "use 'quorate topic redrive TOPIC'"),
    habit(PROGRAM, "purge purge-queue", "use 'quorate topic purge TOPIC'"),
    habit(PROGRAM, "worker", "use 'quorate take TOPIC --exec -- PROGRAM'"),

    // The cluster
    habit(PROGRAM, "start run server", "use 'quorate dev' to try it, or 'quorate serve'"),
    habit(&["dev"], "1 2 3 4 5 6", "use --members, as in 'quorate dev --members 3'"),
    habit(PROGRAM, "ping health", "use 'quorate endpoint health'"),
    habit(PROGRAM, "info leader cluster", "use 'quorate status --cluster'"),
    habit(PROGRAM, "members nodes", "use 'quorate member list'"),
    habit(PROGRAM, "version",
          "use 'quorate --version', or 'quorate status' for the versions of the members"),
    habit(PROGRAM, "compaction", "use 'quorate compact 100', with the oldest revision to keep"),
    habit(PROGRAM, "defrag",
          "members return unused memory by themselves; see also 'quorate compact'"),
    habit(&["", "endpoint"], "check hashkv", "use 'quorate doctor'"),
    habit(PROGRAM, "mirror make-mirror",
          "use 'etcdctl make-mirror'; see docs/operating/from-etcd.md"),
    habit(PROGRAM, "backup",
          "use 'quorate snapshot save FILE', or 'quorate serve --backup-url URL'"),
    habit(PROGRAM, "restore",
          "use 'quorate snapshot restore' for a cluster, or 'quorate revert' for keys"),

    // Security
    habit(&["certs"], "add",
          "use 'quorate certs add-client NAME' or 'quorate certs add-member NAME'"),
    habit(&["", "auth"], "login", "add --user NAME to each command, or set QUORATE_USER"),
];

/// Verbs with one meaning. A command has at most one verb of each group.
const SYNONYMS: [&str; 8] = [
    "add create new generate",
    "delete remove del rm drop",
    "list ls",
    "get show info describe status ttl",
    "keep-alive renew refresh",
    "disarm clear",
    "enable on",
    "disable off",
];

/// The options that have another name here. The first row that matches is used.
#[rustfmt::skip]
const OPTIONS: &[Habit] = &[
    habit(PROGRAM, "-v", "use 'quorate --version'"),
    habit(&["put", "increment"], "--ex --expire --expires --expiry",
          "use --ttl, as in --ttl 30s"),
    habit(&["get", "del", "watch", "revert"], "-r -R --recursive --recurse",
          "use --prefix for all keys that begin with KEY"),
    habit(&["get", "del", "watch"], "-a --all", "an empty prefix selects all keys: --prefix \"\""),
    habit(&["get"], "--raw --value", "use --print-value-only"),
    habit(&["revert"], "--rev", "use --to, as in 'quorate revert KEY --to 41'"),
    habit(&["history"], "--prefix", "for the changes of several keys, use 'quorate watch --prefix \
          app/ --rev 1'"),
    habit(&["export"], "-o --output --file", "use 'quorate export' with > FILE"),
    habit(&["elect"], "--observe --watch", "use --listen"),
    habit(&["topic create", "topic update", "take"], "--visibility-timeout", VISIBILITY),
    habit(&["send"], "--message-body --body", "use 'quorate send TOPIC MESSAGE'"),
    habit(&["take", "peek"], "-n --count --limit --max-number-of-messages", "use --max"),
    habit(&["peek", "topic purge"], "--dead", "use --state dead"),
    habit(&["status", "endpoint status"], "--all", "use --cluster"),
    habit(&["events", "top"], "-f --follow --watch", "for a live display, use 'quorate status \
          --watch'"),
    habit(&["move-leader"], "--to", "use 'quorate move-leader MEMBER'"),
    habit(&["dev"], "-n --nodes --size", "use --members"),
    habit(&["dev"], "-p --port --host", "use --client-ports, or --free-ports"),
    habit(&["probe"], "--endpoints", "use 'quorate probe URL', or 'quorate endpoint health'"),
];

/// The options that have another name in all client commands.
#[rustfmt::skip]
const CLIENT_OPTIONS: &[Habit] = &[
    habit(ANY, "-o --output --format", "use -w json or -w table"),
    habit(ANY, "-p --port --host --url --server --endpoint-url", "use --endpoints HOST:PORT"),
    habit(ANY, "--timeout", "use --command-timeout, as in --command-timeout 30s"),
];

/// The advice for one argument too many.
#[rustfmt::skip]
const SURPLUS: &[Habit] = &[
    habit(&["put"], "", "quote a value that has spaces, and set an expiry with its flag: 'quorate \
          put KEY \"two words\" --ttl 30s'"),
    habit(&["get"], "", "read one key, or all with a prefix: 'quorate get --prefix app/'"),
    habit(&["del"], "", "delete one key, or all with a prefix: 'quorate del --prefix app/'"),
    habit(&["watch"], "", "pass a command as one argument: 'quorate watch KEY --exec \"echo hi\"'"),
    habit(&["txn"], "", "each operation needs a flag: 'quorate txn --then \"put a 1\"'"),
    habit(&["revert"], "", "name the revision or the time with --to: 'quorate revert KEY --to 41'"),
    habit(&["export"], "", "select keys with --prefix app/, and write to a file with > FILE"),
    habit(&["repl"], "", "pass commands on standard input: echo \"GET k\" | quorate repl"),
    habit(&["lock"], "", "write -- before the program: 'quorate lock NAME -- PROGRAM'"),
    habit(&["elect"], "", "to run a program on one host only, use 'quorate lock NAME -- PROGRAM'"),
    habit(&["take"], "", "use --max 5 for several messages, --wait --timeout 5s to wait, or \
          --exec -- PROGRAM to run a program for each"),
    habit(&["peek"], "", "use --max 5 for several messages, or --id 5 for a certain one"),
    habit(&["status", "doctor", "endpoint health", "endpoint status"], "",
          "name a member by its address: --endpoints HOST:PORT"),
    habit(&["user add"], "", "'quorate user add NAME' prompts for the password; in a script, add \
          --interactive=false < FILE"),
    habit(&["user passwd"], "", "'quorate user passwd NAME' prompts for the password; in a \
          script, add --interactive=false < FILE"),
];

/// Returns the advice for an unknown command below `path`. `word` is in lower case.
pub(super) fn command(path: &str, word: &str) -> Option<&'static str> {
    find(COMMANDS, path, word)
}

/// Returns the verbs that mean the same as `word`.
pub(super) fn synonyms<'a>(word: &str) -> impl Iterator<Item = &'a str> {
    let group = SYNONYMS.into_iter().find(|group| has_word(group, word));
    group.unwrap_or_default().split_whitespace()
}

/// Returns the advice for an unknown option of a command.
pub(super) fn option(path: &str, flag: &str) -> Option<&'static str> {
    find(OPTIONS, path, flag)
}

/// Returns the advice for an unknown option of a command that has the client options.
pub(super) fn client_option(path: &str, flag: &str) -> Option<&'static str> {
    find(CLIENT_OPTIONS, path, flag)
}

/// Returns the advice for a surplus argument of a command.
pub(super) fn surplus(path: &str) -> Option<&'static str> {
    find(SURPLUS, path, "")
}

const fn habit(paths: &'static [&'static str], words: &'static str, advice: &'static str) -> Habit {
    Habit { paths, words, advice }
}

fn find(habits: &[Habit], path: &str, word: &str) -> Option<&'static str> {
    let is_for_path = |habit: &&Habit| habit.paths.is_empty() || habit.paths.contains(&path);
    let habit = habits.iter().filter(is_for_path).find(|habit| has_word(habit.words, word))?;
    Some(habit.advice)
}

fn has_word(words: &str, word: &str) -> bool {
    words.split(' ').any(|own| own == word)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    use super::*;
    use crate::Arguments;

    /// Returns why the parser rejects a line, in which double quotes enclose one argument.
    fn rejection(line: &str) -> Option<ErrorKind> {
        let mut words = Vec::new();
        for (index, part) in line.split('"').enumerate() {
            if index % 2 == 0 {
                words.extend(part.split_whitespace());
            } else {
                words.push(part);
            }
        }

        Arguments::command().try_get_matches_from(words).err().map(|error| error.kind())
    }

    #[test]
    fn each_quoted_command_exists() {
        let habits = [COMMANDS, OPTIONS, CLIENT_OPTIONS, SURPLUS].into_iter().flatten();
        let quotes = habits.flat_map(|habit| habit.advice.split('\'').skip(1).step_by(2));

        // Some advice names a command without its arguments.
        let harmless = [
            ErrorKind::MissingRequiredArgument,
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand,
            ErrorKind::DisplayVersion,
        ];
        for line in quotes.filter(|quote| quote.starts_with("quorate")) {
            let kind = rejection(line);
            assert!(kind.is_none_or(|kind| harmless.contains(&kind)), "{line}: {kind:?}");
        }
    }

    #[test]
    fn each_habit_is_a_mistake() {
        for (habits, kind) in
            [(COMMANDS, ErrorKind::InvalidSubcommand), (OPTIONS, ErrorKind::UnknownArgument)]
        {
            for habit in habits {
                for path in habit.paths {
                    for word in habit.words.split(' ') {
                        let line = format!("quorate {path} {word}");
                        assert_eq!(rejection(&line), Some(kind), "{line}");
                    }
                }
            }
        }
    }
}
