//! Files that SOPS has encrypted. Those in `tests/sops` were made by sops 3.13.1, for a key of age 1.3.1 that
//! protects nothing else. To change one: `SOPS_AGE_KEY_FILE=key.txt sops edit FILE`.

use std::collections::BTreeMap;

use wharf_compose::{Project, convert, to_yaml};
use wharf_model::{StackSpec, decode_marked_values, insert_marked_values};
use wharf_sops::{DataKey, EncryptedFile, Identity, unlock};

use crate::common::{Files, load_all};

fn read(name: &str) -> String {
    std::fs::read_to_string(format!("{}/tests/sops/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn find_key(file: &EncryptedFile) -> DataKey {
    unlock(&Identity::parse_all(&read("key.txt")), file.encrypted_keys()).unwrap().unwrap()
}

fn decrypt(name: &str, text: &str) -> Result<Vec<u8>, String> {
    let file = EncryptedFile::parse(name, text.as_bytes()).map_err(|error| error.to_string())?.unwrap();
    file.decrypt(&find_key(&file)).map_err(|error| error.to_string())
}

/// Loads a project with an encrypted `.env`.
fn load(text: &str) -> Result<Project, String> {
    let [dot, web, yaml, json, binary, open] =
        ["dot.env", "web.env", "variables.yaml", "variables.json", "data.bin", "open-quote.env"].map(read);
    let files = Files::new([
        ("compose.yaml", format!("name: shop\n{text}").as_str()),
        ("base.yaml", "services: {base: {image: a, user: '${PASSWORD}'}}"),
        (".env", dot.as_str()),
        ("web.env", web.as_str()),
        ("variables.yaml", yaml.as_str()),
        ("variables.json", json.as_str()),
        ("data.bin", binary.as_str()),
        ("open-quote.env", open.as_str()),
    ]);
    load_all(&files, &["compose.yaml"]).map(|loaded| loaded.project)
}

fn decrypt_project(project: &mut Project) -> Result<convert::Decrypted, String> {
    let keys: Vec<DataKey> = project.encrypted.files().iter().map(|(_, file)| find_key(file)).collect();
    convert::decrypt_variables(project, &keys).map_err(|error| format!("{error:#}"))
}

/// Returns the environment that a node gives to the containers of a service.
fn resolve(spec: &StackSpec, secrets: &BTreeMap<String, Vec<u8>>, service: &str) -> Vec<String> {
    let container = &spec.services[service].template.container;
    let secret = container.files.iter().find(|file| file.is_environment()).unwrap();
    let values = decode_marked_values(&secrets[&secret.source]);
    let variables = container.environment.iter().map(|(name, value)| format!("{name}={value}"));
    variables.map(|variable| insert_marked_values(&variable, &values, &mut 1000).unwrap()).collect()
}

#[test]
fn keys_are_written_as_age_keygen_writes_them() {
    let text = read("key.txt");
    let other = Identity::generate();
    let identity = Identity::parse_all(&text).remove(0);
    assert!(text.ends_with(&format!("{}\n{}\n", identity.recipient(), identity.format_secret())), "{text}");
    assert!(Identity::parse_all(&identity.recipient()).is_empty());
    let file = EncryptedFile::parse("a", read("dot.env").as_bytes()).unwrap().unwrap();
    assert_eq!(unlock(std::slice::from_ref(&other), file.encrypted_keys()), Ok(None));
    // To be named as a recipient is not enough.
    let renamed = [(other.recipient(), file.encrypted_keys()[&identity.recipient()].clone())].into();
    assert!(unlock(&[other], &renamed).is_err());
}

#[test]
fn files_are_decrypted_in_their_format() {
    let text = |name: &str| String::from_utf8(decrypt(name, &read(name)).unwrap()).unwrap();
    assert_eq!(decrypt("data.bin", &read("data.bin")).unwrap(), b"\xff\0a");
    assert_eq!(text("web.env"), "PASSWORD=other\nREFERENCE=${HASH}\n");
    let json = r#"{"a":1,"b":[1.5,true,null],"c_unencrypted":1e+30,"d":"<"}"#;
    assert_eq!(text("nested.json").split_whitespace().collect::<String>(), json);
    let yaml = r#"db:
  password: "s3 \"cret\"\nline"
  port: 5432
  ratio: 1.5
  "on": true
  empty: ""
  nothing: null
  when: 2020-01-02T00:00:00Z
  list:
    - "a"
    -
      x: 1
    - []
plain_unencrypted:
  a: true
  b: 1e+30
  c: "true"
  d: 2020-01-02T00:00:00Z
  e: text
  f: 2
  g: "two\nlines\n"
---
second: "x"
"#;
    assert_eq!(text("nested.yaml"), yaml);
    for name in ["dot.env", "nested.yaml", "nested.json"] {
        let of_windows = format!("\u{feff}{}", read(name).replace('\n', "\r\n"));
        assert_eq!(decrypt(name, &of_windows).unwrap(), text(name).as_bytes(), "{name}");
    }
    for plain in ["A=b", "sops: {age: []}", "hint: values look like ENC[AES256_GCM,data:…]"] {
        assert_eq!(EncryptedFile::parse("a", plain.as_bytes()), Ok(None));
    }
}

#[test]
fn changed_files_are_refused() {
    let text = read("dot.env");
    let without_hash: String = text.split_inclusive('\n').filter(|line| !line.starts_with("HASH")).collect();
    for (changed, expected) in [
        (text.replace("=1.27", "=1.28"), "do not match its MAC"),
        (without_hash, "do not match its MAC"),
        (format!("{text}NEW=1\n"), "do not match its MAC"),
        (format!("{text}sops_mac_only_encrypted=true\n"), "do not match its MAC"),
        (text.replace("HASH=", "OTHER="), "\"OTHER\" is damaged"),
        (format!("<<<<<<< HEAD\n{text}"), "line 1 is not NAME=VALUE"),
        (text.replace("sops_age", "sops_pgp"), "no recipient of age"),
        (text.replace("sops_age", "sops_key_groups__list_0__map_age"), "in one group"),
    ] {
        let error = decrypt("a.env", &changed).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn a_value_that_stays_encrypted_is_an_error() {
    let text = read("web.env");
    let line = text.lines().find(|line| line.starts_with("PASSWORD=")).unwrap();
    let quoted: String = text.lines().map(|line| line.replacen('=', "=\"", 1) + "\"\n").collect();
    for env in [line.to_owned(), quoted, text.replace('\n', "\r")] {
        let files = Files::new([
            ("compose.yaml", "services: {web: {image: a, env_file: a.env}}"),
            ("a.env", env.as_str()),
        ]);
        let error = load_all(&files, &["compose.yaml"]).unwrap_err();
        assert!(error.contains("PASSWORD: the value is encrypted by SOPS"), "{error}");
    }
    let error = load(&format!("services: {{web: {{image: a, environment: ['{line}']}}}}")).unwrap_err();
    assert!(error.contains("environment.PASSWORD: the value is encrypted by SOPS"), "{error}");
    let error = decrypt("password.txt", line.trim_start_matches("PASSWORD=")).unwrap_err();
    assert!(error.contains("one value of an encrypted file"), "{error}");
}

#[test]
fn a_float_of_yaml_keeps_its_decimal_in_a_variable() {
    let list_values = |name: &str| {
        let file = EncryptedFile::parse(name, read(name).as_bytes()).unwrap().unwrap();
        let variables = file.decrypt_variables(&find_key(&file)).unwrap();
        variables.into_iter().map(|variable| variable.value.unwrap()).collect::<Vec<_>>()
    };
    assert_eq!(list_values("numbers.yaml"), ["1.0", "1.5", "1"]);
    assert_eq!(list_values("numbers.json"), ["5432"]);
}

#[test]
fn values_reach_only_the_secrets_of_their_services() {
    let mut project = load(
        "x-shared: &shared {LOGIN: 'root:${PASSWORD:?}', COPY_unencrypted: , URL: , EMPTY: '${EMPTY:-default}'}
services:
  db: {image: 'db:${TAG_unencrypted}', environment: *shared, secrets: [whole, part]}
  web: {image: a, env_file: [web.env], environment: ['ROOT=${PASSWORD}']}
  yaml: {image: a, env_file: variables.yaml}
  json: {image: a, env_file: variables.json}
  plain: {image: a}
secrets: {whole: {environment: HASH}, part: {content: '[${CUT}]'}}",
    )
    .unwrap();
    let spec = convert::to_stack_spec(&project).unwrap();
    let visible = format!("{spec:?} {project:?} {}", to_yaml(&project).unwrap());
    assert!(!visible.contains("hunter") && visible.contains("root:<encrypted:PASSWORD>"), "{visible}");
    assert_eq!(spec.services["db"].template.container.image, "db:1.27");
    assert!(spec.services["plain"].template.container.files.is_empty());
    let convert::Decrypted { secrets, warnings } = decrypt_project(&mut project).unwrap();
    let db = ["COPY_unencrypted=hunter 2", "EMPTY=default", "LOGIN=root:hunter 2", "URL=db://:hunter 2@db"];
    assert_eq!(resolve(&spec, &secrets, "db"), db);
    assert_eq!(resolve(&spec, &secrets, "web"), ["PASSWORD=other", "REFERENCE=$2y$10$abc", "ROOT=hunter 2"]);
    assert_eq!(
        resolve(&spec, &secrets, "yaml"),
        ["DEBUG=true", "MODE=plain", "PASSWORD=a $b\nc", "PORT=5432"]
    );
    assert_eq!(resolve(&spec, &secrets, "json"), ["PASSWORD=json", "PORT=1"]);
    assert_eq!(secrets["shop_whole"], b"$2y$10$abc");
    assert_eq!(secrets["shop_part"], b"[abc]");
    assert!(warnings.len() == 2 && !warnings.concat().contains("xyzzy"), "{warnings:?}");

    // A service does not depend on the files of others, so that a change of those does not restart it.
    let mut alone = load("services: {json: {image: a, env_file: variables.json}}").unwrap();
    assert_eq!(convert::to_stack_spec(&alone).unwrap().services["json"], spec.services["json"]);
    let name = "shop_json.variables";
    assert_eq!(decrypt_project(&mut alone).unwrap().secrets[name], secrets[name]);
}

#[test]
fn values_are_refused_where_others_could_read_them() {
    for (service, place) in [
        ("image: 'a:${PASSWORD}'}}", "services.web.image"),
        ("image: a, ports: ['${PASSWORD}:80']}}", "services.web.ports"),
        ("image: a, command: 'run ${COPY_unencrypted}'}}", "services.web.command"),
        ("image: a, healthcheck: {test: 'ping ${PASSWORD}'}}}", "services.web.healthcheck.test"),
        ("image: a, labels: ['a=${PASSWORD}']}}", "services.web.labels"),
        ("image: a, label_file: web.env}}", "services.web.label_file"),
        ("image: a, environment: ['${PASSWORD}=a']}}", "services.web.environment"),
        ("build: {args: [PASSWORD]}}}", "services.web.build.args.PASSWORD"),
        ("extends: {file: base.yaml, service: base}}}", "services.web.user"),
        ("image: a}}\nconfigs: {a: {content: '${PASSWORD}'}}", "configs.a.content"),
        ("image: a}}\nconfigs: {a: {environment: PASSWORD}}", "configs.a"),
    ] {
        let error = load(&format!("services: {{web: {{{service}")).unwrap_err();
        assert!(
            error.contains(&format!("{place}: the variable PASSWORD is encrypted")),
            "{service}: {error}"
        );
    }
    let printed = to_yaml(&load("services: {web: {image: a, env_file: web.env}}").unwrap()).unwrap();
    assert!(crate::common::load_diagnostics(&printed).contains("has only the mark"));
    let error = load("services: {web: {image: a, env_file: data.bin}}").unwrap_err();
    assert!(error.contains("--input-type dotenv"), "{error}");
    let mut project = load("services: {web: {image: a, env_file: open-quote.env}}").unwrap();
    let error = decrypt_project(&mut project).err().unwrap();
    assert!(error.contains("open-quote.env: the value in line 1") && !error.contains("xyzzy"), "{error}");
}
