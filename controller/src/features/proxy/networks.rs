//! Loop of the leader that adds the nodes with a proxy to the overlay networks of routes, so that the proxies
//! can reach the tasks behind these routes.

use std::{
    sync::{Arc, Weak},
    time::Duration,
};

use crate::{
    core::{Core, propose::WriteError},
    leader::dispatcher::Sessions,
};

/// Interval at which the loop looks for new routes. A task needs about as long to start.
const INTERVAL: Duration = Duration::from_millis(200);

/// Runs while this controller leads.
pub(crate) async fn extend_networks(core: Arc<Core>, sessions: Arc<Sessions>) -> Result<(), WriteError> {
    // The dispatcher creates a new `Arc` whenever it derives the routes, so comparing pointers detects a
    // change.
    let mut handled = Weak::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let routing = sessions.with_dispatcher(|dispatcher, state, _| dispatcher.find_routing(state));
        if !handled.ptr_eq(&Arc::downgrade(&routing)) {
            handled = Arc::downgrade(&routing);
            let commands = routing.extend_networks(&core.published.state());
            core.proposer.propose_all(commands).await?;
        }
    }
}
