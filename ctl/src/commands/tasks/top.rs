//! `wharf top`: lists the processes of a task.

use crate::{
    cli::{Format, Top},
    client::Client,
    failure::Result,
    interact::open_session,
    names,
    output::{self, Table},
};
use wharf_proto::v1::{self, Interaction, interaction::What, server_frame::Frame};
use wharf_units::format_bytes;

/// Lists the processes of a task.
///
/// # Errors
/// If the task does not exist or is not running.
pub(crate) async fn print_processes(client: &Client, args: &Top) -> Result<()> {
    let target = names::resolve_service_or_task(client, &args.target).await?;
    let what = Some(What::Top(v1::Top {}));
    let mut session = open_session(client, Interaction { target, what }).await?;
    let mut processes = Vec::new();
    while let Some(frame) = session.next_frame().await? {
        if let Frame::Processes(list) = frame {
            processes.extend(list.processes);
        }
    }
    if matches!(args.output, Format::Json | Format::Yaml) {
        return output::print_value(&processes, args.output);
    }
    let mut table = Table::new(&["PID", "NODE-PID", "UID", "CPU", "MEMORY", "COMMAND"]);
    for process in processes {
        table.add_row(vec![
            process.inner_pid.to_string(),
            process.pid.to_string(),
            process.uid.to_string(),
            // The CPU time is in milliseconds.
            format!("{:.2}s", process.cpu as f64 / 1000.0),
            format_bytes(process.memory),
            process.command,
        ]);
    }
    output::print_line(table.render().trim_end())
}
