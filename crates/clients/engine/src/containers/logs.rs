//! Implements `GET /containers/{id}/logs` of the Docker Engine API.

use std::sync::Arc;

use wharf_proto::v1::LogConfig;

use super::{container::Container, lookup};
use crate::{
    call::Call,
    engine::Engine,
    error::ApiError,
    reply::Reply,
    streams::{LogOptions, no_details, read_logs, respond},
};

pub(super) async fn logs(engine: &Arc<Engine>, call: &Call, name: &str) -> Reply {
    let options = LogOptions::of(call)?;
    let container = lookup::find(engine, name).await?;
    check_driver(&container)?;
    // Without a terminal, the response contains standard output and standard error as separate streams.
    let multiplexed = !container.spec().terminal.as_ref().is_some_and(|terminal| terminal.tty);
    // Clients can request attributes of each line (`details`). Only the logs of services have such
    // attributes, so none are added here.
    let log = read_logs(engine, &container.task.id, options, multiplexed, no_details).await?;
    Ok(respond(call, multiplexed, log))
}

/// Rejects containers whose log is not stored on the node. The node would report this only after the
/// response's headers were sent, too late for an error status.
fn check_driver(container: &Container) -> Result<(), ApiError> {
    if container.spec().logging.as_ref().is_none_or(is_stored_on_node) {
        return Ok(());
    }
    Err(ApiError::unsupported("configured logging driver does not support reading"))
}

/// Returns whether the node stores the log of a container with these settings.
fn is_stored_on_node(logging: &LogConfig) -> bool {
    match logging.driver.as_deref() {
        None | Some("json-file" | "local") => true,
        // This driver sends the log to a server, and also keeps a file unless `no-file` is set.
        Some("loki") => {
            let no_file = logging.options.get("no-file").map(|value| value.to_ascii_lowercase());
            !matches!(no_file.as_deref(), Some("true" | "t" | "1"))
        }
        Some(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_in_files_of_the_node_can_be_read() {
        let is_readable = |driver: Option<&str>, options: &[(&str, &str)]| {
            let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            let driver = driver.map(str::to_owned);
            is_stored_on_node(&LogConfig { driver, options: options.collect(), ..LogConfig::default() })
        };
        assert!(is_readable(None, &[]) && is_readable(Some("local"), &[]));
        assert!(is_readable(Some("loki"), &[("loki-url", "http://127.0.0.1:3100")]));
        assert!(!is_readable(Some("loki"), &[("no-file", "true")]));
        assert!(!is_readable(Some("syslog"), &[]));
    }
}
