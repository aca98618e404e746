//! WordPress with MariaDB. An entry is a post in the database, and an uploaded file in another volume.

use super::{
    ADDRESS, Application, CopyKind, Service, create_curl, run_client, steps::check_all_steps, wait_for_answer,
};
use serde_json::Value;
use wharf_tests::Cluster;

#[test]
fn posts_uploads_and_a_login_survive_each_step() {
    check_all_steps::<WordPress>();
}

/// Browser that has logged in once. Its cookie is valid only with the keys that the first start has
/// generated.
struct WordPress {
    /// Token that the API demands together with the cookie.
    nonce: String,
}

impl Application for WordPress {
    const STACK: &str = "wordpress";
    const SERVICES: &[Service] = &[
        Service {
            name: "web",
            image: "wordpress",
            stop_signal: "SIGWINCH",
            stop_message: "caught SIGWINCH, shutting down gracefully",
        },
        Service { name: "db", image: "mariadb", stop_signal: "SIGTERM", stop_message: "Normal shutdown" },
    ];
    const COPY: CopyKind = CopyKind::Snapshot;
    const MIGRATION: Option<&str> = Some(include_str!("../../../applications/wordpress/migration.sh"));

    fn set_up(cluster: &Cluster) -> Self {
        wait_for_answer("WordPress offers its installation", || {
            request(cluster, "wp-admin/install.php", &[])
        });
        let form = "weblog_title=Blog&user_name=ann&admin_email=ann@example.test\
                    &admin_password=correct-horse&admin_password2=correct-horse";
        let page = request(cluster, "wp-admin/install.php?step=2", &["-d", form]).expect("install WordPress");
        assert!(page.contains("WordPress has been installed"), "{page}");
        let login = ["-d", "log=ann&pwd=correct-horse", "--cookie-jar", &cluster.path("cookies")];
        request(cluster, "wp-login.php", &login).expect("log in");
        let nonce = request(cluster, "wp-admin/admin-ajax.php?action=rest-nonce", &[]).expect("get a nonce");
        let blog = WordPress { nonce };
        blog.call(cluster, "posts/1", &["-X", "DELETE"]).expect("delete the example of a post");
        blog
    }

    fn write(&mut self, cluster: &Cluster, entry: &str) -> Result<(), String> {
        let file = cluster.write_file(&format!("{entry}.txt"), entry);
        self.call(cluster, "media", &["-F", &format!("file=@{file}")])?;
        self.call(cluster, "posts", &["-d", &format!("title={entry}&status=publish")]).map(drop)
    }

    fn read(&self, cluster: &Cluster) -> Result<Vec<String>, String> {
        // Only a user who is logged in may ask for the context `edit`.
        let posts = self.call(cluster, "posts&context=edit&per_page=100", &[])?;
        let titles = list_texts(&posts, "/title/raw");
        let uploads = list_texts(&self.call(cluster, "media&per_page=100", &[])?, "/source_url");
        let download = |url: &String| run_client(create_curl(cluster).arg(url));
        let mut contents = uploads.iter().map(download).collect::<Result<Vec<_>, _>>()?;
        contents.sort();
        assert_eq!(contents, titles, "each post has its upload");
        Ok(titles)
    }
}

impl WordPress {
    /// Calls the REST API.
    fn call(&self, cluster: &Cluster, route: &str, options: &[&str]) -> Result<Value, String> {
        let header = format!("X-WP-Nonce: {}", self.nonce);
        let options = [&["-H", &header], options].concat();
        let body = request(cluster, &format!("?rest_route=/wp/v2/{route}"), &options)?;
        // An empty database would lead to the installation.
        Ok(serde_json::from_str(&body).unwrap_or_else(|error| panic!("{route}: {error}: {body}")))
    }
}

fn request(cluster: &Cluster, path: &str, options: &[&str]) -> Result<String, String> {
    let url = format!("http://{ADDRESS}:8080/{path}");
    run_client(create_curl(cluster).args(["--cookie", &cluster.path("cookies"), &url]).args(options))
}

/// Returns a field of each object in a list, sorted.
fn list_texts(objects: &Value, field: &str) -> Vec<String> {
    let find = |object: &Value| object.pointer(field).and_then(Value::as_str).map(str::to_owned);
    let objects = objects.as_array().expect("the API returns a list");
    let mut texts = Vec::from_iter(objects.iter().map(|object| find(object).expect("each has the field")));
    texts.sort();
    texts
}
