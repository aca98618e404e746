//! `GET /containers/{id}/top`: the processes of a container. Docker runs `ps` with the client's options.
//! Here, the node only reports the processes, and this module imitates the common options and columns of
//! `ps`.

use std::sync::Arc;

use http::StatusCode;
use jiff::{Timestamp, tz::TimeZone};
use serde_json::json;
use wharf_proto::v1::{Process, Top, interaction::What, server_frame::Frame};

use super::lookup;
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    reply::{self, Reply},
    times,
};

/// Columns of `ps -ef`, which is the default.
const FULL_FORMAT: &str = "uid_name,pid,ppid,c,stime,tty,time,cmd";
/// Columns of `ps aux`.
const USER_FORMAT: &str = "user,pid,pcpu,pmem,vsz,rss,tty,stat,start,time,command";

/// Column of `ps`.
struct Column {
    /// Names in the option `-o`.
    names: &'static [&'static str],
    title: &'static str,
    value: fn(&Process, &Context) -> String,
}

/// Properties of the node that columns need besides the process.
struct Context {
    /// Milliseconds since the Unix epoch.
    now: u64,
    /// Memory of the node in bytes.
    memory: u64,
}

static COLUMNS: [Column; 24] = [
    Column { names: &["pid"], title: "PID", value: |process, _| process.pid.to_string() },
    Column { names: &["ppid"], title: "PPID", value: |process, _| process.parent.to_string() },
    Column { names: &["uid", "euid", "ruid"], title: "UID", value: |process, _| process.uid.to_string() },
    Column { names: &["uid_name"], title: "UID", value: |process, _| user(process) },
    Column { names: &["user", "euser", "ruser", "uname"], title: "USER", value: |process, _| user(process) },
    Column { names: &["comm", "ucmd", "ucomm"], title: "COMMAND", value: |process, _| process.name.clone() },
    Column { names: &["cmd"], title: "CMD", value: |process, _| process.command.clone() },
    Column { names: &["args", "command"], title: "COMMAND", value: |process, _| process.command.clone() },
    Column {
        names: &["time", "cputime"],
        title: "TIME",
        value: |process, _| format_seconds(process.cpu / 1000),
    },
    Column {
        names: &["etime"],
        title: "ELAPSED",
        value: |process, context| format_seconds(elapsed(process, context) / 1000),
    },
    Column {
        names: &["etimes"],
        title: "ELAPSED",
        value: |process, context| (elapsed(process, context) / 1000).to_string(),
    },
    Column { names: &["stime"], title: "STIME", value: start_time },
    Column { names: &["start", "start_time", "bsdstart"], title: "START", value: start_time },
    Column { names: &["tty", "tt", "tname"], title: "TTY", value: |process, _| terminal(process) },
    Column {
        names: &["c"],
        title: "C",
        value: |process, context| format!("{:.0}", cpu_share(process, context)),
    },
    Column {
        names: &["pcpu", "%cpu"],
        title: "%CPU",
        value: |process, context| format!("{:.1}", cpu_share(process, context)),
    },
    Column {
        names: &["pmem", "%mem"],
        title: "%MEM",
        value: |process, context| format!("{:.1}", memory_share(process, context)),
    },
    Column {
        names: &["vsz", "vsize"],
        title: "VSZ",
        value: |process, _| (process.virtual_memory >> 10).to_string(),
    },
    Column {
        names: &["rss", "rssize", "rsz"],
        title: "RSS",
        value: |process, _| (process.memory >> 10).to_string(),
    },
    Column { names: &["stat", "s", "state"], title: "STAT", value: |process, _| process.state.clone() },
    Column { names: &["ni", "nice"], title: "NI", value: |process, _| process.nice.to_string() },
    Column { names: &["nlwp", "thcount"], title: "NLWP", value: |process, _| process.threads.to_string() },
    Column { names: &["pgid", "pgrp"], title: "PGID", value: |process, _| process.group.to_string() },
    Column {
        names: &["sid", "sess", "session"],
        title: "SID",
        value: |process, _| process.session.to_string(),
    },
];

pub(super) async fn top(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let columns = parse_columns(call.param("ps_args").unwrap_or_default())?;
    let container = lookup::find(engine, name).await?;
    let mut session = engine.interact(&container.task.id, What::Top(Top {})).await?;
    let mut processes = Vec::new();
    loop {
        match session.next_frame().await? {
            Frame::Processes(part) => processes.extend(part.processes),
            Frame::Ended(_) => break,
            _ => {}
        }
    }
    // Only the column `%MEM` needs the node's memory, which costs another request.
    let memory = if columns.iter().any(|(column, _)| column.names.contains(&"pmem")) {
        lookup::node_memory(engine, &container).await?
    } else {
        0
    };
    let context = Context { now: times::now() / 1_000_000, memory };
    engine.events.publish_container("top", &container, &[]);
    let titles: Vec<&str> = columns.iter().map(|(_, title)| title.as_str()).collect();
    let row = |process: &Process| -> Vec<String> {
        columns.iter().map(|(column, _)| (column.value)(process, &context)).collect()
    };
    let rows: Vec<Vec<String>> = processes.iter().map(row).collect();
    reply::json(StatusCode::OK, &json!({ "Titles": titles, "Processes": rows }))
}

/// Returns the columns that the options of `ps` select, with their titles.
fn parse_columns(options: &str) -> Result<Vec<(&'static Column, String)>, ApiError> {
    read_column_list(options)?.split(',').filter(|text| !text.is_empty()).map(parse_column).collect()
}

/// Returns the names of the selected columns, separated by commas: `-eo pid -o comm` gives `pid,comm`.
/// Without a format option, the flag `u` selects `USER_FORMAT`, and the default is `FULL_FORMAT`.
fn read_column_list(options: &str) -> Result<String, ApiError> {
    let mut words = options.split_whitespace();
    let mut list = String::new();
    let mut is_user_format = false;
    while let Some(word) = words.next() {
        let flags = word.trim_start_matches('-');
        if let Some(format) = parse_format_option(word) {
            let format = if format.is_empty() { words.next().unwrap_or_default() } else { format };
            list = if list.is_empty() { format.to_owned() } else { format!("{list},{format}") };
        } else if are_known_flags(flags) && !word.starts_with("--") {
            is_user_format |= flags.contains('u');
        } else {
            return Err(ApiError::invalid(format!("the option {word:?} of ps is not supported by Wharf")));
        }
    }
    if list.is_empty() {
        list = if is_user_format { USER_FORMAT } else { FULL_FORMAT }.to_owned();
    }
    Ok(list)
}

/// Returns the value of an option that selects columns, or `None` if `word` is not such an option. `-opid`
/// and `--format=pid` give `pid`. `-o`, `-eo` and `--format` give an empty string, because their value is the
/// next word.
fn parse_format_option(word: &str) -> Option<&str> {
    match word.strip_prefix("--") {
        Some("format") => Some(""),
        Some(long_option) => long_option.strip_prefix("format="),
        None => {
            let (flags, format) = word.trim_start_matches('-').split_once('o')?;
            are_known_flags(flags).then_some(format)
        }
    }
}

/// Returns whether all characters are accepted flags of `ps`. Only `u` has an effect, because all processes
/// of the container are shown anyway.
fn are_known_flags(text: &str) -> bool {
    text.chars().all(|c| "AaefFjlruwx".contains(c))
}

/// Parses `NAME` or `NAME=TITLE`. Returns the column and its title.
fn parse_column(text: &str) -> Result<(&'static Column, String), ApiError> {
    let (name, title) = text.split_once('=').map_or((text, None), |(name, title)| (name, Some(title)));
    let column = COLUMNS.iter().find(|column| column.names.contains(&name.trim()));
    let column = column.ok_or_else(|| ApiError::invalid(format!("ps: unknown column {name:?}")))?;
    Ok((column, title.unwrap_or(column.title).to_owned()))
}

fn user(process: &Process) -> String {
    if process.user.is_empty() { process.uid.to_string() } else { process.user.clone() }
}

fn terminal(process: &Process) -> String {
    if process.terminal.is_empty() { "?".to_owned() } else { process.terminal.clone() }
}

/// Returns the milliseconds since the start of the process.
fn elapsed(process: &Process, context: &Context) -> u64 {
    context.now.saturating_sub(process.started)
}

/// Returns the share of one CPU that the process has used since its start, in percent.
fn cpu_share(process: &Process, context: &Context) -> f64 {
    process.cpu as f64 * 100.0 / elapsed(process, context).max(1) as f64
}

fn memory_share(process: &Process, context: &Context) -> f64 {
    process.memory as f64 * 100.0 / context.memory.max(1) as f64
}

/// Formats seconds as `01:02:03`, with the number of days if there are any.
fn format_seconds(seconds: u64) -> String {
    let days = seconds / 86_400;
    let rest = seconds % 86_400;
    let time = format!("{:02}:{:02}:{:02}", rest / 3600, rest / 60 % 60, rest % 60);
    if days == 0 { time } else { format!("{days}-{time}") }
}

/// Returns the time of the start if it was within a day, otherwise the date.
fn start_time(process: &Process, context: &Context) -> String {
    let started =
        i64::try_from(process.started).ok().and_then(|millis| Timestamp::from_millisecond(millis).ok());
    let format = if elapsed(process, context) < 86_400_000 { "%H:%M" } else { "%b%d" };
    started
        .map(|time| time.to_zoned_datetime(TimeZone::system()).strftime(format).to_string())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn titles(options: &str) -> Result<String, ApiError> {
        let columns = parse_columns(options)?;
        Ok(columns.into_iter().map(|(_, title)| title).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn options_of_ps_select_columns() {
        assert_eq!(titles("").unwrap(), "UID PID PPID C STIME TTY TIME CMD");
        assert_eq!(titles("-ef").unwrap(), titles("").unwrap());
        assert_eq!(titles("aux").unwrap(), "USER PID %CPU %MEM VSZ RSS TTY STAT START TIME COMMAND");
        assert_eq!(titles("-eo pid,comm").unwrap(), "PID COMMAND");
        assert_eq!(titles("-o pid=ID -o user").unwrap(), "ID USER");
        assert_eq!(titles("-opid").unwrap(), "PID");
        assert_eq!(titles("--format pid,comm --format=user").unwrap(), "PID COMMAND USER");
        assert!(titles("-eo pid,shoe").unwrap_err().to_string().contains("unknown column \"shoe\""));
        for wrong in ["--sort=pid", "--forest", "--formats", "--a", "-p"] {
            let error = titles(&format!("-ef {wrong}")).unwrap_err().to_string();
            assert!(error.contains(&format!("the option {wrong:?} of ps is not supported")), "{error}");
        }
    }

    #[test]
    fn values_have_the_forms_of_ps() {
        let process = Process { cpu: 30_000, started: 1_000, memory: 1 << 20, uid: 7, ..Process::default() };
        let context = Context { now: 61_000, memory: 4 << 20 };
        let value = |name: &str| {
            let (column, _) = parse_columns(&format!("-o {name}")).unwrap().remove(0);
            (column.value)(&process, &context)
        };
        let values = ["c", "pmem", "time", "etime", "rss", "tty", "user"].map(value);
        assert_eq!(values, ["50", "25.0", "00:00:30", "00:01:00", "1024", "?", "7"]);
        assert_eq!(format_seconds(90_061), "1-01:01:01");
    }

    proptest! {
        #[test]
        fn any_options_are_parsed_without_a_panic(options in "[-aeoufx, =pid]{0,30}|\\PC{0,20}") {
            let _ = parse_columns(&options);
        }
    }
}
