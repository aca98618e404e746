//! Tells users what the volumes of CSI drivers wait for.

use crate::{
    client::{Client, into_volumes, list_request},
    failure::{Failure, Result},
    output::{advise_wharf, print_line},
};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use wharf_proto::v1::{Kind, Object};
use wharf_units::text::clean_message_line;

/// Longest wait for a driver to delete a volume. The cluster keeps trying after the command has given up.
const DELETE_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints a line to standard error for each volume that waits for something.
pub(super) fn print_messages(volumes: Vec<Object>) {
    for volume in into_volumes(volumes) {
        if let Some(csi) = volume.csi.filter(|csi| !csi.message.is_empty()) {
            eprintln!("{}: {}", volume.name, csi.message);
        }
    }
}

/// Waits until drivers have deleted removed volumes, so that their names can be used again. Reports each one
/// when it is gone.
pub(super) async fn wait_until_deleted(client: &Client, mut names: Vec<&str>) -> Result<()> {
    let deadline = Instant::now() + DELETE_TIMEOUT;
    let mut shown = String::new();
    while !names.is_empty() {
        let mut volumes = into_volumes(client.get(&list_request(Kind::Volume)).await?);
        // Keep the volumes that still wait for their deletion. The other names are done, and leave the list.
        volumes.retain(|volume| volume.removing && names.contains(&volume.name.as_str()));
        for name in names.extract_if(.., |name| volumes.iter().all(|volume| volume.name != *name)) {
            print_line(&format!("volume {name} removed"))?;
        }
        let Some((name, csi)) = volumes.into_iter().find_map(|volume| Some((volume.name, volume.csi?)))
        else {
            break;
        };
        let waiting = clean_message_line(&format!("volume {name} is still being removed: {}", csi.message));
        if Instant::now() > deadline {
            return Err(Failure::failed(format!(
                "{waiting}; the cluster keeps trying; to forget the volume and leave its data in the \
                 driver: {}",
                advise_wharf(["volume", "rm", "--force", &name])
            )));
        }
        // `stuck` means that a call of the driver has failed or cannot be made. Show each reason once.
        if csi.stuck && waiting != shown {
            eprintln!("{waiting}");
            shown = waiting;
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
