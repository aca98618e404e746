//! Answers of Docker's own daemon (version 20.10) to commands that succeed or fail in a typical way. Scripts
//! depend on the exit codes and search for the texts.

use wharf_tests::Docker;

/// Arguments of `docker`, its exit code, and a part of what it prints. `IMAGE` stands for an image. Commands
/// use the objects that earlier commands have created.
const ANSWERS: [(&str, i32, &str); 42] = [
    ("network create lab", 0, ""),
    ("network create lab", 1, "network with name lab already exists"),
    ("network create bridge", 1, "operation is not permitted on predefined bridge network"),
    ("network create -d missing other", 1, "plugin \"missing\" not found"),
    ("network create -d host other", 1, "only one instance of \"host\" network is allowed"),
    ("network rm bridge", 1, "bridge is a pre-defined network and cannot be removed"),
    ("network rm missing", 1, "missing"),
    ("volume create data", 0, "data"),
    ("volume create data", 0, "data"),
    ("volume create -d missing other", 1, "create other: error looking up volume plugin missing"),
    ("volume ls -f dangling=maybe", 1, "invalid filter 'dangling=[maybe]'"),
    ("volume rm -f missing", 0, "missing"),
    ("create --name first IMAGE sleep 100", 0, ""),
    (
        "create --name first IMAGE",
        1,
        "Conflict. The container name \"/first\" is already in use by container",
    ),
    ("ps -a -f status=created --format {{.Names}}:{{.Status}}", 0, "first:Created"),
    ("ps -f status=maybe", 1, "invalid filter 'status=maybe'"),
    ("ps -f missing=1", 1, "invalid filter 'missing'"),
    ("start first", 0, "first"),
    ("exec first false", 1, ""),
    ("exec missing true", 1, "No such container: missing"),
    ("rm first", 1, "cannot remove"),
    ("kill first", 0, "first"),
    ("kill first", 1, "is not running"),
    ("pause first", 1, "is not running"),
    ("rm first", 0, "first"),
    ("rm first", 1, "No such container: first"),
    ("run -d --name user -v data:/data IMAGE sleep 100", 0, ""),
    ("volume rm data", 1, "remove data: volume is in use - ["),
    ("network connect missing user", 1, "network missing not found"),
    ("network connect lab missing", 1, "No such container: missing"),
    (
        "network connect host user",
        1,
        "container cannot be disconnected from host network or connected to host network",
    ),
    ("network connect lab user", 0, ""),
    ("network connect lab user", 1, "endpoint with name user already exists in network lab"),
    ("network disconnect bridge user", 0, ""),
    ("network rm lab", 1, "has active endpoints"),
    ("network disconnect lab user", 0, ""),
    ("network disconnect lab user", 1, "is not connected to network lab"),
    ("rm -f user", 0, "user"),
    ("volume rm data", 0, "data"),
    ("network rm lab", 0, "lab"),
    ("network prune -f --filter until=maybe", 1, "failed to parse value as time or duration: \"maybe\""),
    ("service ls", 1, "This node is not a swarm manager."),
];

/// Compares a node's answers with the answers of Docker.
pub(super) fn check_answers(docker: &Docker, image: &str) {
    for (line, expected_code, expected_text) in ANSWERS {
        let args: Vec<&str> =
            line.split(' ').map(|word| if word == "IMAGE" { image } else { word }).collect();
        let output = docker.run(&args);
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        let is_expected = output.status.code() == Some(expected_code) && printed.contains(expected_text);
        assert!(is_expected, "docker {line}: {}, expected {expected_code}: {printed}", output.status);
    }
}
