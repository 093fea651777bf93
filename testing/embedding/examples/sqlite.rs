//! Replicated SQLite. Each line of the input is one SQL statement, and gets one line of output.
//!
//! ```text
//! sqlite ID ADDRESS…                   runs member ID of the cluster at these addresses
//! sqlite ID ADDRESS --join CONTACT     runs a member that was added with `.add ID ADDRESS`
//! ```
//!
//! The database is a file in `sqlite-ID/state`. It is never synced: each start rebuilds it from the
//! last snapshot and the log. The line `.snapshot` takes a snapshot early.
//!
//! **Every member runs the same SQL, so it must be deterministic.**
//! - Compute times and random values in the client, and write them into the statement. The
//!   functions in [`FORBIDDEN`] fail, also in a column's default.
//! - The state of a connection is not in a snapshot. Pragmas, temporary tables, `ANALYZE` and
//!   transactions over several commands are therefore refused.
//! - `AUTOINCREMENT` is refused, because its overflow looks like a full disk.
//! - Use `ORDER BY`, also in `INSERT … SELECT`. Run the same SQLite version on all members.
//! - Never insert the largest rowid, because SQLite then chooses the next ones at random.
#![expect(clippy::print_stdout, reason = "it is an interactive program")]

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quorate_node::{NodeBuilder, Snapshot, StateMachine, WriteSnapshot};
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::Value;
use rusqlite::{Connection, Error, ErrorCode, MAIN_DB, OpenFlags};
use tempfile::NamedTempFile;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The functions whose results may differ between members.
const FORBIDDEN: &str = "random randomblob date time datetime julianday unixepoch strftime \
    timediff current_date current_time current_timestamp changes total_changes last_insert_rowid";

/// The limit of one command. Unlike a timeout, it ends an endless statement alike on all members.
const STEPS_MAX: i32 = 50_000_000;

#[derive(Debug)]
struct Database {
    connection: Connection,
    dir: PathBuf,
}

impl Database {
    /// Creates an empty database in `dir`, and deletes an earlier one.
    fn create(dir: PathBuf) -> Result<Self> {
        if dir.exists() {
            fs::remove_dir_all(&dir)?;
        }
        fs::create_dir_all(&dir)?;
        let mut connection = Connection::open(dir.join("db"))?;
        connection.execute_batch("PRAGMA synchronous = OFF; PRAGMA journal_mode = WAL")?;
        for name in FORBIDDEN.split(' ') {
            connection.create_scalar_function(name, -1, FunctionFlags::empty(), move |_| {
                let reason = format!("{name} is not deterministic; pass its value instead");
                Err::<i64, _>(Error::UserFunctionError(reason.into()))
            })?;
        }
        connection.progress_handler(STEPS_MAX, Some(|| true))?;
        connection.authorizer(Some(authorize))?;
        Ok(Self { connection, dir })
    }
}

fn authorize(context: AuthContext<'_>) -> Authorization {
    use AuthAction::{
        Analyze, Attach, CreateTable, CreateVtable, Insert, Pragma, Savepoint, Transaction,
    };
    let action = context.action;
    let is_local = matches!(action, Attach { .. } | CreateVtable { .. } | Pragma { .. })
        || matches!(action, Savepoint { .. } | Transaction { .. } | Analyze { .. })
        || matches!(action, CreateTable { table_name: "sqlite_sequence" })
        || matches!(action, Insert { .. }) && context.database_name == Some("temp");
    if is_local { Authorization::Deny } else { Authorization::Allow }
}

/// Opens a connection for queries. In WAL mode, they do not delay commands.
fn reader(dir: &Path) -> rusqlite::Result<Connection> {
    Connection::open_with_flags(dir.join("db"), OpenFlags::SQLITE_OPEN_READ_ONLY)
}

/// Runs a statement, and returns its rows as one line.
fn run(connection: &Connection, sql: &str) -> rusqlite::Result<String> {
    let mut statement = connection.prepare(sql)?;
    let columns = 0..statement.column_count();
    let text = |value| match value {
        Value::Integer(number) => number.to_string(),
        Value::Text(text) => format!("{text:?}"),
        other @ (Value::Null | Value::Real(_) | Value::Blob(_)) => format!("{other:?}"),
    };
    let rows = statement.query_map([], |row| {
        let values = columns.clone().map(|column| row.get(column).map(text));
        Ok(values.collect::<rusqlite::Result<Vec<_>>>()?.join(", "))
    })?;
    let rows = rows.collect::<rusqlite::Result<Vec<_>>>()?;
    Ok(if rows.is_empty() { "ok".to_owned() } else { rows.join("; ") })
}

impl StateMachine for Database {
    type Command = String;
    type Reply = std::result::Result<String, String>;

    fn apply(&mut self, sql: String) -> Self::Reply {
        use ErrorCode::{AuthorizationForStatementDenied, ConstraintViolation};
        use ErrorCode::{OperationInterrupted, TooBig, TypeMismatch, Unknown};
        run(&self.connection, &sql).map_err(|error| {
            // Other errors, such as a full disk, occur only on this member. It must stop.
            let shared = [
                Unknown,
                ConstraintViolation,
                TypeMismatch,
                TooBig,
                OperationInterrupted,
                AuthorizationForStatementDenied,
            ];
            let is_shared = error.sqlite_error_code().is_none_or(|code| shared.contains(&code));
            assert!(is_shared, "the database has failed: {error}");
            error.to_string()
        })
    }
}

impl Snapshot for Database {
    /// Begins a read transaction, which keeps seeing the current state while commands continue.
    fn snapshot(&self) -> WriteSnapshot {
        let dir = self.dir.clone();
        let begin = "BEGIN; SELECT 1 FROM sqlite_schema WHERE false";
        let frozen = reader(&dir).and_then(|reader| reader.execute_batch(begin).map(|()| reader));
        Box::new(move |out| {
            let mut copy = NamedTempFile::new_in(dir)?;
            frozen
                .and_then(|it| it.backup(MAIN_DB, copy.path(), None::<fn(_)>))
                .map_err(io::Error::other)?;
            io::copy(&mut copy, out).map(drop)
        })
    }

    /// Replaces the content in one transaction.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut copy = NamedTempFile::new_in(&self.dir)?;
        io::copy(from, &mut copy)?;
        self.connection.restore(MAIN_DB, copy.path(), None::<fn(_)>).map_err(io::Error::other)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Vec::from_iter(std::env::args().skip(1));
    let (id, addresses) = arguments.split_first().ok_or("usage: sqlite ID ADDRESS…")?;
    let dir = PathBuf::from(format!("sqlite-{id}"));
    let id = id.parse()?;
    let member = NodeBuilder::new(id, dir.join("log")).cluster("sqlite");
    let member = match addresses {
        [own, flag, contact] if flag == "--join" => member.members([(id, own)]).join([contact]),
        founders => member.members((1..).zip(founders)),
    };
    fs::create_dir_all(&dir)?;
    let lock = File::open(&dir)?;
    lock.try_lock().map_err(|_| "this member is already running")?;
    let state = dir.join("state");
    let node = member.start(Database::create(state.clone())?).await?;
    let client = node.client();
    let reader = reader(&state)?;
    for line in io::stdin().lines() {
        let line = line?;
        let result = match Vec::from_iter(line.split_whitespace())[..] {
            [".add", id, address] => match node.add_voter(id.parse()?, address).await {
                Ok(()) => Ok("ok".to_owned()),
                Err(error) => Err(error.to_string()),
            },
            [".snapshot"] => {
                node.take_snapshot();
                Ok("ok".to_owned())
            }
            [first, ..] if first.eq_ignore_ascii_case("select") => {
                // After this call, the file has every command that any member has answered.
                node.linearize().await?;
                run(&reader, &line).map_err(|error| error.to_string())
            }
            _ => client.propose(line).await?,
        };
        println!("{}", result.unwrap_or_else(|error| format!("error: {error}")));
    }
    Ok(())
}

#[test]
fn the_database_survives_the_simulator() {
    let dir = tempfile::tempdir().unwrap();
    let new = || Database::create(tempfile::tempdir_in(&dir).unwrap().keep()).unwrap();
    let statement = |random: &mut quorate_sim::Random| match (random.below(6), random.below(20)) {
        (0, _) => "CREATE TABLE t (key INTEGER UNIQUE, n DEFAULT 0)".to_owned(),
        (1, key) => format!("DELETE FROM t WHERE key = {key} RETURNING n"),
        (2, key) => format!("UPDATE t SET n = n + 1 WHERE key < {key}"),
        (3, key) => format!("UPDATE t SET n = random() WHERE key = {key}"),
        (_, key) => format!("INSERT INTO t (key) VALUES ({key}) RETURNING rowid"),
    };
    let rows = |database: &Database| run(&database.connection, "SELECT * FROM t ORDER BY key").ok();
    quorate_sim::Options::seeds(2).seconds(2).simulate(new, statement, rows);
}
