//! Describes the settings of registries.

use super::{Described, Description, Removal, Row, Value};
use crate::v1::{Kind, Registry, RemoveRegistryRequest};
use std::borrow::Cow;

/// Registries for which the cluster has settings.
pub const REGISTRIES: Description = Description {
    remove: Some(|mut api, request| {
        let request =
            request.map(|Removal { request_id, name }| RemoveRegistryRequest { request_id, host: name });
        Box::pin(async move { api.remove_registry(request).await })
    }),
    rm_refusal: Some("to remove registries, use: wharf registry rm"),
    ..Description::new(Kind::Registry, "registry", "registries", &["registry", "reg"])
};

impl Described for Registry {
    fn name(&self) -> Cow<'_, str> {
        Cow::from(&self.host)
    }

    fn row(&self) -> Row {
        let mark = |is_set: bool| if is_set { "yes" } else { "" };
        let behind = self.standbys_behind.iter().map(|address| format!("{address} (behind)"));
        let standbys: Vec<String> = self.standbys.iter().cloned().chain(behind).collect();
        Row::default()
            .with("NAME", &self.host)
            .with("DEFAULT", mark(self.default))
            .with("CACHE", mark(self.cache))
            .with("USER", &self.user)
            .with("MIRRORS", self.mirrors.join(","))
            .with("PLAIN HTTP", mark(self.plain_http))
            .with("UPDATED", Value::Age(self.updated))
            .with("PRIMARY", &self.primary)
            .with("STANDBYS", standbys.join(","))
    }
}
