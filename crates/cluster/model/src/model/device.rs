//! Devices that tasks reserve, such as GPUs, and the choice of devices for a task.
//!
//! Names follow the Container Device Interface (CDI): `nvidia.com/gpu=0` is device `0` of the *kind*
//! `nvidia.com/gpu`. A task gets a whole device or a *share* of it, which is counted in thousandths.

use super::is_default;
use crate::error::Obstacle;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A whole device, in the unit of shares: thousandths.
pub const WHOLE_DEVICE: u16 = 1000;

/// Device that a node offers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDevice {
    /// Full name: `nvidia.com/gpu=0`.
    pub name: String,
    /// Other full names of the same device.
    #[serde(default, skip_serializing_if = "is_default")]
    pub aliases: Vec<String>,
    /// Number of tasks that may use the whole device at the same time.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub tasks: u32,
}

fn one() -> u32 {
    1
}

#[allow(clippy::trivially_copy_pass_by_ref, reason = "the signature serde's skip_serializing_if calls")]
fn is_one(tasks: &u32) -> bool {
    *tasks == 1
}

impl NodeDevice {
    /// Returns whether the device is of a kind: `nvidia.com/gpu`, or `gpu` for all vendors.
    #[must_use]
    pub fn is_a(&self, kind: &str) -> bool {
        let full_kind = self.name.split('=').next().unwrap_or_default();
        full_kind == kind || full_kind.rsplit('/').next() == Some(kind)
    }

    /// Returns the thousandths that are left if tasks have reserved `used` of them. A device for several
    /// tasks has 1000 for each of them.
    #[must_use]
    pub fn find_free_part(&self, used: u64) -> u64 {
        (u64::from(self.tasks) * u64::from(WHOLE_DEVICE)).saturating_sub(used)
    }

    /// Returns whether `name` is one of the full names of the device.
    #[must_use]
    pub fn is_called(&self, name: &str) -> bool {
        self.name == name || self.aliases.iter().any(|alias| alias == name)
    }
}

/// Request of a task for devices of its node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeviceRequest {
    /// Any free devices of a kind.
    Any {
        /// Kind: `nvidia.com/gpu`, or `gpu` for all vendors.
        kind: String,
        /// Number of devices; `None` requests all devices of the node, and at least one.
        count: Option<u32>,
    },
    /// Device with this full name.
    Named(String),
    /// Shares of devices. Other tasks may use the remainder.
    Shared {
        /// Kind, or the full name of one device.
        devices: String,
        /// Number of devices; `None` requests a part of each one on the node.
        count: Option<u32>,
        /// Thousandths of each device, from 1 to 999.
        share: u16,
    },
}

impl DeviceRequest {
    /// Returns the request for `share` thousandths of the same devices.
    #[must_use]
    pub fn with_share(self, share: u16) -> Self {
        if share >= WHOLE_DEVICE {
            return self;
        }
        DeviceRequest::Shared { devices: self.devices().to_owned(), count: self.count(), share }
    }

    /// Returns the kind or the full name.
    #[must_use]
    pub fn devices(&self) -> &str {
        let (DeviceRequest::Any { kind: devices, .. }
        | DeviceRequest::Named(devices)
        | DeviceRequest::Shared { devices, .. }) = self;
        devices
    }

    /// Returns the number of devices; `None` means all.
    #[must_use]
    pub fn count(&self) -> Option<u32> {
        match self {
            DeviceRequest::Any { count, .. } | DeviceRequest::Shared { count, .. } => *count,
            DeviceRequest::Named(_) => Some(1),
        }
    }

    /// Returns the thousandths of each device.
    #[must_use]
    pub fn share(&self) -> u16 {
        if let DeviceRequest::Shared { share, .. } = self { *share } else { WHOLE_DEVICE }
    }

    /// Returns whether the request names one device instead of a kind.
    #[must_use]
    pub fn is_named(&self) -> bool {
        match self {
            DeviceRequest::Any { .. } => false,
            DeviceRequest::Named(_) => true,
            DeviceRequest::Shared { devices, .. } => devices.contains('='),
        }
    }

    /// Returns whether a device has the requested kind or name.
    #[must_use]
    pub fn accepts(&self, device: &NodeDevice) -> bool {
        if self.is_named() { device.is_called(self.devices()) } else { device.is_a(self.devices()) }
    }
}

impl fmt::Display for DeviceRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.devices())?;
        match self.count() {
            _ if self.is_named() => {}
            Some(count) => write!(f, " count={count}")?,
            None => f.write_str(" count=all")?,
        }
        if self.share() < WHOLE_DEVICE {
            write!(f, " share={}", f64::from(self.share()) / f64::from(WHOLE_DEVICE))?;
        }
        Ok(())
    }
}

/// How narrowly a request selects devices, the narrowest first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Specificity {
    OneDevice,
    OneVendor,
    AnyVendor,
}

/// Chooses devices for a task. Returns their positions in `devices`, each with the thousandths that the task
/// gets. `find_free_part` returns the thousandths that are left of the device at a position.
///
/// # Errors
/// Returns what is missing on the node.
pub fn choose_devices(
    requests: &[&DeviceRequest],
    devices: &[NodeDevice],
    find_free_part: impl Fn(usize) -> u64,
) -> Result<Vec<(usize, u16)>, Obstacle> {
    let mut chosen: Vec<(usize, u16)> = Vec::new();
    // The narrowest requests come first, so that a broad request does not take the only device that satisfies
    // a narrow one. A kind with a vendor contains a slash.
    let mut requests = requests.to_vec();
    requests.sort_by_key(|request| match (request.is_named(), request.devices().contains('/')) {
        (true, _) => Specificity::OneDevice,
        (false, true) => Specificity::OneVendor,
        (false, false) => Specificity::AnyVendor,
    });
    for request in requests {
        let name = request.devices();
        let share = request.share();
        let mut matching: Vec<usize> =
            (0..devices.len()).filter(|position| request.accepts(&devices[*position])).collect();
        let Some(&first) = matching.first() else { return Err(Obstacle(format!("no device {name}"))) };
        let has_capacity = |position: usize| find_free_part(position) >= u64::from(share);
        if request.is_named() {
            if !has_capacity(first) {
                return Err(Obstacle(format!("device {name} is taken")));
            }
            // If several requests name the same device, the task gets the largest of their shares.
            match chosen.iter_mut().find(|(position, _)| *position == first) {
                Some((_, chosen_share)) => *chosen_share = share.max(*chosen_share),
                None => chosen.push((first, share)),
            }
            continue;
        }
        // A request for a kind takes devices that have enough capacity, and that no other request has chosen.
        let wanted = request.count().map_or(matching.len(), |count| count as usize);
        matching
            .retain(|position| has_capacity(*position) && chosen.iter().all(|(other, _)| other != position));
        if matching.len() < wanted {
            return Err(Obstacle(format!("not enough free devices {name}")));
        }
        if share < WHOLE_DEVICE {
            // The fullest devices come first, so that whole ones stay free.
            matching.sort_by_cached_key(|position| find_free_part(*position));
        }
        chosen.extend(matching.into_iter().take(wanted).map(|position| (position, share)));
    }
    Ok(chosen)
}
