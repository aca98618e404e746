//! Git server for the tests of sources: OpenSSH's `sshd` with `git-shell`, and `git http-backend` behind a
//! web server with a password.

use crate::{cluster::Cluster, host::Host, process::Process, wait::wait_for};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

/// Password for HTTP.
const TOKEN: &str = "token-4f9c1d7e2b";
/// Script that starts `sshd` with a user `git`. This machine's own users and its directory `/run` stay as
/// they are.
const START_SSH: &str = r#"
printf 'git:*:0:0::%s:/bin/sh\nsshd:*:100:65534::/run/sshd:/bin/false\n' "$PWD" > passwd
mount --bind passwd /etc/passwd && mount -t tmpfs none /run && mkdir -m 755 /run/sshd || exit
exec "$0" -D -e -r -f /dev/null -p 2222 -h "$PWD/host_key" -o PidFile=none -o StrictModes=no -o PermitRootLogin=yes \
    -o PasswordAuthentication=no -o "AuthorizedKeysFile=$PWD/authorized_keys" -o 'ForceCommand=git-shell -c "$SSH_ORIGINAL_COMMAND"'
"#;

/// Running server on the host 10.88.0.61. Dropping it stops the server.
#[derive(Debug)]
pub struct GitServer {
    directory: PathBuf,
    _programs: [Process; 2],
    host: Host,
}

/// Repository of a [`GitServer`]. Its commits are served at once.
#[derive(Debug)]
pub struct GitRepository(pub PathBuf);

impl GitServer {
    /// Starts a server without repositories.
    ///
    /// # Panics
    /// If it does not start.
    #[must_use]
    pub fn start(cluster: &Cluster) -> Self {
        let host = cluster.add_host("git", 61);
        let directory = PathBuf::from(cluster.path("git"));
        let write = |name: &str, text: &str, mode: u32| {
            let path = directory.join(name);
            fs::write(&path, text)
                .and_then(|()| fs::set_permissions(&path, PermissionsExt::from_mode(mode)))
                .expect("write a file");
        };
        fs::create_dir_all(directory.join("cgi-bin")).expect("create a directory");
        let backend = format!(
            "#!/bin/sh\nGIT_TRACE_PACKET={0}/packets.log GIT_PROJECT_ROOT={0} GIT_HTTP_EXPORT_ALL=1 exec git http-backend\n",
            directory.display()
        );
        write("cgi-bin/git", &backend, 0o755);
        write("httpd.conf", &format!("/:x-access-token:{TOKEN}\n"), 0o600);
        write("token", &format!("{TOKEN}\n"), 0o600);
        write("authorized_keys", "", 0o600);
        let mut keygen = Command::new("ssh-keygen");
        let created =
            keygen.args(["-q", "-t", "ed25519", "-N", "", "-f"]).arg(directory.join("host_key")).status();
        assert!(created.expect("ssh-keygen can be run").success());
        let sshd = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/ssh-server/sshd");
        assert!(sshd.exists(), "deploy/test all creates {}", sshd.display());
        let mut ssh = host.command("unshare");
        let mut http = host.command("busybox");
        ssh.args(["--mount", "sh", "-c", START_SSH]).arg(sshd).current_dir(&directory).env("PWD", &directory);
        http.args(["httpd", "-f", "-p", "8000", "-c", "httpd.conf"]).current_dir(&directory);
        let programs = [
            Process::spawn(ssh, &directory.join("sshd.log")),
            Process::spawn(http, &directory.join("httpd.log")),
        ];
        wait_for("the Git server listens", 30, || {
            let sockets = host.command("ss").arg("-Hltn").output().expect("ss can be run").stdout;
            [":2222", ":8000"]
                .iter()
                .all(|port| String::from_utf8_lossy(&sockets).contains(port))
                .then_some(())
        });
        GitServer { directory, _programs: programs, host }
    }

    /// Returns its host, whose connection tests can cut.
    #[must_use]
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Creates a repository without commits, with the default branch `main`.
    ///
    /// # Panics
    /// If that fails.
    #[must_use]
    pub fn create(&self, name: &str) -> GitRepository {
        let repository = GitRepository(self.directory.join(name));
        fs::create_dir(&repository.0).expect("create a directory");
        repository.git(&["init", "-q", "-b", "main"]);
        // As at the forges, clients may leave out the contents that they do not need.
        repository.git(&["config", "uploadpack.allowFilter", "true"]);
        repository
    }

    /// Returns the address of a repository for SSH.
    #[must_use]
    pub fn ssh_url(&self, name: &str) -> String {
        format!("ssh://git@{}:2222{}/{name}", self.host.address, self.directory.display())
    }

    /// Returns the address of a repository for HTTP.
    #[must_use]
    pub fn http_url(&self, name: &str) -> String {
        format!("http://{}:8000/cgi-bin/git/{name}", self.host.address)
    }

    /// Returns the path of a file with the token for HTTP.
    #[must_use]
    pub fn token_file(&self) -> String {
        self.directory.join("token").display().to_string()
    }

    /// Lets the holder of a public key read all repositories, and nobody else.
    ///
    /// # Panics
    /// If that fails.
    pub fn authorize(&self, key: &str) {
        fs::write(self.directory.join("authorized_keys"), format!("{key}\n")).expect("write a file");
    }
}

impl GitRepository {
    /// Runs `git` in the repository as the user Ann, and returns its output.
    ///
    /// # Panics
    /// If it fails.
    pub fn git(&self, args: &[&str]) -> String {
        let mut git = Command::new("git");
        git.args(["-c", "user.name=Ann", "-c", "user.email=ann@example.org"])
            .env("GIT_CONFIG_GLOBAL", "/dev/null");
        let output = git.args(args).current_dir(&self.0).output().expect("git can be run");
        assert!(output.status.success(), "git {args:?}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8_lossy(&output.stdout).trim().to_owned()
    }

    /// Writes files, commits all changes, and returns the id of the commit.
    ///
    /// # Panics
    /// If that fails.
    pub fn commit(&self, files: &[(&str, &str)]) -> String {
        for (name, text) in files {
            let path = self.0.join(name);
            fs::create_dir_all(path.parent().expect("a file has a directory")).expect("create a directory");
            fs::write(path, text).expect("write a file");
        }
        self.git(&["add", "-A"]);
        self.git(&["commit", "-q", "--allow-empty", "-m", "Change the shop"]);
        self.git(&["rev-parse", "HEAD"])
    }
}
