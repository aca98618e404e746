//! Reads and changes the settings of `wharf image updates`. They apply to the services that get automatic
//! image updates because of their labels, such as Watchtower's labels. Requests name each setting like its
//! command-line option.

use std::collections::BTreeMap;

use tonic::Status;

use crate::access::{Call, write};
use wharf_model::{ImageLabels, error::InvalidValue, ids::Millis};
use wharf_proto::{
    convert::check_text,
    v1::{ImageUpdateSettings, SetImageUpdatesRequest},
};
use wharf_replicated::command::Command;

/// Changes some settings, and returns all.
pub(crate) async fn set(call: &Call, request: SetImageUpdatesRequest) -> Result<ImageUpdateSettings, Status> {
    let mut labels = call.read_latest().await?.state.image_labels().cloned().unwrap_or_default();
    for (name, value) in &request.settings {
        check_text("settings", value)?;
        change(&mut labels, name, value.trim())
            .map_err(|error| Status::invalid_argument(format!("--{name:.40}: {error}")))?;
    }
    let settings = describe(&labels);
    if !request.settings.is_empty() {
        write(call, &request.request_id, Command::SetImageLabels { labels }).await?;
    }
    Ok(ImageUpdateSettings { settings })
}

fn change(labels: &mut ImageLabels, name: &str, value: &str) -> Result<(), InvalidValue> {
    let parse_switch = || match value {
        "on" | "off" => Ok(value == "on"),
        _ => Err(InvalidValue("must be on or off".to_owned())),
    };
    match name {
        "watchtower-labels" => labels.reads_watchtower = parse_switch()?,
        // The value may be copied from FILTER_SERVICES of the update tool Shepherd, where it begins with
        // `label=`.
        "label" => value.strip_prefix("label=").unwrap_or(value).clone_into(&mut labels.filter),
        "report-only" => labels.policy.report_only = parse_switch()?,
        "interval" | "min-age" | "window" | "time-zone" => {
            labels.policy.set(&name.replace('-', "_"), value)?;
        }
        _ => return Err(InvalidValue("is unknown to this controller; upgrade the controllers".to_owned())),
    }
    Ok(())
}

fn describe(ImageLabels { reads_watchtower, filter, policy }: &ImageLabels) -> BTreeMap<String, String> {
    let format_switch = |is_on: bool| if is_on { "on" } else { "off" }.to_owned();
    let format_time = |time: Millis| humantime::format_duration(time.to_duration()).to_string();
    let all = [
        ("watchtower-labels", format_switch(*reads_watchtower)),
        ("label", filter.clone()),
        ("report-only", format_switch(policy.report_only)),
        ("interval", format_time(policy.interval)),
        ("min-age", format_time(policy.min_age)),
        ("window", policy.window.clone()),
        ("time-zone", policy.time_zone.clone()),
    ];
    all.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}
