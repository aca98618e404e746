//! Addresses at which clouds serve the credentials and the user data of a machine. The rules for containers
//! and builds, and the check of a controller's connections, all use this list.

use wharf_model::AddressRange;

/// Addresses of a metadata service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataService {
    /// Address or range.
    pub addresses: AddressRange,
    /// Set if the cloud's name server has the same address, so that containers need its port 53.
    pub serves_dns: bool,
}

/// Azure's service for its machines.
const AZURE: &str = "168.63.129.16";

const ADDRESSES: [&str; 9] = [
    // Most clouds.
    "169.254.0.0/16",
    AZURE,
    // Alibaba Cloud.
    "100.100.100.200",
    // Oracle Cloud.
    "192.0.0.192",
    "fd00:c1::a9fe:a9fe",
    // AWS.
    "fd00:ec2::254",
    // Google Cloud.
    "fd20:ce::254",
    // Scaleway.
    "fd00:42::42",
    // Akamai.
    "fd00:a9fe:a9fe::1",
];

/// Returns the metadata services of all known clouds.
pub fn list_metadata_services() -> impl Iterator<Item = MetadataService> {
    ADDRESSES
        .into_iter()
        .filter_map(|text| Some(MetadataService { addresses: text.parse().ok()?, serves_dns: text == AZURE }))
}
