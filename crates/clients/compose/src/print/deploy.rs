//! Printed form of the section `deploy`, for `wharf config`.
//!
//! `with` omits a value that is `None`, `with_set` a default value, and `with_section` an empty mapping. The
//! `_text` variants print the value as a string.

use wharf_model::{Affinity, Canary, Constraint, Preference, Reservation, Schedule, keywords::Keyword};
use wharf_units::format_cpus;

use super::{Mapping, Print, Value, print_as};
use crate::model::{Deploy, DeployMode, DeviceRequest, RestartPolicy, UpdateConfig};

impl Print for Deploy {
    fn print(&self) -> Value {
        let mode = DeployMode::KEYWORDS.into_iter().find(|(_, mode)| *mode == self.mode);
        let limits = print_amounts(self.resources.limits).with_set("pids", &self.resources.pids_limit);
        let reservations = print_amounts(self.resources.reservations).with_set("devices", &self.devices);
        let resources =
            Mapping::default().with_section("limits", &limits).with_section("reservations", &reservations);
        let placement = Mapping::default()
            .with_set("constraints", &self.placement.constraints)
            .with_set("preferences", &self.placement.preferences)
            .with_set("max_replicas_per_node", &self.placement.max_replicas_per_node)
            .with_set("x-wharf-affinity", &self.placement.affinities)
            .with_set("x-wharf-priority", &self.placement.priority)
            .with_set_text("x-wharf-strategy", &self.placement.strategy);
        Mapping::default()
            .with_text("mode", mode.map(|(keyword, _)| keyword))
            .with("replicas", &self.replicas)
            .with("x-wharf-scale", &self.scale)
            .with_set("labels", &self.labels)
            .with_section("resources", &resources)
            .with_section("placement", &placement)
            .with("restart_policy", &self.restart_policy)
            .with("update_config", &self.update_config)
            .with("rollback_config", &self.rollback_config)
            .with("x-wharf-canary", &self.canary)
            .with_set_text("endpoint_mode", &self.endpoint_mode)
            .with_set("x-wharf-parameters", &self.parameters)
            .with("x-wharf-schedule", &self.schedule)
            .into()
    }
}

impl Print for wharf_model::ScalePolicy {
    fn print(&self) -> Value {
        // `list_settings` returns all values as text, so `min` and `max` are added separately, as numbers.
        let mut mapping = Mapping::default().with("min", &self.min).with("max", &self.max);
        for (key, value) in self.list_settings() {
            if !matches!(key, "min" | "max") {
                mapping = mapping.with(key, &value);
            }
        }
        mapping.into()
    }
}

impl Print for Schedule {
    fn print(&self) -> Value {
        Mapping::default()
            .with("cron", &self.cron)
            .with_set("time_zone", &self.time_zone)
            .with_set_text("overlap", &self.overlap)
            .with("start_deadline", &self.start_deadline)
            .with_set("suspended", &self.suspended)
            .into()
    }
}

fn print_amounts(amounts: Reservation) -> Mapping {
    let cpus = (amounts.nano_cpus != 0).then(|| format_cpus(amounts.nano_cpus));
    Mapping::default().with("cpus", &cpus).with_set_text("memory", &amounts.memory)
}

impl Print for DeviceRequest {
    fn print(&self) -> Value {
        let share = self.share.map(|share| f64::from(share) / f64::from(wharf_model::WHOLE_DEVICE));
        let request = Mapping::default()
            .with("capabilities", &self.capabilities)
            .with("driver", &self.driver)
            .with("x-wharf-share", &share);
        Value::Map(match self.count {
            Some(count) => request.with("count", &count),
            None if self.ids.is_empty() => request.with("count", "all"),
            None => request.with("device_ids", &self.ids),
        })
    }
}

print_as!(Affinity, |affinity| Mapping::default()
    .with(affinity.distance.keyword(), &affinity.format_name())
    .with("required", &affinity.required));

print_as!(Constraint, |constraint| constraint.to_string());

print_as!(Preference, |preference| Mapping::default().with("spread", &preference.spread.to_string()));

impl Print for RestartPolicy {
    fn print(&self) -> Value {
        Mapping::default()
            .with("condition", &self.condition.to_string())
            .with("delay", &self.delay)
            .with("max_attempts", &self.max_attempts)
            .with("window", &self.window)
            .into()
    }
}

impl Print for UpdateConfig {
    fn print(&self) -> Value {
        Mapping::default()
            .with("parallelism", &self.parallelism)
            .with("delay", &self.delay)
            .with("failure_action", &self.failure_action.map(|action| action.to_string()))
            .with("monitor", &self.monitor)
            .with("max_failure_ratio", &self.max_failure_ratio)
            .with("order", &self.order.to_string())
            .with("x-wharf-start-deadline", &self.start_deadline)
            .into()
    }
}

impl Print for Canary {
    fn print(&self) -> Value {
        Mapping::default()
            .with("share", &format!("{}%", self.share))
            .with("blue_green", &self.blue_green)
            .with("duration", &self.duration)
            .with("min_requests", &self.min_requests)
            .with("auto_promote", &self.auto_promote)
            .into()
    }
}
