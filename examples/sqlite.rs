//! Replicated SQLite. Each line of the input is one SQL statement, and gets one line of output.
//!
//! ```text
//! sqlite ID ADDRESS…                   runs member ID of the cluster at these addresses
//! sqlite ID ADDRESS --join CONTACT     runs a member that was added with `.add ID ADDRESS`
//! ```
//!
//! The database is the file `sqlite-ID/state/db`. It survives a restart, so a start applies only
//! the commands that the file lacks. The line `.snapshot` syncs it early.
//!
//! **Every member runs the same SQL, so it must be deterministic.**
//! - Compute times and random values in the client, and write them into the statement. The
//!   functions in [`FORBIDDEN`] fail, also in a column's default.
//! - The state of a connection is not in a snapshot. Pragmas, temporary tables, `ANALYZE` and
//!   transactions over several commands are therefore refused.
//! - Foreign keys are off, because a deferred one would fail the commit of a whole batch.
//! - `AUTOINCREMENT` is refused, because its overflow looks like a full disk.
//! - Use `ORDER BY`, also in `INSERT … SELECT`. Run the same SQLite version on all members.
//! - Never store `rootpage` of `sqlite_schema`, because the members use different pages.
//! - Never insert the largest rowid, because SQLite then chooses the next ones at random.
#![expect(clippy::print_stdout, reason = "it is an interactive program")]

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use quorate_node::{NodeBuilder, OnDisk, OnDiskStateMachine, Record, WriteSnapshot};
use rusqlite::functions::FunctionFlags;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::types::Value;
use rusqlite::{Connection, Error, ErrorCode, MAIN_DB, OpenFlags};
use tempfile::NamedTempFile;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The rows of a statement as one line, or the reason why it was refused.
type Reply = std::result::Result<String, String>;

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
    /// Opens or creates the database in `dir`.
    fn open(dir: PathBuf) -> Result<Self> {
        // A crash may have left the copies of a snapshot behind.
        let copies = dir.join("copies");
        fs::remove_dir_all(&copies).ok();
        fs::create_dir_all(&copies)?;

        // With these settings, a commit is atomic, but is not synced.
        let mut connection = Connection::open(dir.join("db"))?;
        connection.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA foreign_keys = OFF;
             PRAGMA journal_size_limit = 16000000;
             CREATE TABLE IF NOT EXISTS raft (key INTEGER PRIMARY KEY, value BLOB)",
        )?;

        for name in FORBIDDEN.split(' ') {
            connection.create_scalar_function(name, -1, FunctionFlags::empty(), move |_| {
                let reason = format!("{name} is not deterministic; pass its value instead");
                Err::<i64, _>(Error::UserFunctionError(reason.into()))
            })?;
        }
        connection.progress_handler(STEPS_MAX, Some(|| true))?;
        Ok(Self { connection, dir })
    }

    /// Runs a client's statement. The outer error occurs only at this member, such as a full disk.
    fn execute(&mut self, sql: &str) -> Result<Reply> {
        self.connection.authorizer(Some(authorize))?;
        let result = run(&self.connection, sql);
        self.connection.authorizer(None::<fn(AuthContext<'_>) -> Authorization>)?;

        match result {
            Err(error) if !occurs_at_every_member(&error) => Err(error.into()),
            result => Ok(result.map_err(|error| error.to_string())),
        }
    }
}

fn occurs_at_every_member(error: &Error) -> bool {
    let shared = [
        ErrorCode::Unknown,
        ErrorCode::ConstraintViolation,
        ErrorCode::TypeMismatch,
        ErrorCode::TooBig,
        ErrorCode::OperationInterrupted,
        ErrorCode::AuthorizationForStatementDenied,
    ];
    error.sqlite_error_code().is_none_or(|code| shared.contains(&code))
}

/// Refuses the statements that use a part of the database in which members differ.
fn authorize(context: AuthContext<'_>) -> Authorization {
    use AuthAction as Action;

    #[expect(clippy::wildcard_enum_match_arm, reason = "SQLite has many harmless actions")]
    let is_local = match context.action {
        Action::Attach { .. }
        | Action::CreateVtable { .. }
        | Action::Pragma { .. }
        | Action::Savepoint { .. }
        | Action::Transaction { .. }
        | Action::Analyze { .. } => true,
        Action::CreateTable { table_name } => table_name == "sqlite_sequence",
        Action::Insert { table_name } => {
            is_hidden(table_name) || context.database_name == Some("temp")
        }
        Action::Read { table_name, .. }
        | Action::Update { table_name, .. }
        | Action::Delete { table_name }
        | Action::DropTable { table_name }
        | Action::AlterTable { table_name, .. }
        | Action::CreateIndex { table_name, .. }
        | Action::CreateTrigger { table_name, .. } => is_hidden(table_name),
        _ => false,
    };
    if is_local { Authorization::Deny } else { Authorization::Allow }
}

/// Returns whether a table shows the records, or the pages and statements that they affect.
fn is_hidden(table: &str) -> bool {
    ["raft", "dbstat", "sqlite_stmt"].iter().any(|hidden| table.eq_ignore_ascii_case(hidden))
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

impl OnDiskStateMachine for Database {
    type Command = String;
    type Reply = Reply;
    /// The statements that the open transaction has run.
    type Transaction = Vec<String>;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn begin(&mut self) -> Result<Vec<String>> {
        self.connection.execute_batch("BEGIN")?;
        Ok(Vec::new())
    }

    fn apply(&mut self, earlier: &mut Vec<String>, sql: String) -> Result<Reply> {
        let reply = self.execute(&sql)?;
        if !self.connection.is_autocommit() {
            earlier.push(sql);
            return Ok(reply);
        }

        // A statement such as `INSERT OR ROLLBACK` has also undone the rest of its batch.
        self.begin()?;
        for sql in earlier {
            self.execute(sql)?.ok();
        }
        Ok(reply)
    }

    fn commit(&mut self, _: Vec<String>, record: Record<'_>) -> Result<()> {
        let key = i64::try_from(record.key)?;
        let first_needed = i64::try_from(record.first_needed)?;
        self.connection.execute("INSERT INTO raft VALUES (?, ?)", (key, record.value))?;
        self.connection.execute("DELETE FROM raft WHERE key < ?", [first_needed])?;
        Ok(self.connection.execute_batch("COMMIT")?)
    }

    fn records(&self) -> Result<Vec<Vec<u8>>> {
        let mut statement = self.connection.prepare("SELECT value FROM raft")?;
        let values = statement.query_map([], |row| row.get(0))?;
        Ok(values.collect::<rusqlite::Result<_>>()?)
    }

    /// A new database has only the table of the records.
    fn has_data(&self) -> Result<bool> {
        let sql = "SELECT EXISTS (SELECT * FROM sqlite_schema WHERE name != 'raft')";
        Ok(self.connection.query_row(sql, [], |row| row.get(0))?)
    }

    /// Makes one synced write, which also syncs all earlier commits.
    fn sync(&mut self) -> Result<()> {
        Ok(self.connection.execute_batch(
            "PRAGMA synchronous = FULL; PRAGMA user_version = 1; PRAGMA synchronous = NORMAL",
        )?)
    }

    /// Begins a read transaction, which keeps seeing the current state while commands continue.
    fn snapshot(&self) -> Result<WriteSnapshot> {
        let frozen = reader(&self.dir)?;
        frozen.execute_batch("BEGIN; SELECT 1 FROM sqlite_schema WHERE false")?;

        let copies = self.dir.join("copies");
        Ok(Box::new(move |out| {
            let mut copy = NamedTempFile::new_in(copies)?;
            frozen.backup(MAIN_DB, copy.path(), None::<fn(_)>).map_err(io::Error::other)?;
            io::copy(&mut copy, out).map(drop)
        }))
    }

    /// Replaces the content in one transaction.
    fn restore(&mut self, from: &mut dyn Read) -> Result<()> {
        let mut copy = NamedTempFile::new_in(self.dir.join("copies"))?;
        io::copy(from, &mut copy)?;
        Ok(self.connection.restore(MAIN_DB, copy.path(), None::<fn(_)>)?)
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
    let node = member.start(OnDisk::new(Database::open(state.clone())?)).await?;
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
    let new = || OnDisk::new(Database::open(tempfile::tempdir_in(&dir).unwrap().keep()).unwrap());
    let statement = |random: &mut quorate_sim::Random| match (random.below(6), random.below(20)) {
        (0, _) => "CREATE TABLE t (key INTEGER UNIQUE, n DEFAULT 0)".to_owned(),
        (1, key) => format!("DELETE FROM t WHERE key = {key} RETURNING n"),
        (2, key) => format!("UPDATE t SET n = n + 1 WHERE key < {key}"),
        (3, key) => format!("UPDATE t SET n = random() WHERE key = {key}"),
        (4, key) => format!("INSERT OR ROLLBACK INTO t (key) VALUES ({key})"),
        (_, key) => format!("INSERT INTO t (key) VALUES ({key}) RETURNING rowid"),
    };
    let rows = |database: &OnDisk<Database>| {
        run(&database.connection, "SELECT * FROM t ORDER BY key").ok()
    };
    quorate_sim::Options::seeds(2).seconds(2).simulate(new, statement, rows);
}
