//! Suggests the right names in errors about misspelled ones: "did you mean shop/web?", and warns about new
//! volumes whose names look misspelled.

use crate::{
    client::{Client, list_request},
    failure::Failure,
    output,
};
use std::time::Duration;
use wharf_compose::{find_misspelt, find_similar};
use wharf_proto::{kinds::KINDS, v1::Kind};

/// Timeout of the request for the existing names, after a command has failed.
const LIST_TIMEOUT: Duration = Duration::from_secs(2);
/// For the kind that an error names as missing, the kinds among whose objects a similar name is searched. For
/// all other kinds, only objects of the same kind are searched.
const RELATED_KINDS: [(&str, &[Kind]); 3] = [
    ("service or task", &[Kind::Service, Kind::Task, Kind::Stack]),
    ("task", &[Kind::Task, Kind::Service, Kind::Stack]),
    ("stack", &[Kind::Stack, Kind::Service]),
];

/// Adds the most similar existing name to a failure about a missing object.
pub(crate) async fn add_suggestion(client: &Client, mut failure: Failure) -> Failure {
    let Some(kinds) = find_kinds(&failure) else { return failure };
    let mut existing: Vec<(Kind, String)> = Vec::new();
    for kind in kinds {
        let request = list_request(*kind);
        // The suggestion is optional, so errors are ignored.
        if let Ok(Ok(found)) = tokio::time::timeout(LIST_TIMEOUT, client.get(&request)).await {
            existing.extend(found.iter().map(|object| (*kind, output::object_name(object))));
        }
    }
    failure.message.push_str(&suggest_name(&failure.cause.missing_name, &existing));
    failure
}

/// Warns about volumes that do not exist yet, but whose names differ only by a typing error from existing
/// ones. A service that uses such a volume would start without its data.
pub(crate) async fn warn_about_new_volumes(client: &Client, names: &[&str]) {
    if names.is_empty() {
        return;
    }
    // The warnings are optional, so errors are ignored.
    let request = list_request(Kind::Volume);
    let Ok(Ok(found)) = tokio::time::timeout(LIST_TIMEOUT, client.get(&request)).await else { return };
    let existing: Vec<String> = found.iter().map(output::object_name).collect();
    for name in names.iter().filter(|name| !existing.iter().any(|existing| existing == *name)) {
        if let Some(similar) = find_misspelt(name, existing.iter().map(String::as_str)) {
            eprintln!("warning: volume {name} is new, and will be empty; did you mean {similar}?");
        }
    }
}

/// Returns the end of an error message about the missing object `name`:
///
/// * "; shop is a stack", if an object of another kind has exactly this name
/// * "; did you mean shop/web?", if a name is similar
/// * an empty text otherwise
fn suggest_name(name: &str, existing: &[(Kind, String)]) -> String {
    if let Some((kind, _)) = existing.iter().find(|(_, existing)| existing == name) {
        return format!("; {name} is a {}", kind.word());
    }
    let names: Vec<String> = existing.iter().map(|(_, name)| name.clone()).collect();
    find_similar_name(name, &names).map_or_else(String::new, |similar| format!("; did you mean {similar}?"))
}

/// Returns the kinds to suggest names of, if the cause of a failure is a missing object.
fn find_kinds(failure: &Failure) -> Option<&'static [Kind]> {
    let missing_kind = failure.cause.missing_kind.as_str();
    if let Some((_, kinds)) = RELATED_KINDS.into_iter().find(|(name, _)| *name == missing_kind) {
        return Some(kinds);
    }
    let description = KINDS.iter().find(|kind| kind.is_found_by_name() && kind.name == missing_kind)?;
    Some(std::slice::from_ref(&description.kind))
}

/// Returns the full name that is most similar to `name`. If `name` has no stack, names are compared without
/// their stacks.
fn find_similar_name<'a>(name: &str, existing: &'a [String]) -> Option<&'a str> {
    let without_stack = |full: &'a str| full.split_once('/').map_or(full, |(_, short)| short);
    if name.contains('/') {
        return find_similar(name, existing.iter().map(String::as_str));
    }
    let similar = find_similar(name, existing.iter().map(|full| without_stack(full)))?;
    existing.iter().map(String::as_str).find(|full| without_stack(full) == similar)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Status;
    use wharf_proto::v1::Cause;

    #[test]
    fn the_missing_object_is_taken_from_the_cause() {
        let find = |failure: Failure| Some((find_kinds(&failure)?[0], failure.cause.missing_name));
        assert_eq!(find(Failure::missing("node", "a11")), Some((Kind::Node, "a11".to_owned())));
        assert_eq!(find(Failure::missing("service or task", "web")), Some((Kind::Service, "web".to_owned())));
        assert_eq!(find(Failure::missing("service", "cache")), Some((Kind::Service, "cache".to_owned())));
        assert_eq!(find(Failure::missing("file", "a")), None);
        let external = Cause::missing("volume", "daat").attach(Status::failed_precondition("any text"));
        assert_eq!(find(external.into()), Some((Kind::Volume, "daat".to_owned())));
        assert_eq!(find(Failure::not_found("there is no node a1")), None);
    }

    #[test]
    fn the_suggestion_is_a_full_name() {
        let existing = ["shop/web", "shop/database", "blog/web"].map(str::to_owned);
        assert_eq!(find_similar_name("shp/web", &existing), Some("shop/web"));
        assert_eq!(find_similar_name("databse", &existing), Some("shop/database"));
        assert_eq!(find_similar_name("queue", &existing), None);
    }

    #[test]
    fn the_same_name_is_not_suggested() {
        let existing = [(Kind::Service, "shop/web".to_owned()), (Kind::Stack, "shop".to_owned())];
        assert_eq!(suggest_name("shop", &existing), "; shop is a stack");
        assert_eq!(suggest_name("shop/wep", &existing), "; did you mean shop/web?");
        assert_eq!(suggest_name("queue", &existing), "");
    }
}
