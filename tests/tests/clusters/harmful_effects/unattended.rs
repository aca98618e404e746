//! The ways in that nobody watches.

use serde_json::Value;
use wharf_tests::{GitRepository, GitServer, wait_until};

use super::{
    Effect, Way,
    shop::{Project, Shop},
};

/// Commits to a repository that the stack follows.
pub struct Git<'a> {
    shop: &'a Shop,
    repository: GitRepository,
    _server: GitServer,
}

impl<'a> Git<'a> {
    /// Deploys the stack from a new repository.
    pub fn follow(shop: &'a Shop) -> Self {
        let server = GitServer::start(&shop.cluster);
        let repository = server.create("shop");
        shop.write_project(&repository.0, &Project::default());
        let commit = repository.commit(&[]);
        let (url, token) = (server.http_url("shop"), server.token_file());
        shop.cluster.run_line(&format!("source add shop {url} --token-file {token} --interval 1s"));
        let git = Git { shop, repository, _server: server };
        let deployment = git.wait_for_end(&commit);
        assert_eq!(deployment["state"], "deployed", "{deployment:#}");
        shop.wait_for_writes();
        git
    }

    fn wait_for_end(&self, commit: &str) -> Value {
        let read = || {
            let source = self.shop.cluster.read_json(&["get", "sources", "shop"]);
            source[0]["stacks"][0]["deployments"][0].clone()
        };
        wait_until("the deployment has ended", 120, read, |deployment| {
            deployment["commit"] == commit
                && deployment["state"] != "preparing"
                && deployment["state"] != "deploying"
        })
    }
}

impl Way for Git<'_> {
    fn attempt(&self, effect: Effect) -> Vec<String> {
        self.shop.write_project(&self.repository.0, &Project::with(effect));
        vec![self.wait_for_end(&self.repository.commit(&[])).to_string()]
    }
}

/// Services that follow the tags of their images.
pub struct Updates<'a>(pub &'a Shop);

impl Way for Updates<'_> {
    fn attempt(&self, effect: Effect) -> Vec<String> {
        let follow = |range: &str| format!("x-wharf-update: {{follow: '{range}', interval: 1s}},");
        let safe = Project::default();
        self.0.deploy(&match effect {
            Effect::EarlierImage => Project { database_keys: follow(">=17.0 <17.5"), ..safe },
            Effect::DataLeftBehind => Project { application_keys: follow("*"), ..safe },
            Effect::NoRoomForPoint => Project { database_keys: follow("17"), ..safe },
            _ => Project { database_keys: follow("*"), ..safe },
        });
        if effect == Effect::EarlierImage {
            let read = || self.0.cluster.read_json(&["get", "service", "shop/db"])[0]["image_update"].clone();
            wait_until("the registry was asked", 120, read, |update| update["stage"] == "current");
        }
        Vec::new()
    }
}
