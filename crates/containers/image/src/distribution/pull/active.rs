//! Shares a running pull between all callers that request the same image.

use std::collections::HashMap;

use futures::FutureExt;
use futures::future::{BoxFuture, Shared, WeakShared};
use parking_lot::Mutex;

use crate::distribution::progress::Listeners;
use crate::distribution::pull::{Pull, PullOptions, PullPolicy, PullResult};
use crate::formats::digest::Digest;
use crate::formats::platform::Platform;
use crate::formats::reference::ImageName;
use crate::images::Images;
use crate::registry::Credentials;

type SharedPull = Shared<BoxFuture<'static, PullResult>>;
type WeakPull = WeakShared<BoxFuture<'static, PullResult>>;

/// Parameters that must be equal for callers to share a running pull.
#[derive(PartialEq, Eq, Hash)]
struct PullKey {
    name: ImageName,
    platform: Platform,
    policy: PullPolicy,
    /// Fingerprint of the credentials, so that the key contains no password.
    credentials: Option<Digest>,
    /// Set for a pull that a local user requests through the node's own Docker socket. Such a pull may not
    /// use the registry logins of the cluster, so it must not join a pull that does.
    is_for_machine_users: bool,
}

/// Running pulls. They are driven by their callers, and are cancelled when no caller is left.
#[derive(Default)]
pub(crate) struct ActivePulls(Mutex<HashMap<PullKey, ActivePull>>);

struct ActivePull {
    /// Weak reference, so that this entry does not keep the pull alive.
    future: WeakPull,
    /// Receivers of the pull's progress. Each caller that joins can add one.
    listeners: Listeners,
}

impl Images {
    /// Returns the running pull of this image, or starts one.
    pub(super) fn join_or_start_pull(
        &self,
        name: &ImageName,
        platform: &Platform,
        options: &PullOptions,
    ) -> SharedPull {
        let key = PullKey {
            name: name.clone(),
            platform: platform.clone(),
            policy: options.policy,
            credentials: options.credentials.as_ref().map(Credentials::fingerprint),
            is_for_machine_users: self.is_for_machine_users(),
        };
        let mut active_pulls = self.inner.active_pulls.0.lock();
        // Removes the pulls that have ended or were cancelled.
        active_pulls.retain(|_, active| active.future.upgrade().is_some());
        if let Some(active) = active_pulls.get(&key)
            && let Some(shared) = active.future.upgrade()
        {
            if let Some(listener) = &options.progress {
                active.listeners.add(listener.clone());
            }
            return shared;
        }
        let listeners = Listeners::default();
        if let Some(listener) = &options.progress {
            listeners.add(listener.clone());
        }
        let pull = Pull {
            images: self.clone(),
            name: name.clone(),
            // If the registry has mirrors, the pull replaces this name with the one in a mirror.
            source: name.clone(),
            platform: platform.clone(),
            credentials: options.credentials.clone(),
            listeners: listeners.clone(),
            sharing: options
                .neighbours
                .clone()
                .map(|neighbours| self.inner.sharing_pulls.add(name.clone(), neighbours)),
            // A name with a digest needs no resolving.
            target: Mutex::new(name.digest().copied()),
            registry_error: None,
        };
        // Only with `Always` can a usable local image exist here, whose tag has to be checked. With other
        // policies, `Images::pull` has returned that image already.
        let check_tag = options.policy == PullPolicy::Always;
        let shared = async move { pull.run(check_tag).await }.boxed().shared();
        if let Some(future) = shared.downgrade() {
            active_pulls.insert(key, ActivePull { future, listeners });
        }
        shared
    }
}
