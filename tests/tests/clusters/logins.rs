//! Logins with codes, tokens and identity tokens. The clients and the providers run on the controller's host,
//! so all of them reach the providers at a loopback address.

mod provider;

pub use provider::{find_script, start_provider};
use serde_json::{Value, json};
use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Output, Stdio},
};
use wharf_tests::{Cluster, Options, Process, wait_for};

/// Issuer of `logins/provider.py`.
const STRICT_ISSUER: &str = "https://127.0.0.1:9443";

#[test]
fn people_and_programs_log_in() {
    let cluster = Cluster::start_with(Options { controllers: 1, agents: 0, ..Options::default() });
    let alice = json!({"sub": "alice", "preferred_username": "alice", "groups": ["dev"]}).to_string();
    let mut real = start_provider(&cluster, "real", &["-m", "oidc_provider_mock", "--user-claims", &alice]);
    let mut strict = start_provider(&cluster, "strict", &[&find_script("provider.py"), &cluster.path("")]);
    a_code_works_once(&cluster);
    a_token_needs_no_file(&cluster);
    for provider in [&mut real, &mut strict] {
        wait_for("the provider listens", 120, || {
            assert!(!provider.has_exited(), "{}", provider.output());
            provider.output().contains("running on").then_some(())
        });
    }
    a_person_logs_in_at_a_real_provider(&cluster);
    logins_follow_the_provider(&cluster, &strict);
    kept_tokens_bring_nothing_back(&cluster);
    options_choose_the_flow_and_the_scopes(&cluster);
    claims_come_from_user_info(&cluster);
    jobs_need_no_secret(&cluster);
    providers_have_defaults(&cluster);
    lists_show_who_has_missed_a_rotation(&cluster);
    let log = cluster.read_log("c1");
    assert!(log.contains("refused a login"), "{log}");
    // JSON Web Tokens begin with eyJ.
    assert!(["wharf-code-", "wharf-token-", "eyJ"].iter().all(|secret| !log.contains(secret)), "{log}");
}

fn a_code_works_once(cluster: &Cluster) {
    let code = admin(cluster, "user add ann --role deploy:shop --expires 10d");
    // These refusals leave the code valid for the login that they advise.
    let misled = Machine::new(cluster, "laptop");
    misled.expect_failure(&format!("auth login {code}"), "run wharf auth login without the secret");
    misled.with("WHARF_TOKEN", &code).expect_failure("get stacks", "give the code to wharf auth login");
    let code = cluster.write_file("code", &code);
    let machines = ["laptop", "desktop"].map(|name| Machine::new(cluster, name));
    let started = machines.each_ref().map(|machine| {
        machine
            .command("auth login")
            .stdin(fs::File::open(&code).expect("the code was written"))
            .spawn()
            .expect("nsenter can be run")
    });
    let outputs = started.map(|child| child.wait_with_output().expect("its output can be read"));
    let winner = usize::from(outputs[1].status.success());
    assert!(combine(&outputs[winner]).contains("logged in as ann (deploy:shop)"), "{outputs:?}");
    assert!(
        combine(&outputs[1 - winner]).contains("the code is wrong, was used or has expired"),
        "{outputs:?}"
    );
    let ann = &machines[winner];
    ann.expect("auth can-i deploy shop", "yes");
    assert!(ann.count_remaining_hours("ann") <= 10 * 24, "the certificate outlives its account");
    assert_eq!(ann.renew("ann"), Ok(()));

    let file = cluster.path("ann.json");
    admin(cluster, &format!("user reset ann --context-file {file}"));
    ann.expect_failure("get stacks", "removed or reset");
    assert!(ann.renew("ann").is_err());
    ann.expect(&format!("context add {file}"), "added");
    ann.expect("auth whoami", "deploy:shop");

    let (zoe, file) = (Machine::new(cluster, "zoe"), cluster.path("zoe.json"));
    admin(cluster, &format!("user add zoe --role view:shop --context-file {file}"));
    zoe.expect(&format!("context add {file} --name zoe"), "added");
    assert_eq!(zoe.count_remaining_hours("zoe"), 90 * 24);
}

fn a_token_needs_no_file(cluster: &Cluster) {
    let token = admin(cluster, "auth token add ci --role deploy:shop");
    let job = Machine::new(cluster, "ci").with("WHARF_TOKEN", &token);
    job.expect("auth whoami", "deploy:shop");
    let marked = format!("\u{feff}{token}");
    Machine::new(cluster, "ci").with("WHARF_TOKEN", &marked).expect("auth whoami", "deploy:shop");
    // The token names the registry, which accepts its certificate.
    job.expect("image ls", "");
    job.expect("context docker", "created the Docker context wharf");
    assert!(!job.directory.join("contexts").exists());
    // The token replaces a context, unless it is a join token.
    let whoami = |token: &str| {
        combine(
            &cluster
                .client_command(&["auth", "whoami"])
                .env("WHARF_TOKEN", token)
                .output()
                .expect("nsenter can be run"),
        )
    };
    assert!(whoami(&token).contains("deploy:shop"));
    assert!(whoami(&admin(cluster, "token show --role agent")).contains("admin"));
    assert!(whoami(&token[..token.len() - 2]).contains("incomplete"));
    // A context that is named comes first, and other addresses replace those in the token.
    let named = Machine::new(cluster, "zoe").with("WHARF_TOKEN", &token).with("WHARF_CONTEXT", "zoe");
    named.expect("auth whoami", "view:shop");
    let misled =
        Machine::new(cluster, "ci").with("WHARF_TOKEN", &token).with("WHARF_CONTROLLERS", "127.0.0.1:1");
    misled.expect_failure("auth whoami --timeout 300ms", "127.0.0.1:1");

    let saved = Machine::new(cluster, "saved");
    saved.expect(
        &format!("auth login --code-file {}", cluster.write_file("token", &token)),
        "logged in as ci",
    );
    assert_eq!(saved.count_remaining_hours("ci"), 12);
    assert!(saved.renew("ci").is_err_and(|error| error.contains("cannot be renewed")));
    assert_eq!(admin(cluster, "auth token ls -o name"), "ci");
    saved.expect("auth whoami", "deploy:shop");
    let next = admin(cluster, "auth token reset ci");
    saved.expect_failure("get stacks", "token ci was reset");
    job.expect_failure("get stacks", "the token is wrong");
    let job = job.with("WHARF_TOKEN", &next);
    job.expect("auth whoami", "deploy:shop");
    admin(cluster, "auth token rm ci");
    job.expect_failure("get stacks", "the token is wrong, was removed or has expired");
}

fn a_person_logs_in_at_a_real_provider(cluster: &Cluster) {
    admin(
        cluster,
        "auth provider add real --issuer http://127.0.0.1:9400 --client-id wharf --client-secret public",
    );
    admin(cluster, "auth rule add real --claim groups=dev --role operate:shop");
    let alice = Machine::new(cluster, "alice").with("BROWSER", &find_script("browser.py"));
    alice.expect(
        &format!("auth login {}", admin(cluster, "auth url")),
        "logged in as real:alice (operate:shop) until",
    );
    alice.expect("auth can-i exec shop", "yes");
    alice.expect("context docker", "real-alice");

    // The next login is short. It also goes to the copy for docker.
    admin(cluster, "auth provider set real --lifetime 5s");
    alice.expect("auth login", "in context real-alice");
    let copy = fs::read_dir(alice.directory.join("docker/contexts/tls"))
        .expect("docker has contexts")
        .next()
        .expect("there is one")
        .expect("the directory can be read")
        .path();
    assert_eq!(
        fs::read_to_string(copy.join("docker/cert.pem")).expect("it has a certificate"),
        alice.load_context("real-alice").cert_pem
    );
}

fn logins_follow_the_provider(cluster: &Cluster, provider: &Process) {
    let ca = cluster.path("ca.pem");
    let add = format!("auth provider add corp --issuer {STRICT_ISSUER} --client-id wharf");
    let refusal = refuse_admin(cluster, &add);
    assert!(refusal.contains("UnknownIssuer") && refusal.contains("--ca-file"), "{refusal}");
    admin(cluster, &format!("{add} --no-check"));
    admin(cluster, "auth provider rm -y corp");
    set_next_token(cluster, "RS256", &json!({}));
    admin(cluster, &format!("{add} --ca-file {ca}"));
    assert!(
        refuse_admin(cluster, &format!("auth provider set corp --issuer {STRICT_ISSUER}/"))
            .contains("exact text")
    );
    admin(cluster, "auth rule add corp --claim groups=dev --role deploy:shop");
    admin(cluster, "auth rule add corp --claim groups=support --role view:shop");
    let login = format!("auth login {} --provider corp", admin(cluster, "auth url"));
    let claims = |group: &str| json!({"sub": "1", "preferred_username": "bob", "groups": [group]});
    // The first one was the trial of the provider.
    let count_fetches = || provider.output().matches("GET /keys").count() - 1;

    set_next_token(cluster, "RS256", &claims("dev"));
    let server = Machine::new(cluster, "server");
    assert!(server.expect(&login, "corp:bob (deploy:shop)").contains("confirm the code ABCD-EFGH"));
    set_next_token(cluster, "RS256", &claims("support"));
    let laptop =
        Machine::new(cluster, "bob").with("BROWSER", &find_script("browser.py")).with("SSL_CERT_FILE", &ca);
    laptop.expect(&login, "corp:bob (view:shop)");
    server.expect_failure("auth can-i deploy shop", "no");
    assert_eq!(count_fetches(), 1);

    set_next_token(cluster, "ES256", &claims("support"));
    laptop.expect("auth login", "corp:bob");
    assert_eq!(count_fetches(), 2);
    cluster.write_file(
        "next.json",
        &json!({"key": "RS256", "published": "ES256", "claims": claims("dev")}).to_string(),
    );
    laptop.expect_failure("auth login", "no key of provider corp");
    assert_eq!(count_fetches(), 3);
    set_next_token(cluster, "ES256", &json!({"nonce": "old"}));
    laptop.expect_failure("auth login", "claim nonce");

    server.expect("auth whoami", "corp:bob");
    set_next_token(cluster, "ES256", &claims("former"));
    laptop.expect_failure("auth login", r#"corp:bob a role; these claims have arrived: groups=["former"]"#);
    let is_refusal = |line: &str| line.contains("corp:bob") && line.contains("refused");
    wait_for("the audit log names the person", 60, || {
        admin(cluster, "audit").lines().any(is_refusal).then_some(())
    });
    server.expect_failure("auth whoami", "removed");

    let alice = Machine::new(cluster, "alice").with("BROWSER", &find_script("browser.py"));
    let login = "auth login --context real-alice";
    let advice = format!("run: wharf {login}");
    wait_for("the short login expires", 60, || {
        combine(&alice.run("get stacks")).contains(&advice).then_some(())
    });
    admin(cluster, "auth provider set real --lifetime 1h");
    alice.expect(login, "in context real-alice");
    alice.expect("auth can-i exec shop", "yes");
}

/// The provider dates its tokens back, so they are like tokens that somebody has kept.
fn kept_tokens_bring_nothing_back(cluster: &Cluster) {
    let login = format!("auth login {} --provider corp", admin(cluster, "auth url"));
    let eve = Machine::new(cluster, "eve")
        .with("BROWSER", &find_script("browser.py"))
        .with("SSL_CERT_FILE", &cluster.path("ca.pem"));
    let now = std::time::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs();
    let issue = |group: &str, time: u64| {
        set_next_token(cluster, "ES256", &json!({"sub": "eve", "groups": [group], "iat": time}));
    };
    issue("dev", now - 3600);
    eve.expect_failure(&login, "is too old");
    issue("support", now - 100);
    eve.expect(&login, "corp:eve (view:shop)");
    issue("dev", now - 101);
    eve.expect_failure(&login, "older than that of the latest login");
    // The provider's clock is ahead.
    issue("dev", now + 30);
    eve.expect(&login, "corp:eve (deploy:shop)");
    admin(cluster, "user rm corp:eve");
    eve.expect_failure(&login, "from before the removal");
    issue("dev", std::time::UNIX_EPOCH.elapsed().expect("the clock is set").as_secs() + 40);
    eve.expect(&login, "corp:eve (deploy:shop)");
}

fn options_choose_the_flow_and_the_scopes(cluster: &Cluster) {
    let login = format!("auth login {} --provider corp", admin(cluster, "auth url"));
    let browser = find_script("browser.py");
    let ca = cluster.path("ca.pem");
    set_next_token(cluster, "ES256", &json!({"sub": "lee", "groups": ["dev"]}));
    // Without a display, this login only prints its page, and keeps the first port while it waits.
    let command = Machine::new(cluster, "remote").command(&format!("{login} --browser"));
    let waiting = Process::spawn(command, Path::new(&cluster.path("remote-login.log")));
    let page = wait_for("the page is printed", 60, || {
        let output = waiting.output();
        Some(output[output.find(STRICT_ISSUER)?..].split_once('\n')?.0.to_owned())
    });
    assert!(page.contains("%3A8000%2Fcallback") && page.contains("scope=openid+profile+email&"), "{page}");

    admin(cluster, "auth provider set corp --scopes groups");
    let lee = Machine::new(cluster, "lee").with("BROWSER", &browser).with("SSL_CERT_FILE", &ca);
    let output = lee.expect(&login, "corp:lee");
    assert!(output.contains("%3A18000%2Fcallback") && output.contains("scope=openid+groups&"), "{output}");
    lee.expect("auth login --device", "confirm the code");

    // The browser's exit code does not matter, because the login may end before it has read its last page.
    cluster
        .controller_host(0)
        .command(&browser)
        .arg(page)
        .env("SSL_CERT_FILE", &ca)
        .output()
        .expect("nsenter can be run");
    wait_for("the first login ends", 60, || waiting.output().contains("logged in as corp:lee").then_some(()));
}

/// The identity tokens have only a subject, as the tokens of Authelia.
fn claims_come_from_user_info(cluster: &Cluster) {
    let login = format!("auth login {} --provider corp", admin(cluster, "auth url"));
    let kim = Machine::new(cluster, "kim")
        .with("BROWSER", &find_script("browser.py"))
        .with("SSL_CERT_FILE", &cluster.path("ca.pem"));
    let prepare = |claims: Value, mut settings: Value| {
        settings["key"] = "ES256".into();
        settings["claims"] = claims;
        cluster.write_file("next.json", &settings.to_string());
    };
    let thin = json!({"sub": "7"});
    let info = json!({"sub": "7", "preferred_username": "kim", "groups": ["dev"]});
    prepare(thin.clone(), json!({"user_info": info}));
    kim.expect(&login, "corp:kim (deploy:shop)");
    prepare(thin.clone(), json!({"user_info": info, "access_token": "of-another-client"}));
    kim.expect_failure(&login, "claim at_hash");
    prepare(json!({"sub": "8"}), json!({"user_info": info}));
    kim.expect_failure(&login, "describes another person");
    // An outage ends no login, and a token with the groups works during it. Its other name makes no second
    // account.
    prepare(thin, json!({}));
    kim.expect_failure(&login, "cannot read UserInfo");
    kim.expect("auth whoami", "corp:kim");
    prepare(json!({"sub": "7", "groups": ["support"]}), json!({}));
    assert!(kim.expect(&login, "corp:kim (view:shop)").contains("roles may be missing"));

    admin(cluster, "auth provider set corp --name-claim email");
    let other = json!({"sub": "9", "email": "own@corp.test", "email_verified": true});
    prepare(json!({"sub": "9", "email": "boss@corp.test", "groups": ["dev"]}), json!({"user_info": other}));
    assert!(kim.expect(&login, "corp:9 (deploy:shop)").contains("not named by the claim email"));
}

fn lists_show_who_has_missed_a_rotation(cluster: &Cluster) {
    let warn = |line: &str| combine(&cluster.run(&line.split(' ').collect::<Vec<_>>()));
    assert!(warn("user add idle --code-ttl 1ms").contains("idle has no role"));
    assert!(warn("user add vera --role view:shpo").contains("there is no stack shpo"));
    assert!(refuse_admin(cluster, "certificate revoke user vera").contains("wharf user reset vera"));
    let token = admin(cluster, "auth token add scraper --role view:*");
    let scrape = |token: &str| cluster.read_metrics_port(0, "/metrics", token).1;
    let has_state = |command: &str, name: &str, state: &str| {
        let list = admin(cluster, command);
        let row = list.lines().find(|line| line.split_whitespace().any(|word| word == name));
        assert!(row.is_some_and(|row| row.contains(state)), "{name} is not {state}: {list}");
    };
    admin(cluster, "certificate rotate-authority -y");
    has_state("certificate ls", "idle", "valid");
    assert!(scrape(&token).contains("wharf_cluster_up"));
    let is_renewed = |line: &str| line.starts_with("controller") && line.contains("valid");
    wait_for("the controller has the new authority", 60, || {
        admin(cluster, "certificate ls").lines().any(is_renewed).then_some(())
    });
    admin(cluster, "certificate finish-rotation --force -y");
    for (command, name) in
        [("certificate ls", "ann"), ("user ls", "ann"), ("user ls", "corp:kim"), ("auth token ls", "scraper")]
    {
        has_state(command, name, "locked out");
    }
    assert!(scrape(&token).contains("from before a rotation"));
    assert!(scrape(&admin(cluster, "auth token reset scraper")).contains("wharf_cluster_up"));
    admin(cluster, "user reset ann");
    set_next_token(cluster, "ES256", &json!({"sub": "7", "groups": ["dev"]}));
    Machine::new(cluster, "kim-again")
        .expect(&format!("auth login {} --provider corp", admin(cluster, "auth url")), "corp:kim");
    ["ann", "scraper", "corp:kim"].into_iter().for_each(|name| has_state("certificate ls", name, "valid"));
    has_state("certificate ls", "vera", "locked out");
}

fn jobs_need_no_secret(cluster: &Cluster) {
    let ca = cluster.path("ca.pem");
    admin(
        cluster,
        &format!("auth provider add ci --jobs --issuer {STRICT_ISSUER} --client-id mine --ca-file {ca}"),
    );
    let (_, refusal) =
        cluster.run_err(&["auth", "rule", "add", "ci", "--claim", "ref=main", "--role", "admin"]);
    assert!(refusal.contains("would let in strangers"), "{refusal}");
    admin(cluster, "auth rule add ci --claim repository_id=7 --claim ref=main --role deploy:shop");
    let url = admin(cluster, "auth url");
    let request_url = format!("{STRICT_ISSUER}/job?api-version=2");
    let github = Machine::new(cluster, "github")
        .with("WHARF_CLUSTER", &url)
        .with("SSL_CERT_FILE", &ca)
        .with("ACTIONS_ID_TOKEN_REQUEST_URL", &request_url)
        .with("ACTIONS_ID_TOKEN_REQUEST_TOKEN", "of-the-runner");
    set_next_token(cluster, "ES256", &json!({"sub": "repo:a/b", "repository_id": "8", "ref": "main"}));
    github.expect_failure("get stacks", "no rule of provider ci");
    set_next_token(cluster, "ES256", &json!({"sub": "repo:a/b", "repository_id": "7", "ref": "main"}));
    github.expect("auth whoami", "ci:repo:a/b#");

    // GitLab puts the token into a variable.
    let fetch = "import sys, urllib.request as r; \
                 print(r.urlopen(r.Request(sys.argv[1], headers={'authorization': 'Bearer of-the-runner'})).read().decode())";
    let mut runner = cluster.controller_host(0).command("python3");
    runner
        .args(["-c", fetch, &format!("{request_url}&audience=mine")])
        .env("SSL_CERT_FILE", &ca)
        .env("no_proxy", "*");
    let response: Value =
        serde_json::from_slice(&runner.stderr(Stdio::inherit()).output().expect("nsenter can be run").stdout)
            .expect("the response is JSON");
    let gitlab = Machine::new(cluster, "gitlab")
        .with("WHARF_CLUSTER", &url)
        .with("WHARF_ID_TOKEN", response["value"].as_str().expect("it has a token"));
    gitlab.expect("auth login --as job", "(deploy:shop)");
    gitlab.expect("--context job auth can-i deploy shop", "yes");
    gitlab.expect("auth whoami", "deploy:shop");
    let gitlab = gitlab.with("WHARF_PROVIDER", "other");
    gitlab.expect_failure("auth whoami", "no provider other for jobs");
    admin(cluster, "auth rule rm ci 1");
    gitlab.expect_failure("--context job get stacks", "removed");
}

fn providers_have_defaults(cluster: &Cluster) {
    // The leader contacts a provider only for a check or a login.
    assert!(admin(cluster, "auth provider add github --github --no-check").contains("the audience wharf-"));
    for claim in ["repository_owner_id", "project_id", "namespace_id"] {
        admin(cluster, &format!("auth rule add github --claim {claim}=7 --role view:shop"));
    }
    let list = admin(cluster, "auth provider ls");
    for (name, words) in
        [("corp ", ["people", " 8h "]), ("github ", ["https://token.actions.githubusercontent.com", " 1h "])]
    {
        assert!(
            list.lines().any(|line| line.starts_with(name) && words.iter().all(|word| line.contains(word))),
            "{list}"
        );
    }
    admin(cluster, "auth provider rm github");
}

/// Runs `wharf` as the admin. Spaces separate the arguments.
fn admin(cluster: &Cluster, line: &str) -> String {
    cluster.run_ok(&line.split(' ').collect::<Vec<_>>()).trim().to_owned()
}

/// Returns the error of such a command.
fn refuse_admin(cluster: &Cluster, line: &str) -> String {
    cluster.run_err(&line.split(' ').collect::<Vec<_>>()).1
}

pub fn set_next_token(cluster: &Cluster, key: &str, claims: &Value) {
    cluster.write_file("next.json", &json!({"key": key, "claims": claims}).to_string());
}

fn combine(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stderr), String::from_utf8_lossy(&output.stdout))
}

/// Machine of a user: its own files and variables.
struct Machine<'a> {
    cluster: &'a Cluster,
    directory: PathBuf,
    variables: Vec<(&'static str, String)>,
}

impl<'a> Machine<'a> {
    fn new(cluster: &'a Cluster, name: &str) -> Self {
        Machine { cluster, directory: cluster.path(&format!("machine-{name}")).into(), variables: Vec::new() }
    }

    fn with(mut self, variable: &'static str, value: &str) -> Self {
        self.variables.push((variable, value.to_owned()));
        self
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self
            .cluster
            .controller_host(0)
            .command(self.cluster.program_path("wharf").to_str().expect("the path is UTF-8"));
        // The variables of a desktop or of a real job would change the way of the login.
        command
            .env_clear()
            .envs(std::env::var_os("PATH").map(|path| ("PATH", path)))
            .envs(self.variables.clone());
        command.env("WHARF_CONFIG_DIR", &self.directory).env("DOCKER_CONFIG", self.directory.join("docker"));
        command.args(line.split(' ')).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn run(&self, line: &str) -> Output {
        self.command(line).output().expect("nsenter can be run")
    }

    fn expect(&self, line: &str, expected: &str) -> String {
        let output = self.run(line);
        let text = combine(&output);
        assert!(output.status.success() && text.contains(expected), "wharf {line}: {text}");
        text
    }

    fn expect_failure(&self, line: &str, expected: &str) {
        let output = self.run(line);
        assert!(
            !output.status.success() && combine(&output).contains(expected),
            "wharf {line}: {}",
            combine(&output)
        );
    }

    fn load_context(&self, name: &str) -> wharf_identity::ClientContext {
        wharf_identity::ClientContext::load(&self.directory.join(format!("contexts/{name}.json")))
            .expect("the context exists")
    }

    /// Returns for how many hours the certificate of a context is still valid, rounded up.
    fn count_remaining_hours(&self, name: &str) -> u64 {
        let end = self.load_context(name).credentials().expect("the context is valid").not_after();
        end.duration_since(std::time::SystemTime::now())
            .expect("the certificate is valid")
            .as_secs()
            .div_ceil(3600)
    }

    /// Asks for the next certificate of a context, as `wharf` does after half of its lifetime.
    fn renew(&self, name: &str) -> Result<(), String> {
        let context = self.load_context(name);
        let renewal = self.cluster.client_host().spawn(async move {
            let credentials = context.credentials().expect("the context is valid");
            let cell = wharf_identity::CredentialsCell::new(credentials.clone());
            let channel = wharf_identity::connect(&context.addresses[0], &cell)
                .await
                .expect("the controller is reachable");
            wharf_identity::renew(&credentials, channel).await.map(drop).map_err(|error| error.to_string())
        });
        renewal.join().expect("the thread does not panic")
    }
}
