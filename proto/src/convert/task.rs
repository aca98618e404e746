//! Conversion of task reports, which agents send.

use super::Invalid;
use crate::{limits, v1};
use std::{collections::BTreeMap, sync::Arc};
use wharf_model::{
    ContainerState, DataFinding, Exit, Hindrances, MAX_IMAGE_VOLUMES, PublishedPort, TaskState,
    ids::{NodeId, TaskId, Timestamp},
};
use wharf_replicated::command::{ImageVolumeReport, TaskReport};

/// Longest message of a report in bytes. Longer messages are truncated.
const MAX_MESSAGE_LENGTH: usize = 2048;
/// Longest path of an image volume in bytes. A longer one would not fit into the name of a volume.
const MAX_PATH_LENGTH: usize = 256;
/// Longest target of a mount in bytes, as the kernel allows it.
const MAX_TARGET_LENGTH: usize = 4096;

impl v1::TaskReport {
    /// Converts and checks the report of the agent on `node`.
    ///
    /// # Errors
    /// When a field is invalid.
    pub fn into_report(self, node: NodeId) -> Result<TaskReport, Invalid> {
        let task: TaskId = self.task.parse().map_err(|error| Invalid::new("task", format!("{error}")))?;
        let state: TaskState = self.state.parse().map_err(|error| Invalid::new("state", error))?;
        let message = limits::truncate(self.message, MAX_MESSAGE_LENGTH);
        let ports = self.ports.iter().map(PublishedPort::try_from).collect::<Result<_, Invalid>>()?;
        limits::check_count("addresses", self.addresses.len())?;
        // The task has one address in each network, and a network is identified by its VXLAN id (VNI).
        let address = |(vni, text): (&u32, &String)| Ok((*vni, super::parse_address("addresses", text)?));
        let addresses = self.addresses.iter().map(address).collect::<Result<_, Invalid>>()?;
        Ok(TaskReport {
            task,
            node,
            state,
            at: Timestamp(self.at),
            message: message.into(),
            exit: self.exit_code.map(|code| Exit {
                code,
                oom_killed: self.oom_killed,
                signal: self.signal.and_then(|signal| u8::try_from(signal).ok()),
            }),
            pid: self.pid,
            ports,
            addresses,
            paused: self.paused,
            container: self.container.map(ContainerState::try_from).transpose()?.map(Arc::new),
            node_trouble: self.node_trouble,
            unhealthy: self.unhealthy,
            hindrances: Hindrances {
                failed_first_check: self.failed_first_check,
                lacks_networks: self.lacks_networks,
                failed_pull: self.failed_pull,
                is_not_listening: self.is_not_listening,
                ended_with_machine: self.ended_with_machine,
                oom_kills: self.oom_kills,
                lacks_memory: self.lacks_memory,
            },
            data: parse_data_findings(self.data)?,
            never_started: self.never_started,
            // 0 means that the image exposes no TCP port.
            exposed_port: u16::try_from(self.exposed_port).ok().filter(|port| *port != 0),
            image_volumes: self.image_volumes.map(|report| Arc::new(report.into())),
        })
    }
}

impl From<&TaskReport> for v1::TaskReport {
    fn from(report: &TaskReport) -> Self {
        v1::TaskReport {
            task: report.task.to_string(),
            state: report.state.name().to_owned(),
            at: report.at.0,
            message: report.message.to_string(),
            exit_code: report.exit.map(|exit| exit.code),
            oom_killed: report.exit.is_some_and(|exit| exit.oom_killed),
            signal: report.exit.and_then(|exit| exit.signal).map(u32::from),
            paused: report.paused,
            addresses: report.addresses.iter().map(|(vni, address)| (*vni, address.to_string())).collect(),
            pid: report.pid,
            ports: report.ports.iter().map(v1::PublishedPort::from).collect(),
            never_started: report.never_started,
            exposed_port: report.exposed_port.unwrap_or(0).into(),
            container: report.container.as_deref().map(v1::ContainerState::from),
            node_trouble: report.node_trouble,
            unhealthy: report.unhealthy,
            failed_first_check: report.hindrances.failed_first_check,
            lacks_networks: report.hindrances.lacks_networks,
            failed_pull: report.hindrances.failed_pull,
            is_not_listening: report.hindrances.is_not_listening,
            ended_with_machine: report.hindrances.ended_with_machine,
            oom_kills: report.hindrances.oom_kills,
            lacks_memory: report.hindrances.lacks_memory,
            image_volumes: report.image_volumes.as_deref().map(v1::ImageVolumeReport::from),
            data: encode_data_findings(&report.data),
        }
    }
}

/// Converts the findings of a report for the wire.
#[must_use]
pub fn encode_data_findings(findings: &BTreeMap<String, DataFinding>) -> BTreeMap<String, i32> {
    let encode = |finding: &DataFinding| match finding {
        DataFinding::Unwritten => v1::DataFinding::Unwritten,
        DataFinding::Written => v1::DataFinding::Written,
        DataFinding::Missing => v1::DataFinding::Missing,
        DataFinding::StartedEmpty => v1::DataFinding::StartedEmpty,
    };
    findings.iter().map(|(target, finding)| (target.clone(), encode(finding).into())).collect()
}

/// Leaves out the findings that only a later version knows, and targets that no mount can have.
fn parse_data_findings(findings: BTreeMap<String, i32>) -> Result<BTreeMap<String, DataFinding>, Invalid> {
    limits::check_count("data", findings.len())?;
    let parse = |(target, number): (String, i32)| {
        let finding = match v1::DataFinding::try_from(number).ok()? {
            v1::DataFinding::Unspecified => return None,
            v1::DataFinding::Unwritten => DataFinding::Unwritten,
            v1::DataFinding::Written => DataFinding::Written,
            v1::DataFinding::Missing => DataFinding::Missing,
            v1::DataFinding::StartedEmpty => DataFinding::StartedEmpty,
        };
        (target.len() <= MAX_TARGET_LENGTH).then_some((target, finding))
    };
    Ok(findings.into_iter().filter_map(parse).collect())
}

impl From<v1::ImageVolumeReport> for ImageVolumeReport {
    /// Leaves out the paths beyond the limits.
    fn from(message: v1::ImageVolumeReport) -> Self {
        let limit = |paths: Vec<String>| {
            paths.into_iter().filter(|path| path.len() <= MAX_PATH_LENGTH).take(MAX_IMAGE_VOLUMES).collect()
        };
        ImageVolumeReport {
            written: limit(message.written),
            undeclared: limit(message.undeclared),
            has_unkept_writes: message.has_unkept_writes,
        }
    }
}

impl From<&ImageVolumeReport> for v1::ImageVolumeReport {
    fn from(report: &ImageVolumeReport) -> Self {
        v1::ImageVolumeReport {
            written: report.written.iter().cloned().collect(),
            undeclared: report.undeclared.iter().cloned().collect(),
            has_unkept_writes: report.has_unkept_writes,
        }
    }
}
