//! Generates the manual's list of Compose keys and the JSON schema for editors from the tables of known keys.
//! With `UPDATE_EXPECT=1`, the tests rewrite both files.

use expect_test::expect_file;
use serde_json::{Map, Value, json};
use std::{path::Path, ptr};
use wharf_compose::schema::{Key, Kind, ROOT, Shape};
use wharf_model::{CopyMode, CsiRole, Overlap, Strategy, keywords::Keyword};

const INTRODUCTION: &str = "# Compose keys

<!-- Generated from the schema of wharf-compose. UPDATE_EXPECT=1 cargo test -p wharf-compose rewrites this page. -->

This page lists the keys that Wharf knows. A key without effect causes a warning. All other keys are errors, except the
`x-` keys of other programs. [Compose files](compose.md) has the details, and the JSON schema for editors.
";

const LINE_WIDTH: usize = 120;

/// Meaning of Wharf's own keys, by the end of their path. The Compose specification explains the others.
const MEANINGS: &[(&str, &str)] = &[
    (
        "x-wharf-restore-point",
        "With `false`, a service takes no restore point, and points leave a volume out. `true` lifts limits.",
    ),
    (
        "x-wharf-route",
        "Host name with HTTPS and the container's port, as `shop.example.org:8080`, or a list of them.",
    ),
    ("x-wharf-route.route", "Host name and the container's port, as `shop.example.org:8080`."),
    ("x-wharf-route.www", "With `true`, `www.HOST` redirects to the host, or the host without `www.` to it."),
    ("x-wharf-route.password_secret", "Name of the secret with the password that visitors must enter."),
    (
        "x-wharf-traffic",
        "With `near`, a node prefers its own tasks, then its site's. With `local`, its own for ports.",
    ),
    (
        "x-wharf-allow",
        "Addresses and ranges that may connect to the published ports, as a list or by the container's port.",
    ),
    ("x-wharf-affinity", "Rules about the nodes of other services."),
    ("x-wharf-affinity[].far", "The node has no task of this service: `db`, or `STACK/db`."),
    ("x-wharf-affinity[].near", "The node has a task of this service."),
    ("x-wharf-affinity[].required", "With `false`, the rule is only a preference."),
    (
        "x-wharf-priority",
        "From -1000 to 1000. A task without a node preempts lower priorities. The default is `0`.",
    ),
    (
        "x-wharf-strategy",
        "`spread` selects the node with the fewest tasks, `binpack` the fullest one with room.",
    ),
    ("x-wharf-scale", "Makes the number of tasks follow the load."),
    (
        "x-wharf-scale.cooldown",
        "Time for which the load must be lower before tasks are removed. The default is `5m`.",
    ),
    ("x-wharf-scale.cpus", "Target for one task, as `0.5`, or as `70%` of its reservation or limit."),
    ("x-wharf-scale.max", "Largest number of tasks."),
    ("x-wharf-scale.memory", "Target for one task, as `200m`, or as `70%` of its reservation or limit."),
    ("x-wharf-scale.min", "Smallest number of tasks. The default is 1. With 0, an idle service sleeps."),
    ("x-wharf-scale.requests", "Target for one task, in requests per second of the service's routes."),
    ("x-wharf-update", "Makes the service follow new images. A text is short for `follow`."),
    (
        "x-wharf-update.follow",
        "`digest` for new images under the same tag (the default), or a range such as `^1.2`.",
    ),
    ("x-wharf-update.interval", "Time between two checks. The default is `1h`."),
    ("x-wharf-update.min_age", "Time for which the cluster must have known an image, such as `3d`."),
    ("x-wharf-update.report_only", "With `true`, new images are only reported."),
    ("x-wharf-update.time_zone", "Time zone of the window. The default is `UTC`."),
    ("x-wharf-update.window", "Minutes in which an update may begin, as `* 2-4 * * sat,sun`."),
    (
        "x-wharf-from",
        "With `project`, the files of a bind mount are uploaded to the nodes. With `node`, it is a path there.",
    ),
    ("x-wharf-canary", "Tries each update with a share of the requests. A text is short for `share`."),
    ("x-wharf-canary.auto_promote", "With `false`, the update waits for `wharf rollout promote`."),
    ("x-wharf-canary.blue_green", "With `true`, all new tasks start before the promotion."),
    ("x-wharf-canary.duration", "Shortest time for which the canary runs. The default is `1m`."),
    ("x-wharf-canary.min_requests", "Smallest number of requests that it has to answer. The default is 50."),
    ("x-wharf-canary.share", "Its part of the requests, from `0%` to `50%`. The default is `10%`."),
    ("x-wharf-start-deadline", "Time that a new task has to become healthy. The default is `10m`."),
    (
        "x-wharf-disposable",
        "Paths of the image's `VOLUME` whose data need not be kept, so that they tie no task to a node.",
    ),
    ("x-wharf-csi", "Makes the service a CSI driver. A text is short for `name`."),
    ("x-wharf-csi.name", "Name that volumes have as their `driver`."),
    ("x-wharf-csi.role", "Part of the driver that this service runs."),
    ("x-wharf-id", "The CSI driver's id of an existing volume, which Wharf neither creates nor deletes."),
    ("x-wharf-snapshot-opts", "The CSI driver's parameters for snapshots."),
    (
        "x-wharf-share",
        "Part of each device that the task reserves, such as `0.25`. Other tasks use the rest.",
    ),
    ("x-wharf-parameters", "Makes the service a job that runs on request, with values for these variables."),
    ("x-wharf-schedule", "Makes the service a job that runs at fixed times. A text is short for `cron`."),
    ("x-wharf-schedule.cron", "Times of the runs, as `30 2 * * *`, `@daily` or `@every 10m`."),
    ("x-wharf-schedule.overlap", "What a run does if the previous one has not ended. The default is `skip`."),
    (
        "x-wharf-schedule.start_deadline",
        "A run that cannot start within this time, such as `1h`, is skipped.",
    ),
    ("x-wharf-schedule.suspended", "With `true`, no run starts."),
    ("time_zone", "Time zone of the schedule, such as `America/New_York`. The default is `UTC`."),
    ("x-wharf-backup", "Backups of the volume, with restic. `false` declines the nightly ones."),
    (
        "x-wharf-backup.keep",
        "Which backups stay. The default is 7 days and 4 weeks of nightly backups, and otherwise all.",
    ),
    (
        "x-wharf-backup.programs",
        "What happens to the containers during the last changes. The default is `pause`.",
    ),
    (
        "x-wharf-backup.repository",
        "A directory of the node, `s3:https://HOST/BUCKET/PATH` or `sftp:USER@HOST:/PATH`. The default is the cluster's repository.",
    ),
    (
        "x-wharf-backup.schedule",
        "Times of the backups, as `30 2 * * *`. Without it, the cluster's repository gets the nightly ones, and another one only those made by hand.",
    ),
    ("x-wharf-backup.secrets", "Names of the secrets that open the repository."),
    ("x-wharf-standby", "A copy of the volume on a second node, which takes over if the first is lost."),
    (
        "x-wharf-standby.max_loss",
        "Longest time of writes that an automatic failover may lose. The default is `1m`.",
    ),
    ("keep.last", "Number of the newest backups to keep."),
    ("keep.hourly", "Number of hours whose newest backup is kept."),
    ("keep.daily", "Number of days whose newest backup is kept."),
    ("keep.weekly", "Number of weeks whose newest backup is kept."),
    ("keep.monthly", "Number of months whose newest backup is kept."),
    ("keep.yearly", "Number of years whose newest backup is kept."),
    ("secrets.password", "Secret with the password of the repository."),
    ("secrets.access_key", "Secret with the access key for S3."),
    ("secrets.secret_key", "Secret with the secret key for S3."),
    ("secrets.ssh_key", "Secret with the private key for SFTP."),
    ("secrets.known_hosts", "Secret with the host key of the SFTP server."),
];

/// Keys that the parser reads only to validate them or to warn, by the end of their path.
const WITHOUT_EFFECT: &[(&str, &str)] = &[
    ("ipam.config[].gateway", "each node is the gateway of its containers"),
    ("ipam.config[].ip_range", "the cluster reserves the addresses that services request with ipv4_address"),
    ("networks.NAME.ipv6_address", "IPv6 addresses follow from IPv4 addresses"),
    ("services.NAME.attach", "use wharf logs -f to show the output of services"),
    ("services.NAME.develop", "run wharf apply --build after each change"),
    ("services.NAME.provider", "the service is ignored: create the resource yourself"),
];

/// Kind of mapping, with the paths at which a file can have it.
struct Mapping {
    shape: &'static Shape,
    paths: Vec<String>,
}

fn join(path: &str, key: &Key) -> String {
    format!("{path}.{}", key.name).trim_start_matches('.').to_owned()
}

/// Returns the mappings from the top level down.
fn list_mappings() -> Vec<Mapping> {
    fn visit(shape: &'static Shape, path: &str, found: &mut Vec<Mapping>) {
        if let Some(known) = found.iter_mut().find(|known| ptr::eq(known.shape, shape)) {
            return known.paths.push(path.to_owned());
        }
        found.push(Mapping { shape, paths: vec![path.to_owned()] });
        for key in shape.keys {
            match key.kind {
                Kind::Value | Kind::Free => {}
                Kind::Object(inner) | Kind::ObjectOrList(inner) => visit(inner, &join(path, key), found),
                Kind::Named(inner) => visit(inner, &(join(path, key) + ".NAME"), found),
                Kind::List(inner) => visit(inner, &(join(path, key) + "[]"), found),
            }
        }
    }
    let mut found = Vec::new();
    visit(&ROOT, "", &mut found);
    // The shortest path is the best known one, and names the mapping.
    found.iter_mut().for_each(|mapping| mapping.paths.sort_by_key(|path| path.matches('.').count()));
    found.sort_by(|left, right| left.paths[0].cmp(&right.paths[0]));
    found
}

/// Returns the meaning of a key of Wharf, and `None` for a key of the Compose specification.
fn find_meaning(path: &str) -> Option<&'static str> {
    path.contains("x-wharf-").then(|| {
        let entry = MEANINGS.iter().find(|(end, _)| path.ends_with(end));
        entry.unwrap_or_else(|| panic!("add the meaning of {path} to MEANINGS")).1
    })
}

/// Returns the values of a key of Wharf that has only a few.
fn list_choices(path: &str) -> Vec<&'static str> {
    fn list<T: Keyword>() -> Vec<&'static str> {
        T::KEYWORDS.iter().map(|(word, _)| *word).collect()
    }
    match path.rsplit_once("x-wharf-").map(|(_, end)| end) {
        Some("traffic") => vec!["cluster", "local", "near"],
        Some("strategy") => list::<Strategy>(),
        Some("csi.role") => list::<CsiRole>(),
        Some("schedule.overlap") => list::<Overlap>(),
        Some("backup.programs") => list::<CopyMode>(),
        _ => Vec::new(),
    }
}

/// Formats a paragraph that lists words as code, or nothing without words.
fn format_list(label: &str, words: &[impl AsRef<str>]) -> String {
    if words.is_empty() {
        return String::new();
    }
    let mut text = format!("\n{label}");
    for word in words.iter().map(|word| format!("`{}`,", word.as_ref())) {
        let width = text.lines().last().unwrap().len() + 1 + word.len();
        text.extend([if width > LINE_WIDTH { "\n" } else { " " }, &word]);
    }
    format!("{}.\n", text.trim_end_matches(','))
}

fn format_table(header: &str, rows: &str) -> String {
    if rows.is_empty() { String::new() } else { format!("\n{header}\n|---|---|\n{rows}") }
}

fn format_section(Mapping { shape, paths }: &Mapping) -> String {
    let mut standard = Vec::new();
    let mut own = String::new();
    let mut without_effect = String::new();
    for key in shape.keys {
        let path = join(&paths[0], key);
        if let Some((_, note)) = WITHOUT_EFFECT.iter().find(|(end, _)| path.ends_with(end)) {
            without_effect += &format!("| `{}` | {note} |\n", key.name);
            continue;
        }
        let Some(meaning) = find_meaning(&path) else {
            standard.push(key.name);
            continue;
        };
        let choices = format_list("Values:", &list_choices(&path)).trim_end().replace('\n', " ");
        own += &format!("| `{}` | {meaning}{choices} |\n", key.name);
    }
    let format_unsupported = |is_ignored: bool| -> String {
        let keys = shape.unsupported.iter().filter(|key| key.is_ignored == is_ignored);
        keys.map(|key| format!("| `{}` | {} |\n", key.name, key.hint.unwrap_or_default())).collect()
    };
    [
        if paths[0].is_empty() { "\n## Top level\n".to_owned() } else { format!("\n## `{}`\n", paths[0]) },
        format_list("Also for", &paths[1..]),
        format_list("Supported:", &standard),
        format_table("| key of Wharf | meaning |", &own),
        format_table("| without effect | note |", &(without_effect + &format_unsupported(true))),
        format_table("| not supported | note |", &format_unsupported(false)),
    ]
    .concat()
}

fn format_definition_name(mapping: &Mapping) -> String {
    mapping.paths[0].replace(".NAME", "").replace("[]", "")
}

/// Describes the keys of a mapping. Types stay open, because most values have a short form or can be a
/// variable.
fn describe_mapping(mapping: &Mapping, all: &[Mapping]) -> Value {
    let refer = |shape: &Shape| {
        let inner = all.iter().find(|inner| ptr::eq(inner.shape, shape)).unwrap();
        json!({ "$ref": format!("#/definitions/{}", format_definition_name(inner)) })
    };
    let mut properties = Map::new();
    for key in mapping.shape.keys {
        let mut schema = match key.kind {
            Kind::Value | Kind::Free => json!({}),
            // Draft 7 ignores a description beside a reference.
            Kind::Object(inner) | Kind::ObjectOrList(inner) => json!({ "allOf": [refer(inner)] }),
            Kind::Named(inner) => json!({ "additionalProperties": refer(inner) }),
            Kind::List(inner) => json!({ "items": refer(inner) }),
        };
        let path = join(&mapping.paths[0], key);
        if let Some(meaning) = find_meaning(&path) {
            schema["description"] = meaning.into();
        }
        let choices = list_choices(&path);
        if !choices.is_empty() {
            schema["anyOf"] = json!([{ "enum": choices }, { "type": "string", "pattern": "\\$" }]);
        }
        properties.insert(key.name.to_owned(), schema);
    }
    // Keys that are errors are left out, so that editors mark them and do not offer them.
    for key in mapping.shape.unsupported.iter().filter(|key| key.is_ignored) {
        let note = format!("Has no effect: {}.", key.hint.unwrap_or_default());
        properties.insert(key.name.to_owned(), json!({ "deprecationMessage": note, "description": note }));
    }
    json!({ "additionalProperties": false, "patternProperties": { "^x-(?!wharf-)": {} }, "properties": properties })
}

fn compare_with_file(name: &str, current: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs").join(name);
    expect_file![path].assert_eq(current);
}

#[test]
fn the_manual_lists_the_keys() {
    let sections: String = list_mappings().iter().map(format_section).collect();
    compare_with_file("compose-keys.md", &format!("{INTRODUCTION}{sections}"));
}

#[test]
fn the_json_schema_has_the_keys() {
    let mappings = list_mappings();
    let define = |mapping| (format_definition_name(mapping), describe_mapping(mapping, &mappings));
    let mut schema = describe_mapping(&mappings[0], &mappings);
    schema["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    schema["title"] = "Compose file for Wharf".into();
    schema["type"] = "object".into();
    schema["definitions"] = Value::Object(mappings[1..].iter().map(define).collect());
    schema.sort_all_objects();
    compare_with_file("compose.schema.json", &format!("{schema:#}\n"));
}
