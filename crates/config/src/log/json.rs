//! Log lines in JSON, with etcd's keys: `level`, `ts`, `caller`, `msg`, and then the fields.

use std::fmt::{self, Write};
use std::panic::Location;

use serde_json::Value;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::escape;

/// The target of the events that have etcd's level `fatal`, which `tracing` lacks.
pub const FATAL: &str = "quorate::fatal";

/// Returns the line for an error that occurs before the log has started.
#[track_caller]
pub fn error_line(message: &str) -> String {
    let caller = Location::caller();
    let line = Line { message: message.into(), ..Line::default() };
    line.finish("error", caller.file(), caller.line())
}

/// The formatter of events.
pub(super) struct JsonLog;

impl<S, N> FormatEvent<S, N> for JsonLog
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut line = Line::default();
        event.record(&mut line);

        let metadata = event.metadata();
        let level = match *metadata.level() {
            Level::ERROR if metadata.target() == FATAL => "fatal",
            Level::ERROR => "error",
            Level::WARN => "warn",
            Level::INFO => "info",
            _ => "debug",
        };

        let file = metadata.file().unwrap_or(metadata.target());
        writeln!(writer, "{}", line.finish(level, file, metadata.line().unwrap_or(0)))
    }
}

/// The message and the fields of an event.
#[derive(Default)]
struct Line {
    message: Value,
    /// The encoded fields, each after a comma.
    fields: String,
}

impl Line {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        let value = value.into();
        if field.name() == "message" {
            self.message = value;
            return;
        }

        // Writing to a string does not fail.
        write!(self.fields, ",{}:{value}", Value::from(field.name())).ok();
    }

    /// Returns the JSON object of an event at this line of a source file.
    fn finish(self, level: &str, file: &str, line: u32) -> String {
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time)).ok();

        // A `Value` is displayed with quotes and escapes.
        let caller = Value::from(format!("{}:{line}", path_from_crate(file)));
        let message = Value::from(self.message.as_str().unwrap_or(""));
        let fields = self.fields;

        let object = format!(
            r#"{{"level":"{level}","ts":"{time}","caller":{caller},"msg":{message}{fields}}}"#
        );
        escape::json(&object).into_owned()
    }
}

/// Returns the path of a source file from the folder of its crate on. The path of a dependency
/// begins with directories of the machine that built it.
fn path_from_crate(file: &str) -> &str {
    let Some(crate_end) = file.rfind("/src/") else { return file };

    match file[..crate_end].rfind('/') {
        Some(slash) => &file[slash + 1..],
        None => file,
    }
}

impl Visit for Line {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }
}
