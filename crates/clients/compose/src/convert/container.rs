//! Converts the tmpfs options, the platform and the shared namespaces of a Compose service.

use super::{cluster, compose};

/// Returns the options of a tmpfs for `mount -o`, without options that have no effect there.
pub(super) fn tmpfs_options(tmpfs: &compose::Tmpfs) -> Vec<String> {
    // `ro` is stored in the field `read_only` of the mount. Nodes always mount a tmpfs with `noexec`,
    // `nosuid` and `nodev`, unless an option such as `exec` replaces them.
    const OMITTED: [&str; 6] = ["defaults", "rw", "ro", "noexec", "nosuid", "nodev"];
    let flags = tmpfs.flags.iter().filter(|flag| !OMITTED.contains(&flag.as_str())).cloned();
    let owner = tmpfs.uid.map(|uid| format!("uid={uid}"));
    flags.chain(owner).chain(tmpfs.gid.map(|gid| format!("gid={gid}"))).collect()
}

/// Parses a platform such as `linux/amd64`. `linux` alone matches every node, and returns `None`. The Compose
/// parser has removed the variant, as in `linux/arm64/v8`.
pub(super) fn parse_platform(text: &str) -> Option<cluster::Platform> {
    let (os, architecture) = text.split_once('/')?;
    Some(cluster::Platform { os: os.to_owned(), architecture: architecture.to_owned() })
}

/// Returns the services whose namespaces the tasks of a service share.
pub(super) fn shared_namespaces(service: &compose::Service) -> cluster::SharedNamespaces {
    cluster::SharedNamespaces {
        network: match &service.network {
            compose::NetworkMode::Service(name) => Some(name.clone()),
            _ => None,
        },
        ..service.container.shared_namespaces.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{tests::load_project, to_stack_spec},
        *,
    };
    use cluster::{NetworkMode, StackSpec};

    #[test]
    fn shared_namespaces_refer_to_their_service() {
        let mut project = load_project("name: shop\nservices:\n  vpn: {image: a}\n  app: {image: a}\n");
        let vpn = || "vpn".to_owned();
        let app = project.services.get_mut("app").unwrap();
        app.network = compose::NetworkMode::Service(vpn());
        app.container.shared_namespaces.ipc = Some(vpn());
        app.container.shared_namespaces.pid = Some(vpn());
        let restart =
            cluster::Dependency { condition: cluster::Condition::Healthy, required: true, restart: true };
        app.depends_on.insert(vpn(), restart);
        let stack = to_stack_spec(&project).unwrap();
        let container = &stack.services["app"].template.container;
        assert_eq!(
            container.shared_namespaces,
            cluster::SharedNamespaces { network: Some(vpn()), ipc: Some(vpn()), pid: Some(vpn()) }
        );
        assert_eq!((&container.network_mode, container.networks.len()), (&NetworkMode::None, 0));
        assert!(
            !stack.services["app"].depends_on["vpn"].restart,
            "a task that shares namespaces is always replaced with their owner"
        );

        // The spec does not change when it is sent to the controller. The controller adds missing
        // dependencies, and rejects unknown services.
        let received = |stack: &StackSpec| StackSpec::try_from(wharf_proto::v1::StackSpec::from(stack));
        assert_eq!(received(&stack).unwrap(), stack);
        let mut unordered = stack.clone();
        unordered.services.get_mut("app").unwrap().depends_on.clear();
        assert!(received(&unordered).unwrap().services["app"].depends_on.contains_key("vpn"));
        unordered.services.remove("vpn");
        let error = received(&unordered).unwrap_err().to_string();
        assert!(error.contains("vpn, which is not a service of this stack"), "{error}");
    }
}
