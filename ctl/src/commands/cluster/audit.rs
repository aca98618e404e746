//! `wharf audit`: prints the audit log, and sets the server that gets it.

use crate::{
    cli::{Audit, AuditCommand, AuditFormat, AuditServer},
    client::{Client, is_transient, request_id},
    failure::{Failure, Result},
    output::{Layout, Table, print_json_line, print_line, time::parse_time},
};
use std::{path::Path, time::Duration};
use wharf_proto::v1::{
    AuditEntry, GetAuditServerRequest, ReadAuditRequest, SetAuditServerRequest,
    audit_api_client::AuditApiClient,
};

/// Number of entries in a table without `--since` and `--tail`.
const DEFAULT_TAIL: u32 = 50;
/// Delay before a broken stream is opened again.
const RECONNECT_DELAY: Duration = Duration::from_millis(300);
const HEADERS: [&str; 8] = ["TIME", "USER", "FROM", "ACTION", "STACK", "OBJECT", "RESULT", "DETAIL"];

/// Runs `wharf audit`.
///
/// # Errors
/// If an argument is invalid, or a request fails.
pub(crate) async fn run(client: &Client, args: Audit) -> Result<()> {
    if let Some(AuditCommand::Server(server)) = args.command {
        return if server.url.is_some() || server.off {
            set_server(client, server).await
        } else {
            show_server(client).await
        };
    }
    let parse = |option, text: Option<&str>| {
        text.map(parse_time).transpose().map_err(|reason| Failure::usage(format!("{option}: {reason}")))
    };
    let is_table = args.output == AuditFormat::Table;
    let default_tail = if is_table && args.since.is_none() { Some(DEFAULT_TAIL) } else { None };
    let mut request = ReadAuditRequest {
        since: parse("--since", args.since.as_deref())?,
        until: parse("--until", args.until.as_deref())?,
        tail: args.tail.or(default_tail),
        user: args.user.unwrap_or_default(),
        stack: args.stack.unwrap_or_default(),
        // Number of the last entry that was received.
        after: 0,
        follow: args.follow,
    };
    let mut layout = None;
    // If the stream breaks, it is opened again at another controller, and resumes after the last received
    // entry.
    loop {
        let open = |channel| {
            let request = request.clone();
            async move { AuditApiClient::new(channel).read_audit(request).await }
        };
        let mut stream = client.call_service(open).await?;
        loop {
            match stream.message().await {
                Ok(Some(message)) => {
                    request.after = message.position;
                    // A resumed stream must deliver all later entries, not only the last few.
                    request.tail = None;
                    if is_table {
                        print_table(message.entries, &mut layout)?;
                    } else {
                        print_lines(&message.entries)?;
                    }
                }
                Ok(None) => return Ok(()),
                Err(status) if is_transient(&status) => break,
                Err(status) => return Err(status.into()),
            }
        }
        client.deprioritize_current().await;
        tokio::time::sleep(RECONNECT_DELAY).await;
    }
}

fn print_lines(entries: &[AuditEntry]) -> Result<()> {
    entries.iter().try_for_each(print_json_line)
}

/// Prints entries as rows. `layout` has the columns of the rows that were printed before. If it is `None`,
/// this call prints the headers, even without entries, and sets it.
fn print_table(entries: Vec<AuditEntry>, layout: &mut Option<Layout>) -> Result<()> {
    if entries.is_empty() && layout.is_some() {
        return Ok(());
    }
    let mut table = Table::new(&HEADERS);
    for AuditEntry { time, user, address, action, stack, object, result, count, detail, .. } in entries {
        // Drops the fraction of a second: `2026-01-31T12:00:00.123Z` becomes `2026-01-31T12:00:00Z`.
        let time = time.split_once('.').map_or_else(|| time.clone(), |(seconds, _)| format!("{seconds}Z"));
        let result = if count > 1 { format!("{result} ({count} times)") } else { result };
        let or_dash = |text: String| if text.is_empty() { "-".to_owned() } else { text };
        table.add_row(
            [time, user, address, action, stack, object, result]
                .map(or_dash)
                .into_iter()
                .chain([detail])
                .collect(),
        );
    }
    print_line(table.render_after(layout).trim_end())
}

async fn show_server(client: &Client) -> Result<()> {
    let call = |channel| async move {
        AuditApiClient::new(channel).get_audit_server(GetAuditServerRequest {}).await
    };
    let status = client.call_service(call).await?;
    if status.url.is_empty() {
        return print_line("the audit log is sent to no server");
    }
    print_line(&format!("Server:   {}\nWaiting:  {}", status.url, status.waiting))?;
    if status.problem.is_empty() { Ok(()) } else { print_line(&format!("Problem:  {}", status.problem)) }
}

async fn set_server(client: &Client, args: AuditServer) -> Result<()> {
    let read = |path: Option<&Path>| {
        path.map(crate::stored_files::read_text).transpose().map(Option::unwrap_or_default)
    };
    if args.url.as_deref() == Some("") {
        return Err(Failure::usage("the URL is empty; to stop sending, use --off"));
    }
    let request = &SetAuditServerRequest {
        request_id: request_id(),
        ca_pem: read(args.ca_file.as_deref())?,
        authorization: read(args.authorization_file.as_deref())?.trim().to_owned(),
        url: args.url.unwrap_or_default(),
    };
    client
        .call_service(|channel| async move {
            AuditApiClient::new(channel).set_audit_server(request.clone()).await
        })
        .await?;
    print_line(if args.off {
        "the audit log is sent to no server"
    } else {
        "the audit log is being sent; to check it: wharf audit server"
    })
}
