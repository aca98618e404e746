//! Requests for devices such as GPUs, by their names in the Container Device Interface (CDI).

use anyhow::{Result, bail};

use super::{cluster, compose};

/// Kind of a GPU that is requested by its number, without a driver. This is Docker's default.
const DEFAULT_GPU_KIND: &str = "nvidia.com/gpu";
/// Capabilities that select parts of a GPU's driver. They are ignored, because CDI provides the whole driver.
const DRIVER_CAPABILITIES: [&str; 8] =
    ["compat32", "compute", "display", "graphics", "ngx", "nvidia", "utility", "video"];

/// Converts the device reservations of a service.
pub(super) fn convert_device_requests(
    reservations: &[compose::DeviceRequest],
) -> Result<Vec<cluster::DeviceRequest>> {
    let mut requests = Vec::new();
    for request in reservations {
        let kind = device_kind(request)?;
        // A full name is `vendor.com/class=ID`. An ID with `=` is already one. A kind without a vendor, such
        // as `gpu`, becomes Docker's default.
        let full_name = |id: &String| {
            if id.contains('=') {
                id.clone()
            } else if kind.contains('/') {
                format!("{kind}={id}")
            } else {
                format!("{DEFAULT_GPU_KIND}={id}")
            }
        };
        // `share` is the part of each device that the task reserves.
        let share = request.share.unwrap_or(cluster::WHOLE_DEVICE);
        if request.ids.is_empty() {
            requests.push(cluster::DeviceRequest::Any { kind, count: request.count }.with_share(share));
        } else {
            let named = request.ids.iter().map(full_name).map(cluster::DeviceRequest::Named);
            requests.extend(named.map(|request| request.with_share(share)));
        }
    }
    Ok(requests)
}

/// Returns the kind of the requested devices: `nvidia.com/gpu`, or `gpu` for devices of all vendors.
fn device_kind(request: &compose::DeviceRequest) -> Result<String> {
    let kind = match request.driver.as_deref().unwrap_or_default() {
        "nvidia" => DEFAULT_GPU_KIND,
        "amd" | "amdgpu" => "amd.com/gpu",
        "intel" => "intel.com/gpu",
        // The IDs are full names, which contain the kind.
        "cdi" if request.ids.iter().all(|id| id.contains('=')) && !request.ids.is_empty() => "",
        "cdi" => {
            bail!("devices: with the driver cdi, device_ids must contain full names: vendor.com/class=name");
        }
        "" => {
            // Without a driver, the first capability that is not part of a GPU's driver names the kind.
            let mut capabilities = request.capabilities.iter().map(String::as_str);
            capabilities.find(|name| !DRIVER_CAPABILITIES.contains(name)).unwrap_or("gpu")
        }
        named if named.contains('/') => named,
        // The name is not shown, because it may be the value of a variable.
        _ => {
            bail!(
                "devices: unknown driver; use nvidia, amd, intel, cdi, or a kind (vendor.com/class) from the CDI \
                 specifications of the nodes"
            );
        }
    };
    Ok(kind.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster::DeviceRequest;

    #[test]
    fn devices_are_requested_by_their_names_in_cdi() {
        let any = |kind: &str, count| DeviceRequest::Any { kind: kind.to_owned(), count };
        let named = |name: &str| DeviceRequest::Named(name.to_owned());
        // Driver, capabilities, count and IDs of each reservation, and the resulting requests.
        let cases = [
            (("", "gpu", None, ""), vec![any("gpu", None)]),
            (("nvidia", "gpu utility", Some(2), ""), vec![any("nvidia.com/gpu", Some(2))]),
            (("", "compute tpu", Some(1), ""), vec![any("tpu", Some(1))]),
            (("", "gpu", None, "0 3"), vec![named("nvidia.com/gpu=0"), named("nvidia.com/gpu=3")]),
            (("amd", "gpu", None, "1"), vec![named("amd.com/gpu=1")]),
            (("cdi", "x", None, "x.org/y=z"), vec![named("x.org/y=z")]),
            (("x.org/y", "x", Some(1), ""), vec![any("x.org/y", Some(1))]),
        ];
        let request = |driver: &str, capabilities: &str, count, ids: &str| {
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let driver = (!driver.is_empty()).then(|| driver.to_owned());
            compose::DeviceRequest {
                driver,
                count,
                ids: words(ids),
                capabilities: words(capabilities),
                share: None,
            }
        };
        for ((driver, capabilities, count, ids), expected) in cases {
            assert_eq!(
                convert_device_requests(&[request(driver, capabilities, count, ids)]).unwrap(),
                expected
            );
        }
        for (driver, reason) in [("fpga", "unknown driver; use"), ("cdi", "full names")] {
            assert!(
                convert_device_requests(&[request(driver, "gpu", Some(1), "")])
                    .unwrap_err()
                    .to_string()
                    .contains(reason)
            );
        }
    }
}
