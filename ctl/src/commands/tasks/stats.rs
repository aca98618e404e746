//! `wharf stats`: shows the current CPU and memory usage of tasks. `history` shows past usage.

mod history;

use crate::{
    cli::{Format, Stats},
    client::{Client, into_tasks, list_request},
    failure::{Failure, Result},
    interact::{Session, open_session},
    output::{self, Table},
    steps::running_tasks::{list_running_tasks, list_running_tasks_of},
};
use futures::future::join_all;
use serde_json::json;
use std::{
    collections::BTreeMap,
    io::{IsTerminal, Write, stdout},
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{Instant, timeout},
};
use wharf_proto::missing_nodes::explain_missing_nodes;
use wharf_proto::v1::{
    self, GetRequest, Interaction, Kind, MissingNode, Task, Usage, interaction::What, server_frame::Frame,
};
use wharf_units::format_bytes;

/// Maximum number of tasks whose usage is shown together. Each task needs a stream.
const MAX_TASKS: usize = 64;
/// Time without a sample after which a node counts as missing.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which the table is updated.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
/// Escape sequence that clears the terminal and moves the cursor to the upper left corner.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

/// Message from the stream of one task.
enum Report {
    Sample {
        task: String,
        usage: Usage,
    },
    /// The task may still run, but its node sends no samples.
    Missing {
        task: String,
        node: MissingNode,
    },
    /// The task has ended.
    Ended {
        task: String,
    },
}

/// Resource usage of a task.
#[derive(Clone, Default)]
struct TaskUsage {
    latest: Usage,
    /// CPU usage in percent of one CPU. It is known after two samples.
    cpu_percent: Option<f64>,
    /// The task's node, while it sends no samples.
    missing: Option<MissingNode>,
}

impl TaskUsage {
    /// Returns whether there is something to show.
    fn is_known(&self) -> bool {
        self.cpu_percent.is_some() || self.missing.is_some()
    }

    fn add_sample(&mut self, usage: Usage) {
        self.missing = None;
        // The time of a sample and the CPU time are in nanoseconds.
        let elapsed = usage.at.saturating_sub(self.latest.at);
        if self.latest.at > 0 && elapsed > 0 {
            let cpu_time = usage.cpu.saturating_sub(self.latest.cpu);
            self.cpu_percent = Some(cpu_time as f64 * 100.0 / elapsed as f64);
        }
        self.latest = usage;
    }
}

/// Shows the CPU and memory usage of tasks.
///
/// # Errors
/// If a task does not exist, or none can be measured.
pub(crate) async fn print_usage(client: &Client, args: Stats) -> Result<()> {
    if args.since.is_some() {
        return history::print_history(client, &args).await;
    }
    let names = select_tasks(client, &args.targets).await?;
    let mut opened = join_all(names.iter().map(|name| open_stream(client, name))).await;
    if opened.iter().all(Result::is_err) {
        return opened.swap_remove(0).map(drop);
    }
    let usages = names.iter().map(|name| (name.clone(), TaskUsage::default())).collect();
    // Each task has its own stream, and all of them report to this channel.
    let (sender, reports) = mpsc::channel(names.len());
    let mut readers = Vec::new();
    for (name, session) in names.into_iter().zip(opened) {
        readers.push(send_reports(client, name, session, sender.clone()));
    }
    drop(sender);
    let reading = async {
        join_all(readers).await;
        // The last reports still have to be shown.
        std::future::pending::<Result<()>>().await
    };
    tokio::select! {
        result = reading => result,
        result = show_reports(&args, reports, usages) => result,
    }
}

async fn show_reports(
    args: &Stats,
    mut reports: mpsc::Receiver<Report>,
    mut usages: BTreeMap<String, TaskUsage>,
) -> Result<()> {
    // `None` for the formats that print a table.
    let document_format = Some(args.output).filter(|format| matches!(format, Format::Json | Format::Yaml));
    if args.no_stream {
        // Each task reports samples, its end, or that they are missing.
        while !usages.values().all(TaskUsage::is_known)
            && let Some(report) = reports.recv().await
        {
            add_report(&mut usages, report);
        }
        match document_format {
            Some(format) => {
                usages.iter().try_for_each(|(name, usage)| print_document(name, usage, format))?;
            }
            None => print_text(&render_table(&usages))?,
        }
        if !usages.is_empty() && usages.values().all(|usage| usage.missing.is_some()) {
            return Err(Failure::failed("no task could be measured; for the cause: wharf get nodes"));
        }
        return Ok(());
    }
    let clear_screen = if stdout().is_terminal() { CLEAR_SCREEN } else { "" };
    let mut next_refresh = Instant::now() + REFRESH_INTERVAL;
    loop {
        tokio::select! {
            report = reports.recv() => {
                let Some(report) = report else { return Ok(()) };
                let name = add_report(&mut usages, report);
                if let Some(format) = document_format
                    && let Some(task) = usages.get(&name).filter(|task| task.is_known())
                {
                    print_document(&name, task, format)?;
                }
            }
            () = tokio::time::sleep_until(next_refresh) => {
                next_refresh += REFRESH_INTERVAL;
                if document_format.is_none() && usages.values().any(TaskUsage::is_known) {
                    print_text(&format!("{clear_screen}{}", render_table(&usages)))?;
                }
            }
        }
    }
}

/// Records a report, and returns the name of its task.
fn add_report(usages: &mut BTreeMap<String, TaskUsage>, report: Report) -> String {
    match report {
        Report::Sample { task, usage } => {
            usages.entry(task.clone()).or_default().add_sample(usage);
            task
        }
        Report::Missing { task, node } => {
            eprintln!("wharf: {task}: {}", explain_missing_nodes(std::slice::from_ref(&node)));
            usages.insert(task.clone(), TaskUsage { missing: Some(node), ..TaskUsage::default() });
            task
        }
        Report::Ended { task } => {
            usages.remove(&task);
            task
        }
    }
}

/// Returns the names of the running tasks that the targets refer to, or of all running tasks.
async fn select_tasks(client: &Client, targets: &[String]) -> Result<Vec<String>> {
    let mut names = Vec::new();
    if targets.is_empty() {
        names.extend(list_running_tasks(client, &list_request(Kind::Task)).await?);
    }
    for target in targets {
        names.extend(list_running_tasks_of(client, target).await?);
    }
    if names.is_empty() {
        return Err(Failure::not_found("no task is running; to list tasks, use: wharf get tasks"));
    }
    if names.len() > MAX_TASKS {
        return Err(Failure::usage(format!(
            "cannot show {} tasks at the same time; select up to {MAX_TASKS}",
            names.len()
        )));
    }
    Ok(names)
}

async fn open_stream(client: &Client, name: &str) -> Result<Session> {
    open_session(client, Interaction { target: name.to_owned(), what: Some(What::Stats(v1::Stats {})) }).await
}

/// Reports the samples of one task, and then its end. If they are interrupted, it says so once, and goes on
/// when they return.
async fn send_reports(
    client: &Client,
    name: String,
    mut opened: Result<Session>,
    sender: mpsc::Sender<Report>,
) {
    // Sending cannot fail, because the receiver outlives this future.
    let send = |report| sender.send(report);
    let mut is_missing = false;
    loop {
        // The error is empty if the samples have just stopped coming.
        let error = match opened {
            Err(failure) => failure.message,
            Ok(mut session) => loop {
                match timeout(SAMPLE_TIMEOUT, session.next_frame()).await {
                    Ok(Ok(Some(Frame::Usage(usage)))) => {
                        is_missing = false;
                        let _ = send(Report::Sample { task: name.clone(), usage }).await;
                    }
                    Ok(Ok(Some(_))) => {}
                    Ok(Ok(None)) => {
                        let _ = send(Report::Ended { task: name }).await;
                        return;
                    }
                    Ok(Err(failure)) => break failure.message,
                    Err(_) => break String::new(),
                }
            },
        };
        let request = GetRequest { names: vec![name.clone()], ..list_request(Kind::Task) };
        let tasks = client.get(&request).await.map(into_tasks).unwrap_or_default();
        let Some(task) = tasks.into_iter().find(Task::is_starting_or_running) else {
            if !error.is_empty() {
                eprintln!("wharf: {name}: {error}");
            }
            let _ = send(Report::Ended { task: name }).await;
            return;
        };
        if !std::mem::replace(&mut is_missing, true) {
            let error = if task.is_out_of_reach() { String::new() } else { error };
            let node = MissingNode { name: task.node, is_removed: false, error };
            let _ = send(Report::Missing { task: name.clone(), node }).await;
        }
        tokio::time::sleep(REFRESH_INTERVAL).await;
        opened = open_stream(client, &name).await;
    }
}

/// Prints one line of JSON or one YAML document.
fn print_document(name: &str, task: &TaskUsage, format: Format) -> Result<()> {
    let usage = &task.latest;
    // The time of a sample is in nanoseconds since 1970, and the time of the document in milliseconds.
    let document = if let Some(node) = &task.missing {
        json!({ "task": name, "missing_nodes": [node] })
    } else {
        json!({
            "task": name, "at": usage.at / 1_000_000, "cpu_percent": task.cpu_percent, "cpu_nanos": usage.cpu,
            "memory": usage.memory, "memory_limit": usage.memory_limit, "pids": usage.pids,
        })
    };
    if format == Format::Yaml {
        output::print_line("---")?;
        return output::print_value(&document, format);
    }
    output::print_json_line(&document)
}

fn render_table(usages: &BTreeMap<String, TaskUsage>) -> String {
    let mut table = Table::new(&["TASK", "CPU", "MEMORY", "LIMIT", "PIDS"]);
    for (name, task) in usages {
        if task.missing.is_some() {
            table.add_row([name.as_str(), "unknown", "-", "-", "-"].map(str::to_owned).into());
            continue;
        }
        let usage = &task.latest;
        let limit = if usage.memory_limit == 0 { "-".to_owned() } else { format_bytes(usage.memory_limit) };
        let cpu = task.cpu_percent.map_or_else(|| "-".to_owned(), |cpu| format!("{cpu:.1}%"));
        table.add_row(vec![name.clone(), cpu, format_bytes(usage.memory), limit, usage.pids.to_string()]);
    }
    table.render()
}

fn print_text(text: &str) -> Result<()> {
    let mut out = stdout().lock();
    out.write_all(text.as_bytes())?;
    Ok(out.flush()?)
}
