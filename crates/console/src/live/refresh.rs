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

/// Shortest and longest time between two loads. Some changes, such as the free space of a controller's disk,
/// cause no notification.
const MIN_INTERVAL: Duration = Duration::from_millis(150);
const MAX_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a load is at least this many times as long as the load. So a page of a large and busy
/// cluster cannot keep a controller busy.
const PAUSE_FACTOR: u32 = 4;
/// Delay before a watch that has ended is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Sends the page and its changes. Returns if the page should reconnect, possibly to another controller.
pub(super) async fn serve(visitor: &Visitor, route: &Route, output: &mut Output) {
    let changed = Arc::new(Notify::new());
    let mut meters = Meters::new();
    let mut sent = String::new();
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
            // The page connects again.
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
            // A timeout is as good as a notification.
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

/// Notifies of each change. The first messages of a watch cover the time since the page was loaded.
async fn watch(visitor: Visitor, request: GetRequest, changed: Arc<Notify>) {
    let mut subscription = Subscription::new(&visitor.client(), request).with_interval(RETRY_DELAY);
    loop {
        // The next load shows the reason of a failure.
        if let Ok(Message::Received(_) | Message::Closed(_)) = subscription.next().await {
            changed.notify_one();
        }
    }
}
