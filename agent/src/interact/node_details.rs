//! Describes this node for `docker info` and `docker system df`.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;

use nix::ifaddrs::getifaddrs;
use tonic::Code;
use wharf_build::exec::Builder;
use wharf_files::run_blocking;
use wharf_image::{Images, ImagesError, measure_files};
use wharf_model::{APPARMOR_DEFAULT, ids::TaskId};
use wharf_proto::v1::server_frame::Frame;
use wharf_proto::v1::{DescribeNode, Ended, NodeDetails, Refusal};
use wharf_runtime::apparmor;
use wharf_runtime::host::{CgroupMode, HostFacts, is_rootless};

use super::frames::FrameSender;
use super::{InteractionResult, refusal};
use crate::spec::volume_data_dir;
use crate::worker::{Worker, list_volumes};

/// Files that name the operating system.
const OS_RELEASE: [&str; 2] = ["/etc/os-release", "/usr/lib/os-release"];

/// Sends the details. With `request.sizes`, they include the disk space of tasks, volumes and the build
/// cache.
pub(super) async fn describe(
    worker: &Arc<Worker>,
    builder: Option<&Builder>,
    request: DescribeNode,
    sender: &FrameSender,
) -> InteractionResult {
    let volumes_dir = worker.volumes_dir().to_owned();
    let gateway = worker.gateway();
    let os_release = OS_RELEASE.iter().find_map(|path| fs::read_to_string(path).ok()).unwrap_or_default();
    let data_dir = volumes_dir.parent().unwrap_or(&volumes_dir).to_owned();
    let subnet = find_subnet(gateway);
    let host = HostFacts::detect().ok();
    let weights = host.as_ref().map(|host| host.io_weights).unwrap_or_default();
    let mut details = NodeDetails {
        os_name: read_os_field(&os_release, "PRETTY_NAME").unwrap_or_else(|| "Linux".to_owned()),
        os_version: read_os_field(&os_release, "VERSION_ID").unwrap_or_default(),
        data_dir: data_dir.display().to_string(),
        security: list_security_options(),
        gateway: if subnet.is_some() { gateway.to_string() } else { String::new() },
        subnet: subnet.unwrap_or_default(),
        addresses: worker
            .addresses()
            .map(|(task, address)| (task.to_string(), address.to_string()))
            .collect(),
        ignores_io_weight: !weights.total,
        ignores_io_device_weights: !weights.by_device,
        ignores_memory_tuning: host.is_some_and(|host| host.cgroup_mode == CgroupMode::V2),
        ..NodeDetails::default()
    };
    if request.known_volume_sizes {
        details.volumes = worker.read_volume_sizes().await;
        details.deleted_volumes = worker.list_deleted_volume_sizes();
        // A standby is a copy of a volume on a second node.
        details.standby_ages = worker.standbys().list_ages();
    }
    if request.sizes {
        let failed = |error: &dyn ToString| refusal(Code::Internal, error.to_string());
        if let Some(builder) = builder {
            details.tasks = measure_tasks(builder.images()).await.map_err(|error| failed(&error))?;
        }
        let measured = run_blocking(move || -> Result<_, Refusal> {
            let volumes = measure_volumes(&volumes_dir).map_err(|error| failed(&error))?;
            Ok((volumes, measure_files(&data_dir.join("build")).map_err(|error| failed(&error))?))
        });
        (details.volumes, details.build_cache) = measured.await?;
    }
    // If the client has disconnected, the caller notices it when it sends the last frame.
    let _ = sender.send(Frame::NodeDetails(details)).await;
    Ok(Ended::default())
}

/// Returns a value of `os-release`, or `None` if it is missing.
fn read_os_field(text: &str, name: &str) -> Option<String> {
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='))?;
    Some(value.trim_matches(['"', '\'']).to_owned())
}

fn list_security_options() -> Vec<String> {
    let mut options = vec!["seccomp".to_owned()];
    if apparmor::is_loaded(APPARMOR_DEFAULT) {
        options.push("apparmor".to_owned());
    }
    if Path::new("/sys/fs/cgroup/cgroup.controllers").exists() {
        options.push("cgroupns".to_owned());
    }
    if is_rootless() {
        options.push("rootless".to_owned());
    }
    options
}

/// Returns the subnet of the interface with this address, or `None` if no interface has it.
fn find_subnet(address: Ipv4Addr) -> Option<String> {
    let interface = getifaddrs().ok()?.find(|interface| {
        let own = interface.address.as_ref().and_then(|own| own.as_sockaddr_in());
        own.is_some_and(|own| own.ip() == address)
    })?;
    let mask = interface.netmask?.as_sockaddr_in()?.ip().to_bits();
    Some(format!("{}/{}", Ipv4Addr::from_bits(address.to_bits() & mask), mask.count_ones()))
}

/// Returns the size of the files that each task has written to its root file system.
async fn measure_tasks(images: &Images) -> Result<BTreeMap<String, u64>, ImagesError> {
    let snapshots = images.snapshots().await?;
    let sizes = tokio::task::spawn_blocking(move || {
        let tasks = snapshots.iter().filter_map(|snapshot| {
            // Root file systems of builds have names that are not ids of tasks.
            let task: TaskId = snapshot.key.to_string().parse().ok()?;
            // A root file system that is being removed has no size.
            Some((task.to_string(), measure_files(&snapshot.upper).unwrap_or_default()))
        });
        tasks.collect()
    });
    sizes.await.map_err(|_| ImagesError::Stopped)
}

fn measure_volumes(directory: &Path) -> io::Result<BTreeMap<String, u64>> {
    let measure = |name: String| -> io::Result<(String, u64)> {
        let size = measure_files(&volume_data_dir(directory, &name))?;
        Ok((name, size))
    };
    list_volumes(directory)?.into_iter().map(measure).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operating_system_is_read() {
        let text = "NAME=\"Debian GNU/Linux\"\nPRETTY_NAME=\"Debian GNU/Linux 13 (trixie)\"\nVERSION_ID=13\n";
        assert_eq!(read_os_field(text, "PRETTY_NAME").unwrap(), "Debian GNU/Linux 13 (trixie)");
        assert_eq!(read_os_field(text, "VERSION_ID").unwrap(), "13");
        assert_eq!(read_os_field(text, "VERSION"), None);
    }

    #[test]
    fn the_subnet_of_an_interface_is_found() {
        assert_eq!(find_subnet(Ipv4Addr::LOCALHOST).unwrap(), "127.0.0.0/8");
        assert_eq!(find_subnet(Ipv4Addr::new(192, 0, 2, 1)), None);
    }

    #[test]
    fn volumes_are_measured() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(directory.path().join("data/_data")).unwrap();
        std::fs::write(directory.path().join("data/_data/file"), [0; 42]).unwrap();
        std::fs::create_dir(directory.path().join("other")).unwrap();
        assert_eq!(measure_volumes(directory.path()).unwrap(), [("data".to_owned(), 42)].into());
        assert!(measure_volumes(&directory.path().join("missing")).unwrap().is_empty());
    }
}
