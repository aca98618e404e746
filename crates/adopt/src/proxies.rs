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
use serde_json::Value;
use wharf_routes::labels::{FileDeclarations, Labels};

use crate::{
    Certificate, Host, Proxy, Survey, WantedFile,
    docker::{find_manager, is_running, items, label, name, text, texts},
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
fn find_proxies(survey: &Survey) -> Vec<(&Host, &Value, Kind)> {
    let mut seen = BTreeSet::new();
    let mut proxies = Vec::new();
    for host in &survey.hosts {
        for container in host.containers.iter().filter(|container| is_running(container)) {
            let image = text(&container["Config"]["Image"]).split('@').next().unwrap_or_default();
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
fn find_id(container: &Value) -> &str {
    match label(container, SERVICE_ID) {
        "" => text(&container["Id"]),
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
            .map_or(name(container), |service| text(&service["Spec"]["Name"]));
        if let Kind::Other(product) = kind {
            proxy.notes.push(format!("{product} ({name}) moves as a service, with its ports and volumes"));
            proxies.push(proxy);
            continue;
        }
        let mut review = Review::default();
        if let Err(cause) = review_traefik(survey, host, container, &mut review) {
            review.obstacles.insert(format!("{cause:#}"));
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

fn review_traefik(survey: &Survey, host: &Host, container: &Value, review: &mut Review) -> Result<()> {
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

fn read_traefik(survey: &Survey, container: &Value) -> Traefik {
    let config = &container["Config"];
    let mut ports: BTreeMap<String, Vec<(String, String)>> = BTreeMap::new();
    for (port, bindings) in container["HostConfig"]["PortBindings"].as_object().into_iter().flatten() {
        let places = items(bindings)
            .iter()
            .map(|binding| (text(&binding["HostIp"]).to_owned(), text(&binding["HostPort"]).to_owned()));
        ports.entry(port.clone()).or_default().extend(places);
    }
    // The ports of Swarm's routing mesh belong to the service.
    for port in swarm::find_service(survey, find_id(container)).map(swarm::list_ports).unwrap_or_default() {
        let protocol = port["Protocol"].as_str().unwrap_or("tcp");
        let places = ports.entry(format!("{}/{protocol}", port["TargetPort"])).or_default();
        places.push((String::new(), port["PublishedPort"].to_string()));
    }
    let variables = texts(&config["Env"]).into_iter().filter_map(|entry| entry.split_once('='));
    let arguments = texts(&config["Entrypoint"]).into_iter().chain(texts(&config["Cmd"]));
    Traefik {
        container: text(&container["Id"]).to_owned(),
        arguments: arguments.map(str::to_owned).collect(),
        environment: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        working_dir: text(&config["WorkingDir"]).to_owned(),
        ports: (text(&container["HostConfig"]["NetworkMode"]) != "host").then_some(ports),
    }
}

/// Returns the containers of a node and the services of Swarm, as far as a Traefik's providers see them.
fn list_routed(survey: &Survey, host: &Host, traefik: &str, options: &Labels) -> Vec<Routed> {
    let providers = configuration::list_names(options, "providers.");
    let has_swarm_mode =
        find_provider_option(options, "swarmmode").is_some_and(|value| !configuration::is_off(value));
    let choose_fate = |id: &str, image: &Value| match find_manager(text(image)) {
        _ if id == traefik => Fate::IsTraefik,
        Some(_) => Fate::Stays,
        None => Fate::Moves,
    };
    let mut routed = Vec::new();
    if providers.contains("docker") && !has_swarm_mode {
        for container in host.containers.iter().filter(|container| is_running(container)) {
            let id = find_id(container);
            let of_compose = |key: &str| {
                let value = label(container, &format!("com.docker.compose.{key}")).to_owned();
                if value.is_empty() { name(container).to_owned() } else { value }
            };
            let (project, service) = swarm::find_service(survey, id)
                .map_or_else(|| (of_compose("project"), of_compose("service")), swarm::split_name);
            let networks = container["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
            let aliases = networks.flat_map(|(_, network)| texts(&network["Aliases"]));
            routed.push(Routed {
                id: id.to_owned(),
                project,
                name: service,
                aliases: aliases.map(str::to_owned).collect(),
                labels: swarm::read_pairs(&container["Config"]["Labels"]),
                fate: choose_fate(id, &container["Config"]["Image"]),
            });
        }
    }
    if providers.contains("swarm") || has_swarm_mode {
        for service in swarm::list_services(survey) {
            let id = text(&service["ID"]);
            let (project, name) = swarm::split_name(service);
            let aliases = swarm::list_attachments(service).iter().flat_map(|entry| texts(&entry["Aliases"]));
            routed.push(Routed {
                id: id.to_owned(),
                project,
                name,
                aliases: aliases.map(str::to_owned).collect(),
                labels: swarm::read_pairs(&service["Spec"]["Labels"]),
                fate: choose_fate(id, &service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"]),
            });
        }
    }
    routed
}
