//! Conversion of devices that nodes offer and tasks reserve, such as GPUs.

use super::Invalid;
use crate::{limits, v1};
use wharf_model::{DeviceRequest, NodeDevice, WHOLE_DEVICE};

/// Longest full name of a device in bytes: vendor (253), class (63) and name (63) as in the CDI
/// specification, with two separators.
const MAX_NAME_LENGTH: usize = 253 + 63 + 63 + 2;

fn check_device_name(field: &str, name: &str) -> Result<(), Invalid> {
    if name.is_empty()
        || name.len() > MAX_NAME_LENGTH
        || name.contains(|c: char| c.is_whitespace() || c.is_control())
    {
        let name: String = name.chars().take(50).collect();
        return Err(Invalid::new(
            field,
            format!("{name:?} is not the name of a device: use vendor.com/class=name"),
        ));
    }
    Ok(())
}

/// Converts a request for one device by `name`, or for `count` devices of a `kind`. The `share` is the
/// requested part of each device, in thousandths (`WHOLE_DEVICE` is 1000).
pub(super) fn convert_device_request(message: v1::DeviceRequest) -> Result<DeviceRequest, Invalid> {
    const FIELD: &str = "devices";
    // In messages, a share of 0 means a whole device.
    let share = match u16::try_from(message.share) {
        Ok(0) => WHOLE_DEVICE,
        Ok(share @ 1..=WHOLE_DEVICE) => share,
        _ => return Err(Invalid::new(FIELD, "requests a share of more than a whole device")),
    };
    if !message.name.is_empty() {
        check_device_name(FIELD, &message.name)?;
        // The model stores a request for a share with one field for the name or the kind, and recognizes a
        // name by its `=`. A name without `=` would turn into a kind.
        limits::reject_if(
            share < WHOLE_DEVICE && !message.name.contains('='),
            FIELD,
            "needs a full name for a share: use vendor.com/class=name",
        )?;
        return Ok(DeviceRequest::Named(message.name).with_share(share));
    }
    check_device_name(FIELD, &message.kind)?;
    if message.count == Some(0) {
        return Err(Invalid::new(FIELD, format!("requests 0 devices {}", message.kind)));
    }
    Ok(DeviceRequest::Any { kind: message.kind, count: message.count }.with_share(share))
}

impl From<&DeviceRequest> for v1::DeviceRequest {
    fn from(request: &DeviceRequest) -> Self {
        let devices = request.devices().to_owned();
        // A whole device is sent as 0.
        let share = u32::from(request.share() % WHOLE_DEVICE);
        if request.is_named() {
            v1::DeviceRequest { name: devices, share, ..v1::DeviceRequest::default() }
        } else {
            v1::DeviceRequest { kind: devices, count: request.count(), name: String::new(), share }
        }
    }
}

pub(super) fn convert_node_devices(messages: Vec<v1::NodeDevice>) -> Result<Vec<NodeDevice>, Invalid> {
    limits::check_count("devices", messages.len())?;
    let checked = messages.into_iter().map(|message| {
        limits::check_count("devices.aliases", message.aliases.len())?;
        let mut names = std::iter::once(&message.name).chain(&message.aliases);
        names.try_for_each(|name| check_device_name("devices", name))?;
        // `tasks` is the number of tasks that may use the device at the same time. 0 in a message means 1.
        Ok(NodeDevice { name: message.name, aliases: message.aliases, tasks: message.tasks.max(1) })
    });
    checked.collect()
}

impl From<&NodeDevice> for v1::NodeDevice {
    fn from(device: &NodeDevice) -> Self {
        let NodeDevice { name, aliases, tasks } = device.clone();
        v1::NodeDevice { name, aliases, tasks }
    }
}
