//! Converts the request of `docker network create` to the cluster's `NetworkSpec`.
//!
//! Clients expect to get the driver, address settings and options back as they sent them, but the spec has no
//! place for all of that. So these settings are also kept as JSON in a label (`StoredSettings`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharf_model::{MTU_OPTION, Subnet, parse_mtu};
use wharf_proto::v1;

use crate::{engine::Scope, error::ApiError};

/// Label with the settings as JSON. Clients do not see it.
pub(super) const LABEL: &str = "wharf.docker.network";
/// Options whose values would weaken the isolation of containers if they were ignored, with the only value
/// that is supported.
const REQUIRED_VALUES: [(&str, &str); 2] = [
    ("com.docker.network.bridge.enable_icc", "true"),
    ("com.docker.network.bridge.enable_ip_masquerade", "true"),
];

/// Body of `POST /networks/create`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct CreateRequest {
    pub(super) name: String,
    driver: String,
    scope: String,
    #[serde(rename = "EnableIPv4")]
    enable_ipv4: Option<bool>,
    #[serde(rename = "EnableIPv6")]
    enable_ipv6: bool,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
    internal: bool,
    attachable: bool,
    ingress: bool,
    config_only: bool,
    config_from: ConfigFrom,
    options: BTreeMap<String, String>,
    labels: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ConfigFrom {
    network: String,
}

/// Address settings of a network.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Ipam {
    pub(super) driver: String,
    pub(super) options: Option<BTreeMap<String, String>>,
    pub(super) config: Vec<Pool>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Pool {
    #[serde(skip_serializing_if = "String::is_empty")]
    subnet: String,
    #[serde(rename = "IPRange", skip_serializing_if = "String::is_empty")]
    ip_range: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    gateway: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    auxiliary_addresses: Option<BTreeMap<String, String>>,
}

/// IPv4 subnet and IP versions that a request asks for.
struct Addressing {
    /// Empty if the cluster is to choose the subnet.
    ipv4_subnet: String,
    has_ipv6_subnet: bool,
}

/// Settings of the request that are stored in the label `LABEL`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct StoredSettings {
    pub(super) driver: String,
    pub(super) ipam: Ipam,
    pub(super) options: BTreeMap<String, String>,
}

impl StoredSettings {
    /// Returns the settings of a network, or the default ones if no client of Docker has created it.
    pub(super) fn of(spec: &v1::NetworkSpec) -> Self {
        let stored = spec.labels.get(LABEL).and_then(|text| serde_json::from_str(text).ok());
        stored.unwrap_or_else(|| StoredSettings {
            driver: driver_name(&spec.driver).to_owned(),
            ..StoredSettings::default()
        })
    }
}

/// Returns the driver that a spec names. An empty name means `overlay`.
fn driver_name(driver: &str) -> &str {
    if driver.is_empty() { "overlay" } else { driver }
}

impl CreateRequest {
    /// Returns the network's spec, and warnings about settings without effect.
    pub(super) fn into_spec(self, scope: &Scope) -> Result<(v1::NetworkSpec, Vec<String>), ApiError> {
        self.check()?;
        let driver = self.choose_driver(scope)?;
        let mut warnings = Vec::new();
        let addressing = self.read_addressing(&mut warnings)?;
        let mut encrypted = false;
        let mut mtu = None;
        for (name, value) in &self.options {
            match name.as_str() {
                "encrypted" if driver == "overlay" => encrypted = !matches!(value.as_str(), "false" | "0"),
                MTU_OPTION => {
                    mtu = parse_mtu(value)
                        .map_err(|cause| ApiError::invalid(format!("option {name} {cause}")))?;
                }
                name => warnings.push(format!("option {name} has no effect")),
            }
        }
        let requested_driver = if self.driver.is_empty() { "bridge".to_owned() } else { self.driver };
        let stored = StoredSettings { driver: requested_driver, ipam: self.ipam, options: self.options };
        let mut labels = self.labels;
        // The label is only needed if `StoredSettings::of` would return something else without it.
        let without_label = StoredSettings { driver: driver.to_owned(), ..StoredSettings::default() };
        if stored != without_label {
            let text =
                serde_json::to_string(&stored).map_err(|error| ApiError::invalid(error.to_string()))?;
            labels.insert(LABEL.to_owned(), text);
        }
        let spec = v1::NetworkSpec {
            driver: driver.to_owned(),
            internal: self.internal,
            // Containers must be able to join the network.
            attachable: true,
            ipv6: self.enable_ipv6 || addressing.has_ipv6_subnet,
            encrypted,
            mtu: mtu.map_or(0, u32::from),
            subnet: addressing.ipv4_subnet,
            labels,
            ..v1::NetworkSpec::default()
        };
        Ok((spec, warnings))
    }

    /// Returns the driver that the network really gets. A node's socket creates bridges for the node's own
    /// containers. The cluster's endpoint may place the containers of a network on several nodes, so it
    /// creates an overlay network even if the request says `bridge`.
    fn choose_driver(&self, scope: &Scope) -> Result<&'static str, ApiError> {
        match (self.driver.as_str(), scope) {
            ("" | "bridge", Scope::Node(_)) => Ok("bridge"),
            ("" | "bridge" | "overlay", Scope::Cluster) => Ok("overlay"),
            ("overlay", Scope::Node(_)) => Err(ApiError::new(
                http::StatusCode::FORBIDDEN,
                "a node cannot create networks with driver overlay: use the endpoint of the cluster",
            )),
            (other @ ("host" | "null"), _) => Err(ApiError::new(
                http::StatusCode::FORBIDDEN,
                format!("only one instance of \"{other}\" network is allowed"),
            )),
            (other, _) => Err(ApiError::not_found(format!("plugin \"{other}\" not found"))),
        }
    }

    /// Rejects settings that are not supported.
    fn check(&self) -> Result<(), ApiError> {
        let is_ipam_supported = matches!(self.ipam.driver.as_str(), "" | "default");
        let unsupported = [
            ("EnableIPv4=false", self.enable_ipv4 == Some(false)),
            ("Ingress", self.ingress),
            ("ConfigOnly", self.config_only),
            ("ConfigFrom", !self.config_from.network.is_empty()),
            ("IPAM.Driver", !is_ipam_supported),
            ("IPAM.Options", self.ipam.options.as_ref().is_some_and(|options| !options.is_empty())),
        ];
        if let Some((name, _)) = unsupported.iter().find(|(_, is_set)| *is_set) {
            return Err(ApiError::invalid(format!("{name} is not supported by Wharf")));
        }
        if self.scope == "swarm" && self.driver == "bridge" {
            return Err(ApiError::invalid("a network with driver bridge cannot have the scope swarm"));
        }
        for (name, required) in REQUIRED_VALUES {
            if self.options.get(name).is_some_and(|value| value != required) {
                return Err(ApiError::invalid(format!(
                    "option {name} is not supported by Wharf, except with the value {required}"
                )));
            }
        }
        Ok(())
    }

    /// Reads the address pools of the request. Adds a warning for each setting in them that has no effect.
    fn read_addressing(&self, warnings: &mut Vec<String>) -> Result<Addressing, ApiError> {
        let mut subnet = String::new();
        let mut has_ipv6 = false;
        for pool in &self.ipam.config {
            if pool.subnet.contains(':') {
                has_ipv6 = true;
                warnings.push(format!(
                    "subnet {} has no effect: IPv6 addresses are derived from IPv4 addresses",
                    pool.subnet
                ));
                continue;
            }
            if !subnet.is_empty() {
                return Err(ApiError::invalid(
                    "a network with several IPv4 subnets is not supported by Wharf",
                ));
            }
            subnet.clone_from(&pool.subnet);
            let actual_gateway = pool.subnet.parse().map(|subnet: Subnet| subnet.gateway().to_string()).ok();
            if !pool.gateway.is_empty() && actual_gateway.as_ref() != Some(&pool.gateway) {
                // Without a subnet in the request, the cluster chooses one.
                let used = actual_gateway.unwrap_or_else(|| "the first address of the subnet".to_owned());
                warnings.push(format!("gateway {} has no effect: Wharf uses {used}", pool.gateway));
            }
            if !pool.ip_range.is_empty() {
                warnings.push(format!("IP range {} has no effect", pool.ip_range));
            }
            for (name, address) in pool.auxiliary_addresses.iter().flatten() {
                warnings.push(format!("auxiliary address {name}={address} has no effect"));
            }
        }
        Ok(Addressing { ipv4_subnet: subnet, has_ipv6_subnet: has_ipv6 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json;

    fn convert(text: &str, scope: &Scope) -> Result<(v1::NetworkSpec, Vec<String>), ApiError> {
        json::parse::<CreateRequest>(text.as_bytes())?.into_spec(scope)
    }

    fn node() -> Scope {
        Scope::Node("a1".to_owned())
    }

    #[test]
    fn a_node_and_the_cluster_create_networks_with_different_drivers() {
        let request = r#"{"Name":"back","Driver":"bridge","Labels":{"a":"b"},"IPAM":null,"Options":null}"#;
        let (spec, warnings) = convert(request, &node()).unwrap();
        assert_eq!((spec.driver.as_str(), spec.labels.len(), warnings.len()), ("bridge", 1, 0));
        let (spec, _) = convert(request, &Scope::Cluster).unwrap();
        assert_eq!((spec.driver.as_str(), StoredSettings::of(&spec).driver.as_str()), ("overlay", "bridge"));
        let (spec, _) =
            convert(r#"{"Name":"x","Driver":"overlay","Options":{"encrypted":""}}"#, &Scope::Cluster)
                .unwrap();
        assert!(spec.encrypted && spec.attachable);
        assert!(convert(r#"{"Name":"x","Driver":"overlay"}"#, &node()).is_err());
        assert_eq!(convert(r#"{"Name":"x","Driver":"weave"}"#, &node()).unwrap_err().status, 404);
    }

    #[test]
    fn address_settings_are_returned_unchanged() {
        let request = r#"{"Name":"x","IPAM":{"Driver":"default","Config":[{"Subnet":"172.28.0.0/16","IPRange":"172.28.5.0/24",
            "Gateway":"172.28.5.254","AuxiliaryAddresses":{"router":"172.28.1.5"}},{"Subnet":"fd00::/64"}]}}"#;
        let (spec, warnings) = convert(request, &node()).unwrap();
        assert_eq!((spec.subnet.as_str(), spec.ipv6, warnings.len()), ("172.28.0.0/16", true, 4));
        assert!(warnings.iter().any(|warning| warning.contains("router=172.28.1.5")), "{warnings:?}");
        let config = serde_json::to_value(StoredSettings::of(&spec).ipam.config).unwrap();
        assert_eq!(config[0]["Gateway"], "172.28.5.254");
        assert_eq!(config[0]["AuxiliaryAddresses"]["router"], "172.28.1.5");
        assert_eq!(config[1], serde_json::json!({ "Subnet": "fd00::/64" }));
        let request = r#"{"Name":"x","IPAM":{"Config":[{"Gateway":"172.28.5.254"}]}}"#;
        let (_, warnings) = convert(request, &node()).unwrap();
        assert!(warnings[0].ends_with("Wharf uses the first address of the subnet"), "{warnings:?}");
    }

    #[test]
    fn unsupported_settings_are_rejected_by_name() {
        for (setting, name) in [
            (r#""EnableIPv4":false"#, "EnableIPv4"),
            (r#""Ingress":true"#, "Ingress"),
            (r#""ConfigFrom":{"Network":"y"}"#, "ConfigFrom"),
            (r#""IPAM":{"Driver":"dhcp"}"#, "IPAM.Driver"),
            (r#""Options":{"com.docker.network.driver.mtu":"9"}"#, "from 576"),
            (r#""Options":{"com.docker.network.bridge.enable_icc":"false"}"#, "enable_icc"),
            (
                r#""IPAM":{"Config":[{"Subnet":"10.1.0.0/16"},{"Subnet":"10.2.0.0/16"}]}"#,
                "several IPv4 subnets",
            ),
        ] {
            let error = convert(&format!(r#"{{"Name":"x",{setting}}}"#), &node()).unwrap_err();
            assert!(error.status == 400 && error.message.contains(name), "{error}");
        }
    }
}
