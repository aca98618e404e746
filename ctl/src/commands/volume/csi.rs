//! Tells users what the volumes of CSI drivers wait for.

use crate::{
    client::{Client, into_volumes, list_request},
    failure::{Failure, Result},
    output::sanitize,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_proto::v1::{Kind, Object};

/// Time for a driver to delete a volume. The cluster goes on afterwards.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints a line to standard error for each volume that waits for something.
pub(super) fn print_messages(volumes: Vec<Object>) {
    for volume in into_volumes(volumes) {
        if let Some(csi) = volume.csi.filter(|csi| !csi.message.is_empty()) {
            eprintln!("{}", sanitize(&format!("{}: {}", volume.name, csi.message)));
        }
    }
}

/// Waits until drivers have deleted removed volumes, so that their names can be used again. Returns at once for other volumes.
pub(super) async fn wait_until_deleted(client: &Client, names: &[String]) -> Result<()> {
    let deadline = Instant::now() + DELETE_TIMEOUT;
    loop {
        let volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?);
        let mut removing =
            volumes.into_iter().filter(|volume| volume.removing && names.contains(&volume.name));
        let Some((name, csi)) = removing.find_map(|volume| Some((volume.name, volume.csi?))) else {
            return Ok(());
        };
        if Instant::now() > deadline {
            return Err(Failure::failed(format!(
                "volume {name} is still being removed: {}; the cluster keeps trying; to forget the volume and leave its \
                 data in the driver: wharf volume rm --force {name}",
                sanitize(&csi.message)
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}
