//! Tests of `RUN --mount=type=ssh`, and of `ADD` with SSH. The closure of a `BuildTest` takes the place of
//! the command, and returns its exit code.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;
use tokio::process::Child;
use wharf_build::exec::{Container, MountSource};
use wharf_build::ssh::client::LocalSshAgents;
use wharf_build::ssh::node::SshAgents;

use super::support::{BuildTest, new_spec};

/// Request for the list of keys: the length in four bytes, and the type.
const LIST_KEYS: [u8; 5] = [0, 0, 0, 1, 11];
/// Request to remove all keys.
const REMOVE_KEYS: [u8; 5] = [0, 0, 0, 1, 19];
/// Reply to a request that was rejected.
const FAILURE: [u8; 5] = [0, 0, 0, 1, 5];

/// Sends a request to an agent, and returns the reply.
fn request(agent: &mut UnixStream, message: &[u8]) -> Vec<u8> {
    agent.write_all(message).unwrap();
    let mut reply = vec![0; 4];
    agent.read_exact(&mut reply).unwrap();
    let length = u32::from_be_bytes(reply[..].try_into().unwrap()) as usize;
    reply.resize(4 + length, 0);
    agent.read_exact(&mut reply[4..]).unwrap();
    reply
}

/// Returns the socket on this machine that is mounted at `target`.
fn socket<'a>(container: &'a Container, target: &str) -> &'a Path {
    let mount = container.mounts.iter().find(|mount| mount.target == target);
    match &mount.unwrap_or_else(|| panic!("nothing is mounted at {target}")).source {
        MountSource::Path(path) => path,
        MountSource::Memory(_) => panic!("{target} is no socket"),
    }
}

/// Connects a build with the agents of a client, as a session does.
fn connect(agents: LocalSshAgents) -> SshAgents {
    let (node, mut to_client) = SshAgents::new(agents.ids());
    let (mut client, mut to_node) = agents.serve();
    let receiver = node.clone();
    tokio::spawn(async move {
        while let Some(message) = to_client.recv().await {
            client.receive(message);
        }
    });
    tokio::spawn(async move {
        while let Some(message) = to_node.recv().await {
            receiver.receive(message);
        }
    });
    node
}

/// Starts an agent that answers each request with the number of its connection and the request. Returns the
/// requests.
fn start_ssh_agent(path: &Path) -> Arc<Mutex<Vec<Vec<u8>>>> {
    let listener = UnixListener::bind(path).unwrap();
    let requests: Arc<Mutex<Vec<Vec<u8>>>> = Arc::default();
    let log = requests.clone();
    tokio::spawn(async move {
        for connection in 0.. {
            let (mut stream, _) = listener.accept().await.unwrap();
            let log = log.clone();
            tokio::spawn(async move {
                let mut message = [0; 5];
                while stream.read_exact(&mut message).await.is_ok() {
                    log.lock().push(message.to_vec());
                    stream.write_all(&[0, 0, 0, 2, connection, message[4]]).await.unwrap();
                }
            });
        }
    });
    requests
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_use_the_keys_of_the_client() {
    let test = BuildTest::new(|container| {
        let default = socket(container, "/run/buildkit/ssh_agent.0");
        assert!(container.env.contains(&"SSH_AUTH_SOCK=/run/buildkit/ssh_agent.0".to_owned()));
        let metadata = fs::metadata(socket(container, "/other")).unwrap();
        assert_eq!((metadata.mode() & 0o777, metadata.uid(), metadata.gid()), (0o640, 12, 34));
        // All connections are open at the same time.
        let mut agents: Vec<UnixStream> = (0..10).map(|_| UnixStream::connect(default).unwrap()).collect();
        for _ in 0..2 {
            let mut replies: Vec<Vec<u8>> =
                agents.iter_mut().rev().map(|agent| request(agent, &LIST_KEYS)).collect();
            replies.sort();
            let wanted: Vec<Vec<u8>> = (0..10).map(|connection| vec![0, 0, 0, 2, connection, 11]).collect();
            assert_eq!(replies, wanted);
        }
        assert_eq!(request(&mut agents[0], &REMOVE_KEYS), FAILURE);
        fs::write(container.rootfs.join("done"), "").unwrap();
        0
    });
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("agent");
    let requests = start_ssh_agent(&path);
    let options = ["default".to_owned(), format!("other={}", path.display())];
    // The option `default` names no socket, so it uses the second argument. `wharf` passes `SSH_AUTH_SOCK`
    // there.
    let agents = LocalSshAgents::open(&options, Some(&path)).await.unwrap();
    let mut spec = new_spec(
        "FROM scratch\nRUN --mount=type=ssh --mount=type=ssh,id=other,target=/other,mode=0640,uid=12,gid=34 x\n",
    );
    spec.ssh = connect(agents);
    let built = test.build(spec).await.unwrap();
    assert!(test.inspect(&built, |root| root.join("done").exists() && !root.join("run").exists()).await);
    let requests = requests.lock();
    // Each of the ten connections has sent two requests. The request to remove the keys was not forwarded.
    assert!(requests.len() == 20 && requests.iter().all(|message| *message == LIST_KEYS), "{requests:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_required_agents_must_exist() {
    let test = BuildTest::new(|container| {
        i32::from(container.mounts.iter().any(|mount| mount.target.contains("ssh_agent")))
    });
    test.build(new_spec("FROM scratch\nRUN --mount=type=ssh x\n")).await.unwrap();
    let missing = test.build(new_spec("FROM scratch\nRUN --mount=type=ssh,id=git,required x\n")).await;
    assert_eq!(
        missing.map(drop).unwrap_err(),
        "line 2: the SSH agent git is required: pass it with --ssh git"
    );
}

/// Creates a pair of keys, and returns the path of the private one.
fn generate_key(directory: &Path, name: &str) -> PathBuf {
    let key = directory.join(name);
    let generated =
        Command::new("ssh-keygen").args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(&key).status();
    assert!(generated.expect("install openssh-client").success());
    key
}

#[tokio::test(flavor = "multi_thread")]
async fn key_files_stay_on_the_client() {
    let directory = tempfile::tempdir().unwrap();
    let key = generate_key(directory.path(), "key");
    let public_key = fs::read_to_string(key.with_extension("pub")).unwrap();
    let test = BuildTest::new(|container| {
        let mut agent = UnixStream::connect(socket(container, "/agent")).unwrap();
        let reply = request(&mut agent, &LIST_KEYS);
        // The reply has the type 12, and contains the number of keys.
        fs::write(container.rootfs.join("reply"), &reply[4..]).unwrap();
        0
    });
    let agents = LocalSshAgents::open(&[format!("default={}", key.display())], None).await.unwrap();
    let mut spec = new_spec("FROM scratch\nRUN --mount=type=ssh,target=/agent x\n");
    spec.ssh = connect(agents);
    let built = test.build(spec).await.unwrap();
    let reply = test.inspect(&built, |root| fs::read(root.join("reply")).unwrap()).await;
    assert_eq!(reply[..5], [12, 0, 0, 0, 1]);
    // The comment of the key follows the key itself.
    let comment = public_key.trim().rsplit(' ').next().unwrap();
    assert!(reply.ends_with(comment.as_bytes()), "{public_key}");
}

/// Starts an SSH server with a new key, which accepts only `user_key`. It refuses to run Git. Returns it with
/// its address.
async fn start_ssh_server(address: &str, name: &str, user_key: &Path) -> (Child, String) {
    let directory = user_key.parent().unwrap();
    let mut rclone = tokio::process::Command::new("rclone");
    rclone
        .args(["serve", "sftp", "--config=", "--addr", address, "--key"])
        .arg(generate_key(directory, name));
    rclone.arg("--authorized-keys").arg(user_key.with_extension("pub")).arg(directory);
    let mut server = rclone.stderr(Stdio::piped()).kill_on_drop(true).spawn().expect("install rclone");
    let mut log = BufReader::new(server.stderr.as_mut().unwrap()).lines();
    loop {
        let line = log.next_line().await.unwrap().expect("the server runs");
        if let Some((_, address)) = line.split_once("listening on ") {
            return (server, address.trim().to_owned());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn git_logs_in_with_the_keys_of_the_client_at_a_server_that_keeps_its_key() {
    let directory = tempfile::tempdir().unwrap();
    let key = generate_key(directory.path(), "user");
    let (mut server, address) = start_ssh_server("127.0.0.1:0", "first", &key).await;
    let test = BuildTest::new(|_| 0);
    let add = async |options: &[String]| {
        let mut spec = new_spec(&format!("FROM scratch\nADD ssh://git@{address}/app.git /app\n"));
        spec.ssh = connect(LocalSshAgents::open(options, None).await.unwrap());
        test.build(spec).await.map(drop).unwrap_err()
    };
    let error = add(&[]).await;
    assert!(error.contains("Permission denied") && error.contains("--ssh default"), "{error}");
    let with_key = [format!("default={}", key.display())];
    let error = add(&with_key).await;
    assert!(
        error.contains("git-upload-pack") && error.contains("not implemented"),
        "the login must succeed: {error}"
    );

    server.kill().await.unwrap();
    let _server = start_ssh_server(&address, "second", &key).await;
    let error = add(&with_key).await;
    assert!(error.contains("Host key verification failed"), "{error}");
}
