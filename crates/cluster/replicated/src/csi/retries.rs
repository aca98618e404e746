//! Exponential backoff for the calls to a CSI driver about one volume.
//!
//! A call that has failed permanently is only repeated when its inputs change. The delays are only in the
//! leader's memory, so a new leader repeats each call at once.

use super::{Call, ErrorKind};
use crate::state::State;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use wharf_model::{FileKind, Volume, VolumeSpec, ids::Timestamp};

/// First and longest delay.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(60);

/// Calls of a volume that were made and are still needed, by their purpose.
#[derive(Debug, Default)]
pub struct Retries(BTreeMap<String, Attempt>);

#[derive(Debug)]
struct Attempt {
    request: Request,
    delay: Duration,
    /// Time of the next attempt; `None` if the request has to change first.
    next: Option<Timestamp>,
}

/// Everything on which the result of a call depends. After a change, the call is made at once.
#[derive(Debug, PartialEq)]
struct Request {
    call: Call,
    spec: VolumeSpec,
    secret_versions: Vec<Arc<str>>,
}

impl Request {
    fn new(state: &State, volume: &Volume, call: &Call) -> Self {
        let secrets = volume.spec.csi.iter().flat_map(|spec| spec.secrets.values());
        let versions = secrets.filter_map(|name| Some(state.file(FileKind::Secret, name)?.current.clone()));
        Request { call: call.clone(), spec: volume.spec.clone(), secret_versions: versions.collect() }
    }
}

impl Retries {
    /// Returns the subset of a plan's calls that may be made now, and forgets calls that are no longer
    /// needed.
    pub fn select_due<'a>(
        &mut self,
        state: &State,
        volume: &Volume,
        calls: &'a [Call],
        now: Timestamp,
    ) -> Vec<&'a Call> {
        // An attempt is also forgotten if its request has changed, so that the call is due at once.
        self.0.retain(|purpose, attempt| {
            let call = calls.iter().find(|call| call.purpose == *purpose);
            call.is_some_and(|call| attempt.request == Request::new(state, volume, call))
        });
        let is_due = |attempt: &Attempt| attempt.next.is_some_and(|next| next <= now);
        let mut due: Vec<&Call> =
            calls.iter().filter(|call| self.0.get(&call.purpose).is_none_or(is_due)).collect();
        // Calls that were never made come first, then those that have been due for longest. So a call that
        // hangs each time does not starve the others.
        due.sort_by_key(|call| self.0.get(&call.purpose).map(|attempt| attempt.next));
        due
    }

    /// Records the end of a call that was planned for `state`, and doubles its delay. `error` is `None` after
    /// a success. A successful call is delayed, too, because a snapshot is requested repeatedly until it is
    /// complete.
    pub fn record(
        &mut self,
        state: &State,
        volume: &Volume,
        call: &Call,
        error: Option<ErrorKind>,
        now: Timestamp,
    ) {
        let delay = self.0.get(&call.purpose).map_or(FIRST_DELAY, |last| (last.delay * 2).min(MAX_DELAY));
        let is_permanent = matches!(error, Some(ErrorKind::Permanent | ErrorKind::Exists));
        let next = if is_permanent { None } else { Some(now.plus(delay)) };
        self.0.insert(
            call.purpose.clone(),
            Attempt { request: Request::new(state, volume, call), delay, next },
        );
    }
}
