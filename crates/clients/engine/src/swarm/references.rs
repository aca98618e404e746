//! Networks, secrets and configs that services use. Clients refer to them by ids, Wharf by names.

use std::collections::BTreeSet;

use http::StatusCode;
use wharf_client::objects::list_request;
use wharf_model::{FileKind, keywords::Keyword};
use wharf_proto::v1::{self, GetRequest, Kind};

use super::schema::ServiceSpec;
use crate::{engine::Engine, error::ApiError, ids, networks};

/// Largest number of names in one request to the cluster. For more names, all objects are read.
pub(super) const MAX_NAMES: usize = 1000;

/// Names of secrets and configs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct FileNames {
    pub(super) secrets: BTreeSet<String>,
    pub(super) configs: BTreeSet<String>,
}

/// Objects to which services refer.
#[derive(Clone, Debug, Default)]
pub(super) struct References {
    pub(super) networks: Vec<v1::Network>,
    pub(super) files: Vec<v1::StoredFile>,
}

/// Network of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FoundNetwork {
    /// Full name of a network of the cluster.
    Cluster(String),
    /// Network that every node has.
    Predefined(&'static str),
}

impl FileNames {
    /// Returns the names of all secrets and configs that services use or used in earlier versions, because
    /// Docker's API also describes the previous spec of a service.
    pub(super) fn of<'a>(services: impl IntoIterator<Item = &'a v1::Service>) -> Self {
        let mut names = FileNames::default();
        for service in services {
            let current = service.spec.as_ref().and_then(|spec| spec.template.as_ref());
            let templates =
                service.history.iter().filter_map(|version| version.template.as_ref()).chain(current);
            for file in templates
                .filter_map(|template| template.container.as_ref())
                .flat_map(|container| &container.files)
            {
                if file.kind == FileKind::Secret.keyword() {
                    names.secrets.insert(file.source.clone());
                } else {
                    names.configs.insert(file.source.clone());
                }
            }
        }
        names
    }

    /// Adds the secrets and configs that a client's spec names.
    pub(super) fn add(&mut self, spec: &ServiceSpec) {
        let Some(container) = &spec.task_template.container_spec else { return };
        self.secrets.extend(container.secrets.iter().map(|secret| secret.secret_name.clone()));
        self.configs.extend(container.configs.iter().map(|config| config.config_name.clone()));
    }
}

impl References {
    /// Reads all networks, and the secrets and configs with these names. Names that do not exist are ignored.
    pub(super) async fn read(engine: &Engine, names: FileNames) -> Result<Self, ApiError> {
        Self::read_selected(engine, list_request(Kind::Network), names).await
    }

    /// Like [`References::read`], for callers that need no virtual IPs.
    pub(super) async fn read_without_members(engine: &Engine, names: FileNames) -> Result<Self, ApiError> {
        Self::read_selected(engine, GetRequest { brief: true, ..list_request(Kind::Network) }, names).await
    }

    /// Reads the references of one service. Clients inspect each service of a list in turn, so the other
    /// members of the networks are left out.
    pub(super) async fn read_for(engine: &Engine, service: &v1::Service) -> Result<Self, ApiError> {
        let request =
            GetRequest { service: service.name.clone(), brief: true, ..list_request(Kind::Network) };
        Self::read_selected(engine, request, FileNames::of([service])).await
    }

    async fn read_selected(
        engine: &Engine,
        networks: GetRequest,
        names: FileNames,
    ) -> Result<Self, ApiError> {
        let (networks, secrets, configs) = tokio::try_join!(
            engine.get::<v1::Network>(networks),
            read_files(engine, Kind::Secret, names.secrets),
            read_files(engine, Kind::Config, names.configs)
        )?;
        Ok(References { networks, files: [secrets, configs].concat() })
    }

    /// Returns the id of the network with this full name.
    pub(super) fn network_id(&self, name: &str) -> String {
        // A name that the cluster does not have is taken for a predefined network, such as `host`.
        let network = self.networks.iter().find(|network| network.name == name);
        network.map_or_else(|| networks::id_of_predefined(name), networks::id_of)
    }

    /// Finds a network by its id, its name, or a prefix of its id.
    pub(super) fn find_network(&self, text: &str) -> Result<FoundNetwork, ApiError> {
        if let Some(name) = networks::find_predefined(text) {
            return Ok(FoundNetwork::Predefined(name));
        }
        let found = ids::find(&self.networks, text, networks::id_of, |network, name| network.name == name)?;
        let found = found.ok_or_else(|| ApiError::not_found(format!("network {text} not found")))?;
        Ok(FoundNetwork::Cluster(found.name.clone()))
    }

    /// Returns the id of a secret or config.
    pub(super) fn file_id(&self, kind: &str, name: &str) -> String {
        let found = self.files.iter().find(|file| file.kind == kind && file.name == name);
        found.map(file_id).unwrap_or_default()
    }

    /// Returns the virtual IPs of a service: the id of each network, and the address with the network's
    /// prefix.
    pub(super) fn virtual_ips(&self, service: &v1::Service) -> Vec<(String, String)> {
        let address = |network: &v1::Network| {
            let member = network.services.iter().find(|member| member.service_id == service.id)?;
            Some((networks::id_of(network), with_prefix(&member.address, network)))
        };
        self.networks.iter().filter_map(address).collect()
    }
}

/// Returns an address with the prefix of its network: `10.0.0.5/24`.
pub(super) fn with_prefix(address: &str, network: &v1::Network) -> String {
    let (_, prefix) = network.subnet.split_once('/').unwrap_or(("", "32"));
    format!("{address}/{prefix}")
}

/// Returns the id of a secret or config.
pub(super) fn file_id(file: &v1::StoredFile) -> String {
    ids::object_id(&file.kind, &file.name, file.created)
}

async fn read_files(
    engine: &Engine,
    kind: Kind,
    names: BTreeSet<String>,
) -> Result<Vec<v1::StoredFile>, ApiError> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // An empty list of names selects all objects.
    let names = if names.len() > MAX_NAMES { Vec::new() } else { names.into_iter().collect() };
    match engine.get(GetRequest { names, ..list_request(kind) }).await {
        // A single name that does not exist fails the whole request, so all objects are read instead.
        Err(error) if error.status == StatusCode::NOT_FOUND => engine.get(list_request(kind)).await,
        result => result,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns references with the network `shop_back`, the secret `key` and the config `site`.
    pub(in crate::swarm) fn references() -> References {
        let member = v1::NetworkMember {
            service_id: "5".to_owned(),
            address: "10.64.0.9".to_owned(),
            ..Default::default()
        };
        let network = v1::Network {
            name: "shop_back".to_owned(),
            vni: 4096,
            subnet: "10.64.0.0/18".to_owned(),
            services: vec![member],
            ..v1::Network::default()
        };
        let file = |kind: &str, name: &str| v1::StoredFile {
            kind: kind.to_owned(),
            name: name.to_owned(),
            created: 7,
            ..v1::StoredFile::default()
        };
        References { networks: vec![network], files: vec![file("secret", "key"), file("config", "site")] }
    }

    #[test]
    fn networks_are_found_by_id_and_name() {
        let references = references();
        let found = |text: &str| references.find_network(text).ok();
        let id = references.network_id("shop_back");
        let expected = Some(FoundNetwork::Cluster("shop_back".to_owned()));
        assert_eq!(
            (found("shop_back"), found(&id), found(&id[..12])),
            (expected.clone(), expected.clone(), expected)
        );
        let host = references.network_id("host");
        assert_eq!(
            (found("host"), found(&host)),
            (Some(FoundNetwork::Predefined("host")), Some(FoundNetwork::Predefined("host")))
        );
        assert_eq!(references.find_network("front").unwrap_err().status, StatusCode::NOT_FOUND);
    }

    #[test]
    fn a_service_has_an_address_in_each_of_its_networks() {
        let references = references();
        let service = v1::Service { id: "5".to_owned(), ..v1::Service::default() };
        assert_eq!(
            references.virtual_ips(&service),
            [(references.network_id("shop_back"), "10.64.0.9/18".to_owned())]
        );
        assert_eq!(references.virtual_ips(&v1::Service::default()), []);
    }
}
