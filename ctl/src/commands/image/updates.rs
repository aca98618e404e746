//! `wharf image updates`: shows and changes the cluster's settings for automatic image updates, such as
//! whether Watchtower's labels enable them.

use crate::{
    cli::ImageUpdates,
    client::{Client, request_id},
    failure::Result,
    output::{Table, print_line},
};
use wharf_proto::v1::SetImageUpdatesRequest;

/// Changes the settings that are given in the arguments, and prints all settings.
pub(super) async fn run(client: &Client, args: ImageUpdates) -> Result<()> {
    let settings = [
        ("watchtower-labels", args.watchtower_labels),
        ("label", args.label),
        ("interval", args.interval),
        ("min-age", args.min_age),
        ("window", args.window),
        ("time-zone", args.time_zone),
        ("report-only", args.report_only),
    ];
    let settings = settings.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect();
    let request = SetImageUpdatesRequest { request_id: request_id(), settings };
    let stored =
        client.write(request, |mut api, request| async move { api.set_image_updates(request).await }).await?;
    let mut table = Table::new(&["SETTING", "VALUE"]);
    for (name, value) in stored.settings {
        table.add_row(vec![name, value]);
    }
    print_line(table.render().trim_end())
}
