//! Converts the key `x-wharf-route` to the equivalent label.

use std::collections::BTreeSet;

use indexmap::IndexMap;
use wharf_model::FileKind;
use wharf_routes::labels::{Labels, ROUTE_LABEL, add_password_file, check_short_route, create_www_route};

use super::{field::Field, mounts, stored_files::default_directory};
use crate::model::{FileUse, StoredFile};
use crate::report::Report;

/// Secrets of the service that has the routes. The proxies get only secrets that a service uses, so the
/// secret with a route's password is added to them.
pub(super) struct Secrets<'a> {
    pub(super) declared: &'a IndexMap<String, StoredFile>,
    pub(super) used: &'a mut Vec<FileUse>,
    /// Mount points that the service already uses.
    pub(super) targets: &'a mut BTreeSet<String>,
}

/// Parses one route, such as `shop.example.org:8080`, or a list of them. Appends them to the comma-separated
/// value of `ROUTE_LABEL` in `labels`.
pub(super) fn parse_routes(
    field: &Field<'_>,
    labels: &mut Labels,
    mut secrets: Secrets<'_>,
    report: &mut Report,
) {
    let list_items;
    let items = if field.is_list() {
        list_items = field.parse_non_empty_items(report);
        list_items.as_slice()
    } else if field.is_empty_value() {
        return;
    } else {
        std::slice::from_ref(field)
    };
    for item in items {
        let routes = if item.is_map() {
            parse_long_form(item, &mut secrets, report)
        } else {
            parse_short_form(item, report).map(|route| vec![route])
        };
        for route in routes.into_iter().flatten() {
            let label = labels.entry(ROUTE_LABEL.to_owned()).or_default();
            if !label.is_empty() {
                label.push(',');
            }
            label.push_str(&route);
        }
    }
}

fn parse_short_form(field: &Field<'_>, report: &mut Report) -> Option<String> {
    let text = field.parse_text(report)?;
    match check_short_route(text.trim()) {
        Ok(()) => Some(text.trim().to_owned()),
        Err(cause) => field.reject_with_hint(
            report,
            cause,
            "write the host name and the port of the container, such as shop.example.org:8080",
        ),
    }
}

/// Returns the route, followed by the one that redirects to it.
fn parse_long_form(field: &Field<'_>, secrets: &mut Secrets<'_>, report: &mut Report) -> Option<Vec<String>> {
    let object = field.parse_object(report)?;
    let Some(route) = object.field("route") else {
        return field.reject_with_hint(
            report,
            "the key route is missing",
            "add route: shop.example.org:8080",
        );
    };
    let route = parse_short_form(&route, report)?;
    let mut routes = vec![route.clone()];
    // An empty value, as from a variable that is not set, must not leave the site open.
    if let Some(field) = object.raw_field("password_secret") {
        let path = secrets.find_path(&field, report)?;
        routes[0] = add_password_file(&route, &path).map_err(|cause| field.error(report, cause)).ok()?;
    }
    if object.parse_flag("www", report) {
        routes.push(create_www_route(&route).map_err(|cause| field.error(report, cause)).ok()?);
    }
    Some(routes)
}

impl Secrets<'_> {
    /// Returns the path at which the service has the secret that `field` names.
    fn find_path(&mut self, field: &Field<'_>, report: &mut Report) -> Option<String> {
        let name = field.raw_text().unwrap_or_default();
        if !self.declared.contains_key(name) {
            // The value may be the password itself, so it is not repeated.
            return field.reject_with_hint(
                report,
                "this is not the name of a declared secret",
                "write site_password here, and at the top level: secrets: {site_password: {environment: SITE_PASSWORD}}",
            );
        }
        if let Some(used) = self.used.iter().find(|used| used.source == name) {
            return Some(used.target.clone());
        }
        let target = format!("{}{name}", default_directory(FileKind::Secret));
        mounts::reserve_target(field, &target, self.targets, report);
        self.used.push(FileUse {
            source: name.to_owned(),
            target: target.clone(),
            uid: None,
            gid: None,
            mode: None,
        });
        Some(target)
    }
}
