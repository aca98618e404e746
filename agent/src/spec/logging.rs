//! Converts Docker's log options into the options of the runtime.

use anyhow::anyhow;
use wharf_model::ContainerSpec;
use wharf_proto::convert::check_line;
use wharf_runtime::logs::{LogDriver, LogOptions};

use super::SpecError;
use super::log_drivers::{DriverOptions, parse_bytes};
use super::log_fields::{LogContext, LogFields};
use crate::error::format_error;
use crate::tasks::task::TaskAssignment;

/// Docker's default for `max-buffer-size`.
const DEFAULT_BUFFER_BYTES: u64 = 1 << 20;
/// Maximum size of the buffer, which every container's shim keeps in memory.
const MAX_BUFFER_BYTES: u64 = 64 << 20;

/// Returns the settings for a container's log. `default` is the driver of tasks that select none.
///
/// # Errors
/// If this version does not have the log driver, or an option is not valid.
pub fn create_log_options(
    task: &TaskAssignment,
    spec: &ContainerSpec,
    context: &LogContext<'_>,
    default: LogDriver,
) -> Result<LogOptions, SpecError> {
    let reject = |error: anyhow::Error| SpecError::new("logging", format_error(&error));
    let driver = match &spec.logging.driver {
        None => default,
        Some(name) => name.parse().map_err(|error| SpecError::new("logging", error))?,
    };
    let options = DriverOptions(&spec.logging.options);
    options.check(driver).map_err(reject)?;
    let buffer = match (options.find("mode"), options.find("max-buffer-size")) {
        (Some("non-blocking"), None) => Some(DEFAULT_BUFFER_BYTES),
        (Some("non-blocking"), Some(size)) => match parse_bytes(size) {
            Some(size) => Some(size.min(MAX_BUFFER_BYTES)),
            None => return Err(reject(anyhow!("max-buffer-size: {size:?} is not a number of bytes"))),
        },
        _ => None,
    };
    let fields = LogFields::new(task, spec, context)?;
    let mut log = LogOptions {
        driver,
        max_size: Some(spec.logging.max_size),
        max_files: spec.logging.max_file.max(1),
        compress: options.find("compress") != Some("false"),
        buffer,
        container_id: fields.id().to_owned(),
        tag: fields.expand(options.find("tag").unwrap_or("{{.ID}}")),
        attrs: fields.list_attributes(driver, &options),
        ..LogOptions::default()
    };
    match driver {
        LogDriver::Syslog => {
            // Only here the tag is final: it can contain labels, and syslog may be the node's default driver.
            check_line("logging.options.tag", &log.tag).map_err(|error| SpecError(error.to_string()))?;
            log.syslog = options.parse_syslog().map_err(reject)?;
        }
        LogDriver::Fluentd => {
            log.fluentd = options.parse_fluentd().map_err(reject)?;
            // Without `mode`, the options of fluentd can require a buffer, too.
            log.buffer = buffer.or(options.parse_buffer_size().map_err(reject)?);
        }
        LogDriver::Gelf => log.gelf = options.parse_gelf().map_err(reject)?,
        LogDriver::Loki => {
            log.loki = options.parse_loki(log.attrs.clone(), |value| fields.expand(value)).map_err(reject)?;
        }
        LogDriver::JsonFile | LogDriver::Local | LogDriver::Journald | LogDriver::None => {}
    }
    Ok(log)
}
