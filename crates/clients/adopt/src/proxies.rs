//! Decides what becomes of the reverse proxies that run in Docker.
//!
//! Wharf's proxy replaces a Traefik if it can serve each of its routes, and takes its certificates. Any other
//! proxy becomes a service with its ports and volumes, and so keeps its own routes and certificates.

mod certificates;
mod configuration;
mod options;
mod routes;
pub mod traefik_file;

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use wharf_routes::labels::{FileDeclarations, Labels};

use crate::{
    Certificate, Host, Proxy, Survey, WantedFile,
    api::{Container, Service},
    docker::find_manager,
    swarm::{self, SERVICE_ID},
};
use configuration::Source;
use options::find_provider_option;

/// Largest size of one of the proxies' settings.
const MAX_SETTING_BYTES: usize = 64 << 10;

/// Settings of a container with Traefik.
struct Traefik {
    /// Id of the container.
    container: String,
    arguments: Vec<String>,
    environment: Labels,
    working_dir: String,
    /// Published addresses and ports, by the container's port (`80/tcp`). `None` in the node's network.
    ports: Option<BTreeMap<String, Vec<(String, String)>>>,
}

/// Container or service of Swarm whose labels a Traefik may read.
struct Routed {
    id: String,
    project: String,
    /// Its name in the project.
    name: String,
    /// Its other host names.
    aliases: BTreeSet<String>,
    labels: Labels,
    fate: Fate,
}

impl Routed {
    fn describe(&self) -> String {
        format!("{}/{}", self.project, self.name)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Moves,
    /// It manages Docker, and so stays there.
    Stays,
    IsTraefik,
}

/// Findings about a Traefik.
#[derive(Default)]
struct Review {
    /// Reasons why Wharf's proxy cannot replace it.
    obstacles: BTreeSet<String>,
    /// Effects of its replacement.
    differences: BTreeSet<String>,
    settings: Labels,
    certificates: Vec<Certificate>,
    hosts: BTreeSet<String>,
    routed: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Traefik,
    /// A proxy with this name, whose configuration Wharf does not read.
    Other(&'static str),
}

/// Returns the running proxies, each with one of its containers.
fn find_proxies(survey: &Survey) -> Vec<(&Host, &Container, Kind)> {
    let mut seen = BTreeSet::new();
    let mut proxies = Vec::new();
    for host in &survey.hosts {
        for container in host.containers.iter().filter(|container| container.is_running()) {
            let image = wharf_units::strip_digest(&container.config.image);
            let kind = match image.rsplit('/').next().and_then(|name| name.split(':').next()) {
                Some("traefik") => Kind::Traefik,
                Some("caddy" | "caddy-docker-proxy") => Kind::Other("Caddy"),
                Some("nginx-proxy-manager") => Kind::Other("Nginx Proxy Manager"),
                _ => continue,
            };
            if seen.insert(find_id(container)) {
                proxies.push((host, container, kind));
            }
        }
    }
    proxies
}

/// Returns the id of a container, or that of its service in Swarm.
fn find_id(container: &Container) -> &str {
    match container.label(SERVICE_ID) {
        "" => &container.id,
        id => id,
    }
}

/// Returns the paths that the configuration of each Traefik names, as far as it is read.
#[must_use]
pub fn list_wanted_files(survey: &Survey) -> Vec<WantedFile> {
    let mut wanted = Vec::new();
    for (host, container, _) in find_proxies(survey).into_iter().filter(|found| found.2 == Kind::Traefik) {
        let traefik = read_traefik(survey, container);
        let paths = Source { traefik: &traefik, host }.list_paths();
        wanted.extend(paths.into_iter().map(|path| WantedFile {
            node: host.node.clone(),
            container: traefik.container.clone(),
            path,
        }));
    }
    wanted
}

/// Returns what becomes of each proxy.
#[must_use]
pub fn examine(survey: &Survey) -> Vec<Proxy> {
    let mut proxies: Vec<Proxy> = Vec::new();
    for (host, container, kind) in find_proxies(survey) {
        let mut proxy =
            Proxy { node: host.node.clone(), id: find_id(container).to_owned(), ..Proxy::default() };
        let name = swarm::find_service(survey, &proxy.id)
            .map_or(container.name(), |service| service.spec.name.as_str());
        if let Kind::Other(product) = kind {
            proxy.notes.push(format!("{product} ({name}) moves as a service, with its ports and volumes"));
            proxies.push(proxy);
            continue;
        }
        let mut review = Review::default();
        if let Err(cause) = review_traefik(survey, host, container, &mut review) {
            review.obstacles.insert(format!("{cause:#}"));
        }
        if host.untrusted_id.is_some() {
            review
                .obstacles
                .insert("the cluster takes no settings or certificates from an untrusted node".to_owned());
        }
        let file = review.settings.get("traefik-file");
        if proxies.iter().any(|other| other.is_replaced && other.settings.get("traefik-file") != file) {
            review.obstacles.insert("another Traefik has other entry points or files".to_owned());
        }
        proxy.routed = review.routed;
        proxy.is_replaced = review.obstacles.is_empty();
        if proxy.is_replaced {
            proxy.notes.push(format!(
                "Wharf's proxy replaces Traefik ({name}); host names: {}, certificates: {}",
                review.hosts.len(),
                review.certificates.len()
            ));
            proxy.notes.extend(review.differences);
            proxy.hosts = review.hosts.into_iter().collect();
            proxy.certificates = review.certificates;
            proxy.settings = review.settings;
        } else {
            proxy.notes.push(format!("Traefik ({name}) moves as a service, with its ports and volumes"));
            let reasons = review.obstacles.iter();
            proxy.notes.extend(reasons.map(|reason| format!("Wharf's proxy cannot replace it: {reason}")));
        }
        proxies.push(proxy);
    }
    proxies
}

fn review_traefik(survey: &Survey, host: &Host, container: &Container, review: &mut Review) -> Result<()> {
    let traefik = read_traefik(survey, container);
    let source = Source { traefik: &traefik, host };
    let cluster = &survey.proxy_settings;
    let options = source.read_static()?;
    let dynamic = source.read_dynamic(&options)?;
    options::check_providers(&options, review);
    certificates::take_automatic(source, &options, cluster, review);
    certificates::take_manual(source, &dynamic, review);
    for key in dynamic.keys() {
        for section in ["http.routers", "tcp.routers", "udp.routers"] {
            if let Some(rest) = traefik_file::strip_section(key, section) {
                let router = rest.split('.').next().unwrap_or_default();
                review.obstacles.insert(format!("the router {router} is in a file, not in labels"));
            }
        }
    }
    let mut file = traefik_file::select_settings(dynamic, |path| source.read_text(path))?;
    // One file may serve as both static and dynamic configuration.
    file.retain(|key, _| traefik_file::strip_section(key, "entrypoints").is_none());
    let entrances = options::take_entry_points(&traefik, &options, cluster, &mut file, review);
    let declared = FileDeclarations::read(&file);
    review.obstacles.extend(declared.find_general_problem().map(str::to_owned));
    let problems = declared.problems.iter();
    review.differences.extend(problems.map(|problem| format!("{} {}", problem.label, problem.message)));
    check_cluster(cluster, &declared, review);
    let services = list_routed(survey, host, find_id(container), &options);
    routes::check_routes(&services, &options, &entrances, &declared, review);
    let file = serde_json::to_string(&file)?;
    anyhow::ensure!(file.len() <= MAX_SETTING_BYTES, "its files have more than 64 KiB of settings");
    review.settings.insert("traefik-file".to_owned(), file);
    Ok(())
}

/// Checks that the cluster's own settings of its proxies allow the replacement.
fn check_cluster(cluster: &Labels, file: &FileDeclarations, review: &mut Review) {
    if cluster.get("traefik-labels").is_some_and(|value| value == "off") {
        review.obstacles.insert("the cluster has the setting --traefik-labels off".to_owned());
    }
    // The cluster shows only the names in its files, so the files cannot be merged.
    for name in configuration::list_items(cluster, "traefik-file") {
        let is_kept = name == "entryPoints"
            || name.strip_suffix("@file").is_some_and(|name| file.middlewares.contains_key(name))
            || name.strip_prefix("tls.options.").is_some_and(|name| file.tls_options.contains_key(name));
        if is_kept {
            review.differences.insert(format!("Traefik's {name} takes the place of the cluster's"));
        } else {
            review.obstacles.insert(format!("the cluster would lose {name} of its own --traefik-file"));
        }
    }
}

fn read_traefik(survey: &Survey, container: &Container) -> Traefik {
    let config = &container.config;
    let mut ports: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    for (port, bindings) in &container.host_config.port_bindings {
        let places = bindings.iter().map(|binding| (binding.host_ip.clone(), binding.host_port.clone()));
        ports.entry(port.clone()).or_default().extend(places);
    }
    // The ports of Swarm's routing mesh belong to the service.
    for port in swarm::find_service(survey, find_id(container)).map(Service::list_ports).unwrap_or_default() {
        let protocol = if port.protocol.is_empty() { "tcp" } else { port.protocol.as_str() };
        let places = ports.entry(format!("{}/{protocol}", port.target_port)).or_default();
        places.push((String::new(), port.published_port.to_string()));
    }
    Traefik {
        container: container.id.clone(),
        arguments: config.entrypoint.iter().chain(&config.cmd).cloned().collect(),
        environment: config
            .list_variables()
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        working_dir: config.working_dir.clone(),
        ports: (container.host_config.network_mode != "host").then_some(ports),
    }
}

/// Returns the containers of a node and the services of Swarm, as far as a Traefik's providers see them.
fn list_routed(survey: &Survey, host: &Host, traefik: &str, options: &Labels) -> Vec<Routed> {
    let providers = configuration::list_names(options, "providers.");
    let has_swarm_mode =
        find_provider_option(options, "swarmmode").is_some_and(|value| !configuration::is_off(value));
    let choose_fate = |id: &str, image: &str| match find_manager(image) {
        _ if id == traefik => Fate::IsTraefik,
        Some(_) => Fate::Stays,
        None => Fate::Moves,
    };
    let mut routed = Vec::new();
    if providers.contains("docker") && !has_swarm_mode {
        for container in host.containers.iter().filter(|container| container.is_running()) {
            let id = find_id(container);
            let of_compose = |key: &str| {
                let value = container.label(&format!("com.docker.compose.{key}")).to_owned();
                if value.is_empty() { container.name().to_owned() } else { value }
            };
            let (project, service) = swarm::find_service(survey, id)
                .map_or_else(|| (of_compose("project"), of_compose("service")), swarm::split_name);
            let aliases = container.network_settings.networks.values().flat_map(|network| &network.aliases);
            routed.push(Routed {
                id: id.to_owned(),
                project,
                name: service,
                aliases: aliases.cloned().collect(),
                labels: container.config.labels.clone(),
                fate: choose_fate(id, &container.config.image),
            });
        }
    }
    if providers.contains("swarm") || has_swarm_mode {
        for service in swarm::list_services(survey) {
            let id = service.id.as_str();
            let (project, name) = swarm::split_name(service);
            let aliases = service.list_attachments().iter().flat_map(|entry| &entry.aliases);
            routed.push(Routed {
                id: id.to_owned(),
                project,
                name,
                aliases: aliases.cloned().collect(),
                labels: service.spec.labels.clone(),
                fate: choose_fate(id, &service.spec.task_template.container_spec.image),
            });
        }
    }
    routed
}
