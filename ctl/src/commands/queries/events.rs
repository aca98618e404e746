//! `wharf events`: prints what happened to the objects of the cluster.

use crate::{
    cli::{Events, Format},
    client::Client,
    failure::{Failure, Result},
    output::{ObjectPrinter, advise_wharf, time},
    steps::{events::concerns, lists},
    watch::{Update, Watch},
};
use futures::StreamExt;
use std::pin::pin;
use wharf_proto::v1::{Event, Kind, Object, object};

/// Number of events in a table, unless the user selects another number.
const DEFAULT_TAIL: usize = 30;

/// Prints recent events, and new ones with `--follow`.
///
/// # Errors
/// If the request fails.
pub(crate) async fn print_events(client: &Client, args: Events) -> Result<()> {
    let since = args.since.as_deref().map_or(Ok(0), time::parse_time).map_err(Failure::usage)?;
    let request = crate::names::select_stack(Kind::Event, args.stack.unwrap_or_default());
    let is_selected = |object: &Object| match &object.object {
        Some(object::Object::Event(event)) => {
            event.at >= since && matches_any_name(event, &args.names) && has_any_action(event, &args.action)
        }
        _ => false,
    };
    let is_table = matches!(args.output, Format::Table | Format::Wide);
    let default_tail = (is_table && args.since.is_none()).then_some(DEFAULT_TAIL);
    let tail = args.tail.or(default_tail).unwrap_or(usize::MAX);
    if args.follow {
        let mut updates = pin!(Watch::new(client, request).updates());
        let mut found = Vec::new();
        while let Some(Update::Set(event)) = updates.next().await.transpose()? {
            found.push(event);
        }
        found.retain(is_selected);
        let mut printer = ObjectPrinter::new(args.output);
        printer.print_list(&found[found.len().saturating_sub(tail)..])?;
        while let Some(update) = updates.next().await {
            if let Update::Set(event) = update?
                && is_selected(&event)
            {
                printer.print_change(&event)?;
            }
        }
        return Ok(());
    }
    let mut found = client.get(&request).await?;
    found.retain(is_selected);
    let selected = found.len();
    let shown = &found[selected.saturating_sub(tail)..];
    if args.tail.is_none() && shown.len() < selected {
        eprintln!(
            "the last {} of {selected} events; to show all, use: {}",
            shown.len(),
            advise_wharf(["events", "-n", &selected.to_string()])
        );
    }
    lists::print_list(shown, args.output)
}

/// Returns whether an event has one of the `actions`, or there are none. Hyphens can stand for spaces.
fn has_any_action(event: &Event, actions: &[String]) -> bool {
    let normalize = |action: &str| action.replace(' ', "-").to_lowercase();
    actions.is_empty() || actions.iter().any(|action| normalize(action) == normalize(&event.action))
}

/// Returns whether an event matches one of the `names` on the command line. Without names, all events match.
///
/// [`concerns`] compares one full name. This function also accepts a name without its stack, which matches in
/// all stacks: `web` matches `shop/web`.
fn matches_any_name(event: &Event, names: &[String]) -> bool {
    let without_stack = |name: &str| name.split_once('/').map(|(_, short_name)| short_name.to_owned());
    // To compare such short names, `concerns` also gets a copy of the event without the stack: the task
    // `shop/web.3` of `shop/web` becomes `web.3` of `web`. The copy has only the fields that `concerns`
    // needs.
    let short_event = without_stack(&event.name).map(|name| Event {
        name,
        service: without_stack(&event.service).unwrap_or_default(),
        kind: event.kind.clone(),
        ..Event::default()
    });
    names.is_empty()
        || names.iter().any(|name| {
            concerns(event, name) || short_event.as_ref().is_some_and(|event| concerns(event, name))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_match_the_names_of_objects_and_their_parents() {
        let event = |kind: &str, name: &str, service: &str| Event {
            kind: kind.to_owned(),
            name: name.to_owned(),
            service: service.to_owned(),
            ..Event::default()
        };
        let web = event("task", "shop/web.3", "shop/web");
        for (name, expected) in
            [("shop", true), ("shop/web", true), ("web", true), ("web.3", true), ("sho", false)]
        {
            assert_eq!(matches_any_name(&web, &[name.to_owned()]), expected, "{name}");
        }
        assert!(matches_any_name(&web, &[]));
        // An event that version 0.1.0 has stored lacks the service.
        assert!(matches_any_name(&event("task", "shop/web.3", ""), &["web".to_owned()]));
        // Names of services can contain dots.
        for app in [event("service", "shop/my.app", ""), event("task", "shop/my.app.1", "shop/my.app")] {
            for (name, expected) in
                [("shop/my", false), ("my", false), ("shop/my.app", true), ("my.app", true)]
            {
                assert_eq!(matches_any_name(&app, &[name.to_owned()]), expected, "{name}");
            }
        }
    }
}
