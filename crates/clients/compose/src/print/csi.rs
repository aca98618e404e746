//! Printed form of the settings for the Container Storage Interface (CSI): `x-wharf-csi` of a service, and
//! `x-cluster-spec` of a volume.
//!
//! `with` omits a value that is `None`, `with_set` a default value, and `with_section` an empty mapping.

use wharf_model::{CsiDriver, CsiSpec, Topology};

use super::{Mapping, Print, Value, print_as};

print_as!(CsiDriver, |driver| Mapping::default()
    .with("name", &driver.name)
    .with_text("role", Some(driver.role)));

impl Print for CsiSpec {
    fn print(&self) -> Value {
        let mount =
            Mapping::default().with_set("fs_type", &self.fs_type).with_set("mount_flags", &self.mount_flags);
        let access = Mapping::default()
            .with_text("scope", Some(self.scope))
            .with_text("sharing", Some(self.sharing))
            .with_section("mount_volume", &mount);
        let print_topologies = |topologies: &[Topology]| {
            let print = |topology| Mapping::default().with("segments", topology);
            (!topologies.is_empty()).then(|| topologies.iter().map(print).collect::<Vec<_>>())
        };
        let requirements = Mapping::default()
            .with("requisite", &print_topologies(&self.requisite))
            .with("preferred", &print_topologies(&self.preferred));
        let capacity = Mapping::default()
            .with_set("required_bytes", &self.required_bytes)
            .with_set("limit_bytes", &self.limit_bytes);
        let secrets =
            self.secrets.iter().map(|(key, name)| Mapping::default().with("key", key).with("secret", name));
        Mapping::default()
            .with("access_mode", &access)
            .with_section("accessibility_requirements", &requirements)
            .with_section("capacity_range", &capacity)
            .with("secrets", &(!self.secrets.is_empty()).then(|| secrets.collect::<Vec<_>>()))
            .with_set("x-wharf-id", &self.existing_id)
            .with_set("x-wharf-snapshot-opts", &self.snapshot_options)
            .into()
    }
}
