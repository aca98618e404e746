//! Parses and prints `x-wharf-allow`, which limits the published ports of a service to source addresses.

use std::collections::{BTreeMap, BTreeSet};

use wharf_model::{ALLOW_LABEL, AddressRange, AllowedSources, PortRange, SourceRule};

use super::field::{Field, Object};
use crate::model::{NetworkMode, Port, parse_port_range};
use crate::print::{Mapping, Print, Value};
use crate::report::Report;

const KEY: &str = "x-wharf-allow";
/// Word for all IPv4 and IPv6 addresses.
const EVERYBODY: &str = "everybody";

/// Parses the key of a service: the sources for all its ports, or a mapping from ports of the container to
/// their sources.
pub(super) fn parse_allowed_sources(
    service: &Object<'_>,
    network: &NetworkMode,
    ports: &[Port],
    report: &mut Report,
) -> AllowedSources {
    // Unlike for other keys, an empty value does not mean an absent key: a variable without a value must not
    // open the ports.
    let Some((.., field)) = service.entries().find(|(key, ..)| *key == KEY) else {
        return AllowedSources::default();
    };
    match network {
        NetworkMode::Host => {
            let hint = "with network_mode: host, the node's own firewall decides";
            field.error_hint(report, "limits only published ports", hint);
        }
        NetworkMode::Service(other) => {
            let hint = format!("set it on {other:?}, whose network this service shares");
            field.error_hint(report, "limits only the service's own published ports", hint);
        }
        _ if ports.is_empty() => {
            field.warn(report, "has no effect", "it limits published ports, and neither routes nor networks");
        }
        _ => {}
    }
    let rules = match field.as_object() {
        Some(mapping) if !field.is_empty_mapping() => parse_rules(&field, &mapping, ports, report),
        _ => vec![SourceRule::new(SourceRule::ALL_PORTS, parse_sources(&field, report))],
    };
    AllowedSources::new(rules).unwrap_or_else(|reason| {
        field.error(report, reason);
        AllowedSources::default()
    })
}

/// Checks the label `wharf.allow`, which the conversion prefers to the rules `of_key`. `labels` are those of
/// the service and of its container.
pub(super) fn check_label(
    service: &Field<'_>,
    labels: [&BTreeMap<String, String>; 2],
    of_key: &AllowedSources,
    ports: &[Port],
    report: &mut Report,
) {
    match AllowedSources::from_labels(labels[0], labels[1]) {
        Ok(None) => {}
        Ok(Some(_)) if ports.is_empty() => {
            let message = format!("its label {ALLOW_LABEL} has no effect");
            service.warn(report, &message, "it limits only the service's own published ports");
        }
        Ok(Some(of_label)) => {
            let differs = |port: &Port| of_label.find_limit(port.target) != of_key.find_limit(port.target);
            if !of_key.is_empty() && ports.iter().any(differs) {
                let message = format!("{KEY} and the label {ALLOW_LABEL} allow different addresses");
                service.error_hint(report, message, "keep only the label");
            }
        }
        Err(reason) => service.error(report, reason),
    }
}

/// Parses a mapping such as `{22: 10.0.0.0/8, 80: everybody}`. Each key must be a container port or range
/// that is published, and each published port must have a rule.
fn parse_rules(
    field: &Field<'_>,
    mapping: &Object<'_>,
    ports: &[Port],
    report: &mut Report,
) -> Vec<SourceRule> {
    let mut rules = Vec::new();
    for (key, _, value) in mapping.entries() {
        let Some(targets) = parse_published_targets(key, ports) else {
            let hint = "name the port of the container, without a protocol: 22 for \"2222:22/tcp\"";
            value.error_hint(report, "the service publishes no such port", hint);
            continue;
        };
        rules.push(SourceRule::new(targets, parse_sources(&value, report)));
    }
    let lacks_rule = |port: &&Port| !rules.iter().any(|rule| rule.targets.numbers().contains(&port.target));
    if let Some(Port { target, .. }) = ports.iter().find(lacks_rule) {
        let hint = format!("add {target} with its addresses, or {target}: {EVERYBODY}");
        field.error_hint(report, format_args!("does not say who may connect to port {target}"), hint);
    }
    rules
}

/// Parses the key of a rule. Returns `None` if it is invalid or contains no container port of `ports`.
fn parse_published_targets(key: &str, ports: &[Port]) -> Option<PortRange> {
    let targets = parse_port_range(key).ok().filter(|targets| targets.first > 0)?;
    let is_published = ports.iter().any(|port| targets.numbers().contains(&port.target));
    // For a service without ports, `parse_allowed_sources` has already reported the whole key.
    (is_published || ports.is_empty()).then_some(targets)
}

/// Parses one source or a list of them.
fn parse_sources(field: &Field<'_>, report: &mut Report) -> BTreeSet<AddressRange> {
    let mut sources = BTreeSet::new();
    let mut add_source = |item: &Field<'_>, report: &mut Report| match item.raw_text() {
        Some(EVERYBODY) => sources.extend(AddressRange::EVERYBODY),
        _ => match item.parse_non_empty_text(report).map(|text| text.parse::<AddressRange>()) {
            Some(Ok(range)) => {
                sources.insert(range);
            }
            Some(Err(reason)) => item.error(report, reason),
            None => {}
        },
    };
    if field.is_list() {
        for item in field.parse_non_empty_items(report) {
            add_source(&item, report);
        }
    } else {
        add_source(field, report);
    }
    sources
}

impl Print for AllowedSources {
    fn print(&self) -> Value {
        let list = |rule: &SourceRule| Vec::from_iter(rule.sources.iter().map(AddressRange::to_string));
        match self.rules() {
            [] => Value::Null,
            [rule] if rule.targets == SourceRule::ALL_PORTS => list(rule).print(),
            rules => {
                let mut mapping = Mapping::default();
                for rule in rules {
                    mapping = mapping.with(&rule.targets.to_string(), &list(rule));
                }
                mapping.into()
            }
        }
    }
}
