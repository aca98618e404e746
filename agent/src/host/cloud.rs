//! Recognises the cloud of a virtual machine by the texts of its firmware (DMI). It contacts no server.

use std::fs;
use std::path::Path;

/// Directory in which the kernel shows these texts.
pub(crate) const DMI_DIRECTORY: &str = "/sys/class/dmi/id";

/// Clouds whose networks ignore ARP, each with a file and a part of its content.
const ROUTED_CLOUDS: [(&str, &str, &str); 8] = [
    ("AWS", "sys_vendor", "Amazon EC2"),
    // Instances on Xen.
    ("AWS", "bios_version", "amazon"),
    ("Alibaba Cloud", "product_name", "Alibaba Cloud ECS"),
    ("Azure", "chassis_asset_tag", "7783-7084-3265-9085-8269-3286-77"),
    ("DigitalOcean", "sys_vendor", "DigitalOcean"),
    ("Google Cloud", "product_name", "Google Compute Engine"),
    ("Hetzner Cloud", "sys_vendor", "Hetzner"),
    ("Oracle Cloud", "chassis_asset_tag", "OracleCloud.com"),
];

/// Returns the name of the machine's cloud, if it delivers packets only to the addresses that it has assigned
/// itself.
#[must_use]
pub fn find_routed_cloud(dmi_directory: &Path) -> Option<&'static str> {
    let has_text = |file: &str, part: &str| {
        fs::read_to_string(dmi_directory.join(file)).is_ok_and(|text| text.contains(part))
    };
    ROUTED_CLOUDS.into_iter().find(|(_, file, part)| has_text(file, part)).map(|(name, ..)| name)
}
