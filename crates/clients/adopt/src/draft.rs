//! Input and unfinished result of the translation of one project.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use crate::api::{Container, Pairs, find_value};
use crate::model::{Content, Host, Proxy, Stack, Survey};
use crate::projects::Project;

/// Surroundings of a project.
pub(crate) struct Context<'a> {
    pub(crate) survey: &'a Survey,
    pub(crate) host: &'a Host,
    /// All projects of the host.
    pub(crate) projects: &'a [Project<'a>],
    pub(crate) proxies: &'a [Proxy],
}

impl Context<'_> {
    /// Returns whether Wharf's proxy replaces a container.
    pub(crate) fn is_replaced(&self, container: &Container) -> bool {
        self.proxies.iter().any(|proxy| proxy.is_replaced && proxy.id == container.id)
    }
}

/// A project on its way to a stack.
pub(crate) struct Draft<'a> {
    pub(crate) context: &'a Context<'a>,
    pub(crate) project: &'a Project<'a>,
    /// The project in the user's files, if they can be loaded.
    pub(crate) own: Option<&'a wharf_compose::Project>,
    pub(crate) stack: Stack,
    /// Top-level sections of the Compose file, such as `volumes`.
    pub(crate) sections: BTreeMap<&'static str, Map<String, Value>>,
    /// Files beside the Compose file.
    pub(crate) files: BTreeMap<String, Content>,
    /// Services that must stay on their node for a reason that their settings do not show.
    pub(crate) tied_services: BTreeSet<String>,
}

impl<'a> Draft<'a> {
    /// Adds a sentence on something that behaves differently.
    pub(crate) fn note(&mut self, note: String) {
        if !self.stack.notes.contains(&note) {
            self.stack.notes.push(note);
        }
    }

    /// Adds a sentence on something that can do harm.
    pub(crate) fn warn(&mut self, warning: String) {
        if !self.stack.warnings.contains(&warning) {
            self.stack.warnings.push(warning);
        }
    }

    /// Adds a reason why the project cannot move.
    pub(crate) fn refuse(&mut self, reason: String) {
        if !self.stack.refusals.contains(&reason) {
            self.stack.refusals.push(reason);
        }
    }

    pub(crate) fn declare(&mut self, section: &'static str, key: &str, settings: impl Into<Value>) {
        self.sections.entry(section).or_default().insert(key.to_owned(), settings.into());
    }

    /// Finds the user's declaration of a volume by its full name.
    pub(crate) fn find_own_volume(&self, name: &str) -> Option<&'a wharf_compose::Volume> {
        self.own?.volumes.values().find(|volume| volume.name == name)
    }

    /// Finds the user's declaration of a network by its full name.
    pub(crate) fn find_own_network(&self, name: &str) -> Option<&'a wharf_compose::Network> {
        self.own?.networks.values().find(|network| network.name == name)
    }

    /// Returns whether a network's subnet is the user's choice, and so stays.
    pub(crate) fn has_chosen_subnet(&self, network: &str) -> bool {
        self.find_own_network(network).is_some_and(|own| !own.external && own.subnet.is_some())
            || crate::docker::has_fixed_address(self.context.host, network)
    }

    /// Returns the key of a volume or a network in the file: the one that the project has given it, unless
    /// another has that as its name. `find_labels` returns the labels of the one with a name.
    pub(crate) fn choose_key(
        &self,
        name: &str,
        key_label: &str,
        find_labels: impl Fn(&str) -> Option<&'a Pairs>,
    ) -> String {
        let Some(labels) = find_labels(name) else { return name.to_owned() };
        let key = find_value(labels, key_label);
        let is_own = find_value(labels, "com.docker.compose.project") == self.project.name;
        let is_free = !key.is_empty() && find_labels(key).is_none();
        String::from(if is_own && is_free { key } else { name })
    }
}
