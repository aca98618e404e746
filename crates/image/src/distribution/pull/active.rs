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
    /// Set for a pull through the node's own Docker socket, which must not benefit from the cluster's logins.
    is_for_machine_users: bool,
}

/// Running pulls. They are driven by their callers, and are cancelled when no caller is left.
#[derive(Default)]
pub(crate) struct ActivePulls(Mutex<HashMap<PullKey, (WeakPull, Listeners)>>);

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
        active_pulls.retain(|_, (shared, _)| shared.upgrade().is_some());
        if let Some((shared, listeners)) = active_pulls.get(&key)
            && let Some(shared) = shared.upgrade()
        {
            if let Some(listener) = &options.progress {
                listeners.add(listener.clone());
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
            target: Mutex::new(name.digest().copied()),
            registry_error: None,
        };
        // With other policies, no usable local image exists at this point, so its tag need not be checked.
        let check_tag = options.policy == PullPolicy::Always;
        let shared = async move { pull.run(check_tag).await }.boxed().shared();
        if let Some(weak) = shared.downgrade() {
            active_pulls.insert(key, (weak, listeners));
        }
        shared
    }
}
