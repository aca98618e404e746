//! Orders the tasks of a pool for one attempt of a request: by their place, and by round robin within it.

use crate::control::Proximity;

/// Returns all tasks, the best first. `ranked` has the nearest tasks first, and `turn` counts the attempts of
/// all requests.
///
/// A request begins further out once it has failed as often as there are nearer tasks. The marks of failed
/// tasks would not do that: they can expire while the request waits for the next connection.
pub fn list_candidates<T>(
    ranked: &[(Proximity, T)],
    failures: usize,
    turn: usize,
) -> impl Iterator<Item = &T> {
    let mut places = [Proximity::Node, Proximity::Site, Proximity::Anywhere];
    if let Some((first, _)) = ranked.get(failures) {
        let used_up = places.partition_point(|place| place > first);
        places.rotate_left(used_up);
    }
    places.into_iter().flat_map(move |place| {
        let start = ranked.partition_point(|(other, _)| *other > place);
        let end = ranked.partition_point(|(other, _)| *other >= place);
        let (before, after) = ranked[start..end].split_at(turn.checked_rem(end - start).unwrap_or(0));
        after.iter().chain(before).map(|(_, task)| task)
    })
}
