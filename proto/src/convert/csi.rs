//! Conversion of the settings of CSI drivers and their volumes, and of what drivers answer.

use super::{Invalid, check_file_name, keywords::parse_keyword};
use crate::{
    limits::{self, reject_if},
    v1,
};
use std::collections::BTreeMap;
use tonic::Code;
use wharf_model::{CsiDriver, CsiHandle, CsiPlugin, CsiSpec, FileKind, Topology};
use wharf_replicated::csi::{CallError, ErrorKind};

/// Longest message of a driver that the cluster stores, in bytes.
const MAX_MESSAGE_LENGTH: usize = 1000;
/// Largest size of all texts in an answer or a description. The specification allows 4 KiB for each map.
const MAX_ANSWER_SIZE: usize = 64 << 10;

impl TryFrom<v1::CsiDriver> for CsiDriver {
    type Error = Invalid;

    fn try_from(message: v1::CsiDriver) -> Result<Self, Invalid> {
        limits::check_name("csi_driver.name", &message.name)?;
        Ok(CsiDriver { name: message.name, role: parse_keyword("csi_driver.role", &message.role)? })
    }
}

impl From<&CsiDriver> for v1::CsiDriver {
    fn from(driver: &CsiDriver) -> Self {
        v1::CsiDriver { name: driver.name.clone(), role: driver.role.to_string() }
    }
}

impl TryFrom<v1::CsiPlugin> for CsiPlugin {
    type Error = Invalid;

    fn try_from(message: v1::CsiPlugin) -> Result<Self, Invalid> {
        let task = message.task.parse().map_err(|_| Invalid::new("csi_plugins.task", "is not an id"))?;
        let mut plugin = CsiPlugin {
            task,
            pid: message.pid,
            problem: limits::truncate(message.problem, MAX_MESSAGE_LENGTH),
            can_create: message.can_create,
            can_attach: message.can_attach,
            can_snapshot: message.can_snapshot,
            node_id: message.node_id,
            topology: message.topology,
            max_volumes: message.max_volumes,
        };
        // An error here would reject the description of the whole node. So an oversized answer of the driver
        // is dropped, and reported as the plugin's problem.
        if plugin.node_id.len() + count_bytes(&plugin.topology) > MAX_ANSWER_SIZE {
            plugin.node_id = String::new();
            plugin.topology = BTreeMap::new();
            "its description of the node is too large".clone_into(&mut plugin.problem);
        }
        Ok(plugin)
    }
}

impl From<&CsiPlugin> for v1::CsiPlugin {
    fn from(plugin: &CsiPlugin) -> Self {
        let CsiPlugin {
            task,
            pid,
            problem,
            can_create,
            can_attach,
            can_snapshot,
            node_id,
            topology,
            max_volumes,
        } = plugin.clone();
        let task = task.to_string();
        v1::CsiPlugin {
            task,
            pid,
            problem,
            can_create,
            can_attach,
            can_snapshot,
            node_id,
            topology,
            max_volumes,
        }
    }
}

impl TryFrom<v1::CsiSpec> for CsiSpec {
    type Error = Invalid;

    fn try_from(message: v1::CsiSpec) -> Result<Self, Invalid> {
        limits::check_text("fs_type", &message.fs_type)?;
        limits::check_text("existing_id", &message.existing_id)?;
        limits::check_texts("mount_flags", message.mount_flags.iter())?;
        limits::check_texts("snapshot_options", message.snapshot_options.keys())?;
        limits::check_texts("snapshot_options", message.snapshot_options.values())?;
        limits::check_texts("secrets", message.secrets.keys())?;
        message.secrets.values().try_for_each(|name| check_file_name(FileKind::Secret, name))?;
        let required_bytes = message.required_bytes;
        let limit_bytes = message.limit_bytes;
        // CSI sends sizes as signed numbers. A limit of 0 means no limit.
        reject_if(i64::try_from(required_bytes.max(limit_bytes)).is_err(), "capacity_range", "is too large")?;
        if limit_bytes > 0 && limit_bytes < required_bytes {
            return Err(Invalid::new("capacity_range", "limit_bytes is less than required_bytes"));
        }
        Ok(CsiSpec {
            scope: parse_keyword("scope", &message.scope)?,
            sharing: parse_keyword("sharing", &message.sharing)?,
            fs_type: message.fs_type,
            mount_flags: message.mount_flags,
            required_bytes,
            limit_bytes,
            requisite: convert_topologies("requisite", message.requisite)?,
            preferred: convert_topologies("preferred", message.preferred)?,
            secrets: message.secrets,
            existing_id: message.existing_id,
            snapshot_options: message.snapshot_options,
        })
    }
}

/// Converts and checks CSI topologies: places such as `zone=a`, whose entries CSI calls segments.
fn convert_topologies(field: &str, messages: Vec<v1::CsiTopology>) -> Result<Vec<Topology>, Invalid> {
    limits::check_count(field, messages.len())?;
    let checked = messages.into_iter().map(|message| {
        limits::check_texts(field, message.segments.keys())?;
        limits::check_texts(field, message.segments.values())?;
        Ok(message.segments)
    });
    checked.collect()
}

impl From<&CsiSpec> for v1::CsiSpec {
    fn from(spec: &CsiSpec) -> Self {
        v1::CsiSpec {
            scope: spec.scope.to_string(),
            sharing: spec.sharing.to_string(),
            fs_type: spec.fs_type.clone(),
            mount_flags: spec.mount_flags.clone(),
            required_bytes: spec.required_bytes,
            limit_bytes: spec.limit_bytes,
            requisite: spec.requisite.iter().map(Into::into).collect(),
            preferred: spec.preferred.iter().map(Into::into).collect(),
            secrets: spec.secrets.clone(),
            existing_id: spec.existing_id.clone(),
            snapshot_options: spec.snapshot_options.clone(),
        }
    }
}

impl From<&Topology> for v1::CsiTopology {
    fn from(place: &Topology) -> Self {
        v1::CsiTopology { segments: place.clone() }
    }
}

/// Converts the result of a call to a driver.
///
/// # Errors
/// When the call has failed, or the answer is too large to be stored.
pub fn convert_csi_reply(reply: v1::CsiReply) -> Result<CsiHandle, CallError> {
    let v1::CsiReply { code, error, id, context, topology, bytes, incomplete, fs_type } = reply;
    let topology: Vec<Topology> = topology.into_iter().map(|place| place.segments).collect();
    // Each topology counts one additional byte, so that the number of empty topologies is limited too.
    let size = id.len()
        + fs_type.len()
        + count_bytes(&context)
        + topology.iter().map(|place| 1 + count_bytes(place)).sum::<usize>();
    let kind = match Code::from_i32(code) {
        Code::Ok if size > MAX_ANSWER_SIZE => {
            let message = "the driver's answer is too large".to_owned();
            return Err(CallError { kind: ErrorKind::Temporary, message });
        }
        Code::Ok => {
            return Ok(CsiHandle { id, context, topology, bytes, is_incomplete: incomplete, fs_type });
        }
        Code::AlreadyExists => ErrorKind::Exists,
        Code::InvalidArgument | Code::OutOfRange | Code::Unimplemented => ErrorKind::Permanent,
        Code::NotFound => ErrorKind::NotFound,
        Code::ResourceExhausted => ErrorKind::NoRoom,
        // Missing permissions are temporary too: once a user grants them, the same request succeeds.
        _ => ErrorKind::Temporary,
    };
    Err(CallError { kind, message: limits::truncate(error, MAX_MESSAGE_LENGTH) })
}

fn count_bytes(map: &BTreeMap<String, String>) -> usize {
    map.iter().map(|(key, value)| key.len() + value.len()).sum()
}
