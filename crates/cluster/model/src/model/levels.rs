//! Finds the feature level that a spec or a node's description needs (see [`crate::level`]).
//!
//! A controller of an older version would drop fields that it does not know. So a value needs the level that
//! introduced the newest feature that it uses. Each function checks the levels from the highest down. All
//! fields are listed, so that the compiler reports each new one. A new field requires the newest level,
//! unless it has its default value.

use super::{
    ContainerSpec, HealthCheck, HealthTest, LogConfig, Mount, MountKind, NetworkSpec, NodeDescription, Run,
    ServiceSpec, StackSpec, TaskTemplate, UpdateConfig, VolumeSpec, expand::has_placeholder, is_default,
};
use crate::level::Level;

impl StackSpec {
    /// Returns the level that a controller must support to read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        let StackSpec {
            name: _,
            services,
            volumes,
            networks,
            secrets,
            configs,
            project,
            started,
            hides_pins,
            is_update,
        } = self;
        if *is_update {
            return Level::MARKED_UPDATES;
        }
        if *hides_pins {
            return Level::PINNED_IMAGES;
        }
        if !started.is_empty() {
            return Level::STOPS;
        }
        let services = services.values().map(ServiceSpec::level);
        let services =
            services.chain(volumes.keys().any(|name| has_placeholder(name)).then_some(Level::SLOT_BACKUPS));
        // A project needs feature level 6. Only services and volumes can need more.
        if !project.is_empty() {
            return services.chain(volumes.values().map(VolumeSpec::level)).fold(Level::SIXTH, Level::max);
        }
        let network_levels = networks.values().map(NetworkSpec::level);
        let stack_level =
            first_or_third_level(is_default(networks) && is_default(secrets) && is_default(configs));
        find_highest_level(
            [stack_level]
                .into_iter()
                .chain(network_levels)
                .chain(services)
                .chain(volumes.values().map(VolumeSpec::level)),
        )
    }
}

impl NetworkSpec {
    /// Returns the level that a controller must support to read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        let NetworkSpec {
            driver: _,
            internal: _,
            attachable: _,
            ipv6: _,
            encrypted: _,
            subnet: _,
            external: _,
            labels: _,
            conf_list: _,
            mtu,
        } = self;
        if mtu.is_some() { Level::SIXTH } else { Level::THIRD }
    }
}

impl VolumeSpec {
    /// Returns the level that a controller must support to read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        let VolumeSpec { labels: _, external: _, options, driver, backup, csi, directory, standby } = self;
        if directory.as_ref().is_some_and(|directory| directory.is_file) {
            return Level::PROJECT_FILE_VOLUMES;
        }
        if self.declines_backups() {
            return Level::DEFAULT_BACKUPS;
        }
        if backup.as_ref().is_some_and(|policy| !is_default(&policy.author)) {
            return Level::STORED_AUTHORITY;
        }
        if backup.is_some() && self.find_node_path().is_some() {
            return Level::NODE_PATH_BACKUPS;
        }
        let uses_cluster_repository = backup.as_ref().is_some_and(|policy| policy.uses_cluster_repository());
        if directory.is_some() || standby.is_some() || uses_cluster_repository {
            return Level::SEVENTH;
        }
        if csi.as_ref().is_some_and(|csi| !csi.snapshot_options.is_empty()) {
            return Level::SIXTH;
        }
        if !driver.is_empty() || backup.is_some() || csi.is_some() || self.size_limit().is_some() {
            return Level::FIFTH;
        }
        first_or_third_level(is_default(options))
    }
}

impl NodeDescription {
    /// Returns the level that a controller must support to read this description.
    #[must_use]
    pub fn level(&self) -> Level {
        let NodeDescription {
            hostname: _,
            address: _,
            platform: _,
            kernel: _,
            nano_cpus: _,
            memory: _,
            system_reserve,
            cgroups: _,
            runtimes: _,
            labels: _,
            version: _,
            wireguard_key,
            conf_lists,
            trouble,
            trouble_cause,
            addresses,
            devices,
            host_network_only,
            shutting_down,
            volume_plugins,
            csi_plugins,
            taken_ports,
            address_lost,
            translated_address,
            unreached_nodes,
            has_project_files,
            runs_pre_start,
            keeps_points,
            limits_sources,
            has_directories,
            keeps_standbys,
            boot_id,
            routed_subnets,
            limitations,
            missing_programs,
            closed_ports,
            disk_stamp,
            is_in_vpn,
            working_tunnels,
            takes_host_routes,
        } = self;
        if *is_in_vpn || *takes_host_routes || !working_tunnels.is_empty() {
            return Level::ENCRYPTION_WITHIN_SITE;
        }
        if !is_default(system_reserve) {
            return Level::SYSTEM_RESERVES;
        }
        if *disk_stamp != 0 {
            return Level::REFUSED_COPIES;
        }
        if !closed_ports.is_empty() {
            return Level::PRIVATE_PORTS;
        }
        if *keeps_points {
            return Level::NODE_POINTS;
        }
        if !missing_programs.is_empty() {
            return Level::MISSING_PROGRAMS;
        }
        if *runs_pre_start {
            return Level::PRE_START;
        }
        let seventh_level_features = [
            trouble_cause.is_some(),
            *limits_sources,
            *has_directories,
            *keeps_standbys,
            !boot_id.is_empty(),
            !routed_subnets.is_empty(),
            !limitations.is_empty(),
        ];
        if seventh_level_features.contains(&true) {
            return Level::SEVENTH;
        }
        let sixth_level_features = [
            !taken_ports.is_empty(),
            *address_lost,
            !translated_address.is_empty(),
            !unreached_nodes.is_empty(),
            *has_project_files,
        ];
        if sixth_level_features.contains(&true) {
            return Level::SIXTH;
        }
        if *host_network_only || *shutting_down || !volume_plugins.is_empty() || !csi_plugins.is_empty() {
            return Level::FIFTH;
        }
        if !trouble.is_empty() || !addresses.is_empty() || !devices.is_empty() {
            return Level::FOURTH;
        }
        first_or_third_level(wireguard_key.is_empty() && conf_lists.is_empty())
    }

    /// Returns the description without fields that controllers of `level` do not support.
    #[must_use]
    pub fn lowered_to(&self, level: Level) -> NodeDescription {
        let mut lowered = self.clone();
        if level < Level::ENCRYPTION_WITHIN_SITE {
            lowered.is_in_vpn = false;
            lowered.takes_host_routes = false;
            lowered.working_tunnels.clear();
        }
        lowered.keeps_points &= level >= Level::NODE_POINTS;
        lowered.runs_pre_start &= level >= Level::PRE_START;
        if level < Level::SYSTEM_RESERVES {
            lowered.system_reserve = super::Reservation::default();
        }
        if level < Level::REFUSED_COPIES {
            lowered.disk_stamp = 0;
        }
        if level < Level::PRIVATE_PORTS {
            lowered.closed_ports.clear();
        }
        if level < Level::MISSING_PROGRAMS {
            lowered.missing_programs.clear();
        }
        if level < Level::SEVENTH {
            lowered.limits_sources = false;
            lowered.trouble_cause = None;
            lowered.has_directories = false;
            lowered.keeps_standbys = false;
            lowered.boot_id.clear();
            lowered.routed_subnets.clear();
            lowered.limitations.clear();
        }
        if level < Level::SIXTH {
            lowered.taken_ports = Vec::new();
            lowered.address_lost = false;
            lowered.translated_address.clear();
            lowered.unreached_nodes.clear();
            lowered.has_project_files = false;
        }
        if level < Level::FIFTH {
            lowered.host_network_only = false;
            lowered.shutting_down = false;
            lowered.volume_plugins.clear();
            lowered.csi_plugins.clear();
        }
        if level < Level::FOURTH {
            lowered.trouble = String::new();
            lowered.addresses = Vec::new();
            lowered.devices = Vec::new();
        }
        if level < Level::THIRD {
            lowered.wireguard_key = String::new();
            lowered.conf_lists = Vec::new();
        }
        lowered
    }
}

impl ServiceSpec {
    /// Returns the level that a controller must support to read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        let ServiceSpec {
            mode: _,
            labels: _,
            template,
            update,
            rollback,
            rollback_hints,
            canary,
            endpoint_mode: _,
            scale,
            local_traffic,
            near_traffic,
            allowed_sources,
            restart_origin,
            run,
            depends_on,
            docker_settings,
            schedule,
            declared_by,
            parameters,
            image_policy,
            author,
        } = self;
        if *near_traffic {
            return Level::NEAR_TRAFFIC.max(template.container.level());
        }
        if !is_default(restart_origin) {
            return Level::DEFAULT_RESTARTS.max(template.container.level());
        }
        if template.recreated > 0 {
            return Level::RECREATIONS.max(template.container.level());
        }
        if *author == super::Author::Admin {
            return Level::STORED_AUTHORITY.max(template.container.level());
        }
        if rollback_hints.is_pinned {
            return Level::PINNED_IMAGES.max(template.container.level());
        }
        if rollback_hints.skips_point {
            return Level::RESTORE_POINTS.max(template.container.level());
        }
        if !rollback_hints.base_image.is_empty() {
            return Level::BUILD_BASES.max(template.container.level());
        }
        if !is_default(rollback_hints) || update.start_deadline.or(rollback.start_deadline).is_some() {
            return Level::RELEASES.max(template.container.level());
        }
        if self.is_one_off() {
            return Level::ONE_OFFS.max(template.container.level());
        }
        if !allowed_sources.is_empty() || template.container.level() >= Level::SEVENTH {
            return Level::SEVENTH.max(template.container.level());
        }
        let sixth_level_features = [
            canary.is_some(),
            !author.is_admin(),
            schedule.as_ref().is_some_and(|schedule| schedule.suspended),
            template.placement.priority != 0,
            !template.placement.affinities.is_empty(),
            image_policy.is_some(),
            scale.is_some(),
            !parameters.is_empty(),
        ];
        if sixth_level_features.contains(&true) {
            return Level::SIXTH;
        }
        if schedule.is_some() || declared_by.is_some() {
            return Level::FIFTH.max(template.container.level());
        }
        let TaskTemplate { container, resources: _, restart: _, placement: _, restarted: _, recreated: _ } =
            template;
        let run_level = match run {
            Some(Run { remove: _, created_by_node_user: true, is_one_off: _ }) => Level::FOURTH,
            Some(Run { remove: _, created_by_node_user: false, is_one_off: _ }) => Level::THIRD,
            None => Level::FIRST,
        };
        let docker_level = if docker_settings.is_empty() { Level::FIRST } else { Level::FOURTH };
        let other_level = first_or_third_level(!local_traffic && is_default(depends_on));
        let update_level = find_update_level(update).max(find_update_level(rollback));
        container.level().max(run_level).max(docker_level).max(other_level).max(update_level)
    }

    /// Removes settings that controllers of `level` do not support, if the service works without them.
    pub fn lower_to(&mut self, level: Level) {
        if level < Level::CONTAINER_IMAGE_NAMES
            && let Some(lifecycle) = &mut self.template.container.lifecycle
        {
            lifecycle.image_name.clear();
        }
        if level < Level::DEFAULT_RESTARTS {
            self.restart_origin = super::RestartOrigin::Unknown;
        }
    }
}

impl StackSpec {
    /// Removes settings that controllers of `level` do not support, if the stack works without them.
    pub fn lower_to(&mut self, level: Level) {
        for service in self.services.values_mut() {
            service.lower_to(level);
        }
    }
}

impl ContainerSpec {
    /// Returns the level that a controller must support to read this spec.
    #[must_use]
    pub fn level(&self) -> Level {
        let ContainerSpec {
            image: _,
            entrypoint: _,
            command: _,
            environment: _,
            labels: _,
            user: _,
            working_dir: _,
            hostname: _,
            stop_signal: _,
            stop_grace_period: _,
            init: _,
            read_only: _,
            cap_add: _,
            cap_drop: _,
            ulimits: _,
            sysctls: _,
            extra_hosts: _,
            mounts,
            ports,
            network_mode: _,
            networks,
            healthcheck,
            logging,
            runtime: _,
            isolation,
            devices,
            kernel_settings,
            block_io,
            dns,
            terminal,
            group_add,
            annotations,
            domainname,
            mac_address,
            pull_policy,
            files,
            hooks,
            shared_namespaces,
            exec_in,
            lifecycle,
            csi_driver,
            socket_account,
            joins_ingress,
            initial_files: _,
            disposable_paths,
        } = self;
        if lifecycle.as_ref().is_some_and(|lifecycle| !lifecycle.image_name.is_empty()) {
            return Level::CONTAINER_IMAGE_NAMES;
        }
        if !disposable_paths.is_empty() {
            return Level::DISPOSABLE_PATHS;
        }
        if !hooks.pre_start.is_empty() {
            return Level::PRE_START;
        }
        if isolation.apparmor.is_some() || self.directory_mounts().next().is_some() {
            return Level::SEVENTH;
        }
        if self.uses_project_files() || files.iter().any(super::FileUse::is_environment) {
            return Level::SIXTH;
        }
        if devices.requests.iter().any(|request| matches!(request, super::DeviceRequest::Shared { .. })) {
            return Level::SIXTH;
        }
        if exec_in.is_some() || csi_driver.is_some() || !is_default(socket_account) || *joins_ingress {
            return Level::FIFTH;
        }
        let parts_level =
            find_highest_level(mounts.iter().map(find_mount_level)).max(kernel_settings.level());
        if !shared_namespaces.is_empty() || !devices.requests.is_empty() || lifecycle.is_some() {
            return parts_level.max(Level::FOURTH);
        }
        let LogConfig { max_size: _, max_file: _, driver, options } = logging;
        let is_plain = is_default(driver)
            && is_default(networks)
            && ports.iter().all(|port| is_default(&port.mode) && port.published_range.is_none())
            && is_default(options)
            && is_default(isolation)
            && is_default(devices)
            && is_default(block_io)
            && is_default(dns)
            && is_default(terminal)
            && is_default(group_add)
            && is_default(annotations)
            && is_default(domainname)
            && is_default(mac_address)
            && is_default(pull_policy)
            && is_default(files)
            && is_default(hooks);
        find_highest_level(
            [first_or_third_level(is_plain), parts_level]
                .into_iter()
                .chain(healthcheck.iter().map(find_health_check_level)),
        )
    }
}

fn find_mount_level(mount: &Mount) -> Level {
    let Mount { kind, target: _, read_only: _ } = mount;
    match kind {
        MountKind::Tmpfs { size: _, mode: _, options } => first_or_third_level(is_default(options)),
        MountKind::Project { source: _, version: _ } => Level::SIXTH,
        MountKind::Directory(_) => Level::SEVENTH,
        // Controllers below feature level 4 would use the name without expanding it.
        MountKind::Volume { name: Some(name), .. } if has_placeholder(name) => Level::FOURTH,
        MountKind::Volume { name: _, nocopy: _, subpath } => first_or_third_level(is_default(subpath)),
        MountKind::Bind { source: _, create_host_path: _, propagation: _, submounts } => {
            if is_default(submounts) { Level::FIRST } else { Level::FIFTH }
        }
    }
}

fn find_update_level(config: &UpdateConfig) -> Level {
    let UpdateConfig {
        parallelism: _,
        delay: _,
        failure_action: _,
        monitor: _,
        max_failure_ppm: _,
        order: _,
        chose_default_monitor,
        // `ServiceSpec::level` checks this field.
        start_deadline: _,
    } = config;
    if *chose_default_monitor { Level::FIFTH } else { Level::FIRST }
}

fn find_health_check_level(check: &HealthCheck) -> Level {
    match check.test {
        HealthTest::Disabled | HealthTest::Exec(_) | HealthTest::Shell(_) => Level::FIRST,
        HealthTest::Image => Level::THIRD,
    }
}

/// Returns feature level 1 if the value `is_plain`, which means that it uses no field of feature level 3.
/// Otherwise returns level 3.
fn first_or_third_level(is_plain: bool) -> Level {
    if is_plain { Level::FIRST } else { Level::THIRD }
}

fn find_highest_level(levels: impl Iterator<Item = Level>) -> Level {
    levels.max().unwrap_or_default()
}
