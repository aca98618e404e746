//! Printed form of a project, and of its networks, volumes, secrets and configs, for `wharf config`.
//!
//! `with` omits a value that is `None`, `with_set` a default value, and `with_section` an empty mapping. The
//! `_text` variants print the value as a string.

use wharf_model::{BackupPolicy, MTU_OPTION, StandbyPolicy};

use super::{Mapping, Print, Value};
use crate::model::{Network, Origin, Project, StoredFile, Volume};

impl Print for Project {
    fn print(&self) -> Value {
        Mapping::default()
            .with("name", &self.name)
            .with("services", &self.services)
            .with_set("networks", &self.networks)
            .with_set("volumes", &self.volumes)
            .with_set("secrets", &self.secrets)
            .with_set("configs", &self.configs)
            .into()
    }
}

impl Print for Volume {
    fn print(&self) -> Value {
        Mapping::default()
            .with("name", &self.name)
            .with("driver", &self.driver)
            .with_set("driver_opts", &self.driver_opts)
            .with_set("external", &self.external)
            .with_set("labels", &self.labels)
            .with("x-cluster-spec", &self.csi)
            .with("x-wharf-backup", &self.backup)
            .with("x-wharf-restore-point", &self.restore_point)
            .with("x-wharf-standby", &self.standby)
            .into()
    }
}

impl Print for StandbyPolicy {
    fn print(&self) -> Value {
        Mapping::default().with("max_loss", &self.max_loss).into()
    }
}

impl Print for BackupPolicy {
    fn print(&self) -> Value {
        if self.is_off {
            return Value::Bool(false);
        }
        let schedule = self.schedule.clone().unwrap_or_default();
        Mapping::default()
            .with_set("repository", &self.repository)
            .with_set("secrets", &self.secrets)
            .with_set("schedule", &schedule.cron)
            .with_set("time_zone", &schedule.time_zone)
            .with_set("keep", &self.keep)
            .with_text("programs", self.programs)
            .into()
    }
}

impl Print for Network {
    fn print(&self) -> Value {
        let named = Mapping::default().with("name", &self.name);
        if self.external {
            return named.with("external", &true).into();
        }
        let options = Mapping::default()
            .with_text(MTU_OPTION, self.mtu)
            .with("conflist", &self.conf_list)
            .with_set_text("encrypted", &self.encrypted);
        let ipam = self.subnet.map(|subnet| {
            let config = Mapping::default()
                .with_text("gateway", self.gateway)
                .with_text("ip_range", self.ip_range)
                .with_text("subnet", Some(subnet));
            Mapping::default().with("config", &vec![config])
        });
        named
            .with_set_text("driver", &self.driver)
            .with_section("driver_opts", &options)
            .with_set("internal", &self.internal)
            .with_set("attachable", &self.attachable)
            .with_set("enable_ipv6", &self.enable_ipv6)
            .with("ipam", &ipam)
            .with_set("labels", &self.labels)
            .into()
    }
}

impl Print for StoredFile {
    fn print(&self) -> Value {
        let named = Mapping::default().with("name", &self.name);
        let with_origin = match &self.origin {
            Origin::File(path) => named.with("file", path),
            Origin::Environment { variable, .. } => named.with("environment", variable),
            Origin::Content(text) => named.with("content", text),
            Origin::External => named.with("external", &true),
        };
        with_origin.with_set("labels", &self.labels).into()
    }
}
