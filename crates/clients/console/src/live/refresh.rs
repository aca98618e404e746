//! Keeps an open page up to date through its WebSocket.
//!
//! The loop renders the page, sends it if it differs from the last version, and waits for a change of the
//! objects that the page has asked to watch. While it waits, it forwards the CPU and memory readings of the
//! page's tasks.

use std::{sync::Arc, time::Duration};

use maud::{PreEscaped, html};
use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};
use wharf_client::watch::{Message, Subscription};
use wharf_proto::v1::GetRequest;

use super::{Output, usage::Meters};
use crate::{
    api::Visitor,
    html::layout,
    pages::{self, RetryHint, View},
    route::Route,
};

/// Shortest time between two loads.
const MIN_INTERVAL: Duration = Duration::from_millis(150);
/// Time after which a page is loaded again without a notification. Some changes, such as the free space of a
/// controller's disk, cause none.
const MAX_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a load is this many times as long as the load, up to twice `MAX_INTERVAL`. So a page of a
/// large and busy cluster cannot keep a controller busy.
const PAUSE_FACTOR: u32 = 4;
/// Delay before a watch that has ended is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Sends the page and its changes. Returns if the page should reconnect, possibly to another controller.
pub(super) async fn serve(visitor: &Visitor, route: &Route, output: &mut Output) {
    let changed = Arc::new(Notify::new());
    let mut meters = Meters::new();
    let mut sent = String::new();
    // The requests whose objects are watched, and one background task for each.
    let mut watched = Vec::new();
    let mut watches = JoinSet::new();
    loop {
        let started = Instant::now();
        let view = pages::load(visitor, route).await.unwrap_or_else(|status| View::from_error(&status));
        let page = html! { (layout::render_title(&view)) (layout::render_main(&view)) }.into_string();
        let pause = (started.elapsed() * PAUSE_FACTOR).clamp(MIN_INTERVAL, 2 * MAX_INTERVAL);
        if page != sent {
            output.send(PreEscaped(page.clone())).await;
            sent = page;
        }
        match view.retry_hint {
            RetryHint::Changes => {}
            // Returning closes the WebSocket, so the page connects again.
            RetryHint::OtherController => return sleep(RETRY_DELAY).await,
            RetryHint::Nothing => {
                // Stay connected but idle. A reconnect would only be refused again.
                drop((watches, meters));
                return std::future::pending().await;
            }
        }
        if view.watches != watched {
            watches.shutdown().await;
            watched = view.watches;
            for request in &watched {
                watches.spawn(watch(visitor.clone(), request.clone(), changed.clone()));
            }
        }
        meters.measure(visitor, &view.measured);
        let earliest = Instant::now() + pause;
        let latest = Instant::now() + MAX_INTERVAL;
        let mut due = std::pin::pin!(async {
            sleep_until(earliest).await;
            // The page is loaded again after a notification, and also after the timeout.
            let _ = tokio::time::timeout_at(latest, changed.notified()).await;
        });
        loop {
            tokio::select! {
                () = &mut due => break,
                reading = meters.next() => output.send(reading).await,
            }
        }
    }
}

/// Notifies `changed` of each change of the objects in `request`. A new watch begins with messages too, so a
/// change between the load of the page and the start of the watch is not missed.
async fn watch(visitor: Visitor, request: GetRequest, changed: Arc<Notify>) {
    let mut subscription = Subscription::new(&visitor.client(), request).with_interval(RETRY_DELAY);
    loop {
        // A failure is ignored here, because the next load of the page shows its reason.
        if let Ok(Message::Received(_) | Message::Closed(_)) = subscription.next().await {
            changed.notify_one();
        }
    }
}
