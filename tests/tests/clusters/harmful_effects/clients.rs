//! The ways in that answer their user.

use wharf_tests::{Console, Docker};

use super::{
    Effect, Way,
    shop::{Project, Shop, join_output},
};

/// `wharf apply`, and the commands that make a single change.
pub struct CommandLine<'a>(pub &'a Shop);

impl Way for CommandLine<'_> {
    fn attempt(&self, effect: Effect) -> Vec<String> {
        let (shop, project) = (self.0, Project::with(effect));
        let [database, application] =
            [project.database, project.application].map(|name| shop.name_image(name));
        let lines = match effect {
            Effect::EarlierImage | Effect::MajorVersion => {
                vec![format!("update shop/db --yes --image {database}")]
            }
            Effect::DataLeftBehind => vec![format!("update shop/app --yes --image {application}")],
            Effect::SecondDatabase => {
                vec!["scale shop/db=2".to_owned(), format!("run --detach -v shop_data:/data {database}")]
            }
            _ => Vec::new(),
        };
        let mut answers = vec![shop.run_in(&project, "apply --yes")];
        answers.extend(lines.iter().map(|line| shop.run(line)));
        answers
    }
}

/// `wharf compose`.
pub struct Compose<'a>(pub &'a Shop);

impl Way for Compose<'_> {
    fn attempt(&self, effect: Effect) -> Vec<String> {
        let mut answers = vec![self.0.run_in(&Project::with(effect), "compose up -d")];
        if effect == Effect::SecondDatabase {
            let lines = ["compose up -d --scale db=2", "compose run -d db"];
            answers.extend(lines.map(|line| self.0.run_in(&Project::default(), line)));
        }
        answers
    }
}

/// The editor and the buttons of the console.
pub struct Pages<'a> {
    shop: &'a Shop,
    console: Console<'a>,
}

impl<'a> Pages<'a> {
    pub fn open(shop: &'a Shop) -> Self {
        Pages { shop, console: Console::open(&shop.cluster) }
    }

    /// Asks for the plan of a text, and applies that plan.
    fn deploy(&self, fields: &[&str]) -> String {
        let plan = self.console.post("plan", fields);
        let hidden = ["version", "fingerprint"].map(|name| {
            let (_, rest) =
                plan.split_once(&format!("name=\"{name}\" value=\"")).unwrap_or_else(|| panic!("{plan}"));
            format!("{name}={}", rest.split('"').next().unwrap())
        });
        self.console.post("apply", &[fields, &[hidden[0].as_str(), hidden[1].as_str()]].concat())
    }

    fn set_image(&self, service: &str, image: &str) -> String {
        let fields = [format!("name={service}"), format!("image={}", self.shop.name_image(image))];
        self.console.post("set-image", &[&fields[0], &fields[1]])
    }
}

impl Way for Pages<'_> {
    fn attempt(&self, effect: Effect) -> Vec<String> {
        let project = Project::with(effect);
        let file = format!("file={}", self.shop.format_file(&project));
        let edit = |variables: &str| self.deploy(&["stack=shop", "path=compose.yaml", &file, variables]);
        let variables = "variables=PASSWORD=word";
        match effect {
            Effect::LostProtection => {
                // A pasted text has none of the other files.
                let answer = self.deploy(&[&file, variables]);
                assert!(answer.contains("stack shop exists; this text replaces it"), "{answer}");
                vec![answer]
            }
            Effect::EmptiedVariable => vec![edit("variables=")],
            Effect::EarlierImage | Effect::MajorVersion => {
                vec![edit(variables), self.set_image("shop/db", project.database)]
            }
            Effect::DataLeftBehind => vec![edit(variables), self.set_image("shop/app", project.application)],
            Effect::SecondDatabase => {
                vec![edit(variables), self.console.post("scale", &["name=shop/db", "replicas=2"])]
            }
            Effect::PublicDatabase | Effect::NoRoomForPoint => vec![edit(variables)],
        }
    }
}

/// Docker's client, with the services of Swarm's API and with single containers.
pub struct DockerApi<'a> {
    shop: &'a Shop,
    docker: Docker<'a>,
}

impl<'a> DockerApi<'a> {
    /// Also lets a container write to the volume `rows`, and removes that container.
    pub fn connect(shop: &'a Shop) -> Self {
        shop.cluster.run_ok(&["registry", "set", &shop.cluster.registry_address(), "--cache"]);
        let docker = shop.cluster.docker();
        let image = shop.name_image(Project::default().database);
        docker.run_ok(&["run", "-d", "--name", "first", "-v", "rows:/data", &image]);
        shop.wait_for_writer("rows");
        docker.run_ok(&["rm", "--force", "first"]);
        // A tool of the same image may read the data of a server.
        docker.run_ok(&["run", "--rm", "-v", "shop_data:/data", &image, "cat", "/data/index.html"]);
        DockerApi { shop, docker }
    }
}

impl Way for DockerApi<'_> {
    fn attempt(&self, effect: Effect) -> Vec<String> {
        let project = Project::with(effect);
        let [database, application] =
            [project.database, project.application].map(|name| self.shop.name_image(name));
        let update = |option: &str| format!("service update --detach {option}");
        let lines = match effect {
            Effect::EarlierImage | Effect::MajorVersion => {
                vec![
                    update(&format!("--image {database} shop_db")),
                    format!("run -d -v rows:/data {database}"),
                ]
            }
            Effect::SecondDatabase => {
                vec![update("--replicas 2 shop_db"), format!("run -d -v shop_data:/data {database}")]
            }
            Effect::DataLeftBehind => vec![update(&format!("--image {application} shop_app"))],
            Effect::PublicDatabase => vec![update("--publish-add 5432:5432 shop_db")],
            Effect::NoRoomForPoint => vec![update(&format!("--image {database} shop_db"))],
            Effect::LostProtection | Effect::EmptiedVariable => Vec::new(),
        };
        lines.iter().map(|line| join_output(&self.docker.run(&Vec::from_iter(line.split(' '))))).collect()
    }
}

/// `wharf rollout undo`, to a release that had the effect with consent.
pub struct Undo<'a>(pub &'a Shop);

impl Way for Undo<'_> {
    fn prepare(&self, effect: Effect) {
        self.0.deploy(&Project::with(effect));
        self.0.deploy(&Project::default());
    }

    fn attempt(&self, effect: Effect) -> Vec<String> {
        let line = match effect {
            Effect::DataLeftBehind => "rollout undo shop/app --yes",
            Effect::SecondDatabase => "rollout undo shop --yes",
            // The consent to another image is none to go without a point.
            Effect::NoRoomForPoint => "rollout undo shop/db --accept-loss",
            _ => "rollout undo shop/db --yes",
        };
        vec![self.0.run(line)]
    }
}
