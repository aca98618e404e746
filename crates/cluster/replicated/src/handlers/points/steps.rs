//! Records the end of a step of a point. News that does not fit the present step is ignored, so a former
//! leader's command, or a repeated one, changes nothing.

use super::{create_event, find_lost_task, stop_prepared_tasks};
use crate::{
    command::PointNews,
    event::Event,
    handlers::rules::{Handler, Rules},
    state::State,
};
use wharf_model::{
    DataId, DataRecord, Gap, PointStep, ReleaseOutcome, RestorePoint, ReturnObstacle, Stack, Stop,
    level::Level,
    planted_bugs::{self, Bug},
};

pub(crate) fn advance<'a>(stack: &'a str, name: &'a str, news: &'a PointNews) -> Handler<'a> {
    let is_inspection = matches!(news, PointNews::Inspected { .. });
    let level = if is_inspection { Level::COMPLETE_POINTS } else { Level::RESTORE_POINTS };
    Rules::for_controllers(level).with_events(move |state| {
        let Some(stack) = state.find_point_owner(stack) else { return Vec::new() };
        let found = stack.list_points().find(|(_, point)| point.name == name);
        let Some((release, earlier)) = found else { return Vec::new() };
        let Some(mut point) = apply_news(state, stack, earlier, news) else { return Vec::new() };
        if point.step != earlier.step {
            point.since = state.now();
        }
        let mut events = Vec::new();
        if earlier.is_quiet && !point.is_quiet {
            events.extend(stop_prepared_tasks(state, stack, earlier));
        }
        // Neither version may start on data that is half replaced.
        if matches!(news, PointNews::Stranded { .. }) {
            let stop = Some(Stop { since: state.now(), timeout: None });
            let members = state.services_of(&stack.name).filter(|own| point.interrupts(&own.name.service));
            events.extend(members.map(|service| Event::ServiceSwitched { id: service.id, stop }));
        }
        let failure = (point.failure != earlier.failure).then(|| Event::ReleaseEnded {
            stack: stack.name.as_str().into(),
            number: release.number,
            outcome: ReleaseOutcome::Failed,
            reason: point.failure.clone(),
        });
        events.push(create_event(stack, release.number, point));
        events.extend(failure);
        events
    })
}

/// Returns the point after the news, or `None` if the news does not fit.
fn apply_news(
    state: &State,
    stack: &Stack,
    earlier: &RestorePoint,
    news: &PointNews,
) -> Option<RestorePoint> {
    use PointStep::{
        Cancelled, Expired, Failed, Open, Preparing, Replacing, Skipped, Starting, Stopping, Taking,
    };
    let mut point = earlier.clone();
    let is_return = point.restores.is_some();
    match (news, earlier.step) {
        (PointNews::Prepared { left_out }, Preparing) => end_preparation(&mut point, left_out),
        (PointNews::Stopped, Stopping) => {
            let lost = find_lost_task(state, stack, &point).map(|name| ReturnObstacle::LostTask(name.into()));
            point.obstacle = point.obstacle.take().or(lost);
            point.step = Taking;
        }
        (PointNews::Taken, Taking) => {
            point.taken = Some(state.now());
            for entry in &mut point.data {
                let writers = state.find_data(&entry.data).into_iter().flat_map(DataRecord::list_writers);
                entry.writers = writers.filter(|writer| writer.node == entry.node).cloned().collect();
            }
            point.step = match (is_return, point.is_quiet) {
                (true, _) if planted_bugs::is_active(Bug::StartedBeforeReturn) => Starting,
                (true, _) => Replacing,
                (false, true) => Starting,
                (false, false) => Open,
            };
        }
        (PointNews::Replaced, Replacing) => point.step = Starting,
        (PointNews::Admitted, Starting) => point.step = Open,
        (PointNews::Failed { reason }, Preparing | Stopping | Taking | Replacing) => {
            let subject =
                if is_return { "the data could not return" } else { "the restore point has failed" };
            point.failure = format!("{subject}: {reason}");
            point.taken = None;
            point.step = Failed;
        }
        // The data that was set aside stays.
        (PointNews::Stranded { reason }, Replacing) => {
            point.failure =
                format!("the data has returned only in part, so the services are stopped: {reason}");
            point.step = Open;
        }
        (PointNews::Settled, Open) if !point.is_settled => point.is_settled = true,
        (PointNews::Inspected { is_incomplete }, Open) if point.is_incomplete != Some(*is_incomplete) => {
            point.is_incomplete = Some(*is_incomplete);
        }
        (PointNews::Expired, Open) => point.step = Expired,
        (PointNews::Deleted, Failed | Cancelled | Skipped | Expired) if !point.data.is_empty() => {
            point.data.clear();
        }
        _ => return None,
    }
    Some(point)
}

fn end_preparation(point: &mut RestorePoint, left_out: &[(DataId, String)]) {
    for (data, reason) in left_out {
        let limit = point.data.iter().find(|entry| entry.data == *data).and_then(|entry| entry.size_limit);
        if let Some(limit) = limit {
            point.data.retain(|entry| entry.data != *data);
            point.gaps.push((data.clone(), Gap::TooLarge(limit)));
            point.omissions.push(format!("{data}: {reason}"));
            if point.affects(data) {
                point.obstacle.get_or_insert_with(|| ReturnObstacle::Uncovered(data.clone()));
            }
        }
    }
    point.is_quiet &= point.obstacle.is_none() || point.restores.is_some();
    point.step = match (point.data.is_empty(), point.is_quiet) {
        (true, _) => PointStep::Skipped,
        (false, true) => PointStep::Stopping,
        (false, false) => PointStep::Taking,
    };
}
