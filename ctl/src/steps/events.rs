//! Decides which events concern an object.

use wharf_proto::v1::{Event, Kind};

/// Returns whether an event is about the object with this full name or about a part of it: a service or task
/// of a stack, or a task of a service.
pub(crate) fn concerns(event: &Event, name: &str) -> bool {
    // A container that names its stack in a label is called `run/NAME`, so only the field `stack` shows where
    // it belongs.
    if !event.stack.is_empty()
        && event.stack == name
        && matches!(event.kind(), Some(Kind::Service | Kind::Task))
    {
        return true;
    }
    // In all other cases, the event's name begins with `name`, because names have the form
    // `STACK/SERVICE.SLOT`. For the task `shop/web.3`:
    //
    // * `shop/web.3` leaves no rest, so it is the object itself;
    // * `shop` leaves `/web.3`, so it is the object's stack;
    // * `shop/web` leaves `.3`. Names of services can contain dots, so `event.service` has to decide;
    // * `sho` leaves `p/web.3`, and does not match.
    let Some(rest) = event.name.strip_prefix(name) else { return false };
    let is_object_or_in_stack = rest.is_empty() || rest.starts_with('/');
    is_object_or_in_stack || event.service == name || is_old_task_event(event, rest)
}

/// Guesses whether a task's event belongs to a service, if version 0.1.0 has stored it without
/// the service. `rest` is what follows the service's name in the task's name: `.3` for `shop/web.3` and
/// `shop/web`. The guess is wrong for a task such as `shop/my.app.1` and the service `shop/my`.
fn is_old_task_event(event: &Event, rest: &str) -> bool {
    event.service.is_empty() && event.kind() == Some(Kind::Task) && rest.starts_with('.')
}
