//! Parses device requests: `gpus`, `deploy.resources.reservations.devices`, and the entries of `devices` that
//! are names of the Container Device Interface (CDI).

use super::field::{Field, Object};
use crate::model::DeviceRequest;
use crate::report::Report;
use wharf_model::WHOLE_DEVICE;

/// Capability of every device in `gpus`.
const GPU_CAPABILITY: &str = "gpu";
/// Driver of devices that are requested by their CDI name.
const CDI_DRIVER: &str = "cdi";

/// Parses the device requests of a service. `reservations` is the value of
/// `deploy.resources.reservations.devices`.
pub(super) fn parse_device_requests(
    service: &Object<'_>,
    reservations: Option<Field<'_>>,
    report: &mut Report,
) -> Vec<DeviceRequest> {
    let mut requests = Vec::new();
    for item in reservations.map(|field| field.parse_items(report)).unwrap_or_default() {
        requests.extend(parse_device_request(&item, report));
    }
    for item in service.field("gpus").map(|field| field.parse_items(report)).unwrap_or_default() {
        let Some(mut request) = parse_device_request(&item, report) else { continue };
        if !request.capabilities.iter().any(|capability| capability == GPU_CAPABILITY) {
            request.capabilities.push(GPU_CAPABILITY.to_owned());
        }
        requests.push(request);
    }
    for item in service.field("devices").map(|field| field.parse_items(report)).unwrap_or_default() {
        // Short forms were already expanded to mappings. Other sources are paths, which `isolation.rs`
        // parses.
        let source = item.as_object().and_then(|device| device.field("source"));
        if let Some(name) = source.and_then(|source| source.raw_text()).filter(|name| is_cdi_name(name)) {
            requests.push(DeviceRequest {
                driver: Some(CDI_DRIVER.to_owned()),
                count: None,
                ids: vec![name.to_owned()],
                capabilities: Vec::new(),
                share: None,
            });
        }
    }
    requests
}

/// Returns whether the name is a qualified name of the Container Device Interface, such as
/// `nvidia.com/gpu=0`.
pub(super) fn is_cdi_name(name: &str) -> bool {
    let Some((kind, device)) = name.split_once('=') else { return false };
    let Some((vendor, class)) = kind.split_once('/') else { return false };
    !vendor.is_empty() && !class.is_empty() && !class.contains('/') && !device.is_empty()
}

fn parse_device_request(field: &Field<'_>, report: &mut Report) -> Option<DeviceRequest> {
    let object = field.parse_object(report)?;
    let texts = |key: &str, report: &mut Report| {
        object.field(key).map(|field| field.parse_texts(report)).unwrap_or_default()
    };
    // `all` and -1 request all devices, which is also what an absent `count` means.
    let count = object.field("count").filter(|count| !matches!(count.raw_text(), Some("all" | "-1")));
    let request = DeviceRequest {
        driver: object.field("driver").and_then(|field| field.parse_text(report)),
        count: count.and_then(|field| field.parse_count(report)),
        ids: texts("device_ids", report),
        capabilities: texts("capabilities", report),
        share: object.field("x-wharf-share").and_then(|field| parse_share(&field, report)),
    };
    if let Some(count) = object.field("count")
        && !request.ids.is_empty()
    {
        return count.reject_with_hint(report, "cannot be combined with device_ids", "remove one of them");
    }
    Some(request)
}

/// Parses the fraction of a device that a task requests, and returns it in thousandths. It is rounded to the
/// nearest thousandth, so that three tasks with 0.3333 fit on one device.
fn parse_share(field: &Field<'_>, report: &mut Report) -> Option<u16> {
    let thousandths = (field.parse_ratio(report)? * f64::from(WHOLE_DEVICE)).round() as u16;
    if thousandths == 0 {
        return field.reject_with_hint(report, "is less than 0.001", "for a quarter of a device, write 0.25");
    }
    Some(thousandths)
}
