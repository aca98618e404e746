//! Describes the services that lack replicas after a drain.

use wharf_proto::v1::StrandedService;

/// Adds the services of `more` that `shortfalls` does not name yet.
pub fn join_shortfalls(
    mut shortfalls: Vec<StrandedService>,
    more: Vec<StrandedService>,
) -> Vec<StrandedService> {
    for shortfall in more {
        if shortfalls.iter().all(|known| known.service != shortfall.service) {
            shortfalls.push(shortfall);
        }
    }
    shortfalls
}

/// Returns the part of a drain's last line that names the services which lose tasks; empty if none does.
pub fn summarize_impact(stranded: &[StrandedService]) -> String {
    let effects = Vec::from_iter(stranded.iter().map(
        |StrandedService { service, tasks, running, is_idle, .. }| match running {
            _ if *is_idle => format!("{service} cannot start without it"),
            0 => format!("{service} is down"),
            _ => format!("{service} lacks {}", count_tasks(*tasks as usize)),
        },
    ));
    if effects.is_empty() { String::new() } else { format!(", but {}", effects.join(", ")) }
}

/// Returns a text such as `2 tasks`.
pub fn count_tasks(tasks: usize) -> String {
    if tasks == 1 { "1 task".to_owned() } else { format!("{tasks} tasks") }
}
