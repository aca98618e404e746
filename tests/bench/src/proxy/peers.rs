//! Starts nginx, HAProxy and Caddy, each with a thread or process for each processor.

use super::{Candidate, OPENSSL_DEFAULTS};
use crate::tools;
use anyhow::ensure;
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{path::Path, process::Command};
use wharf_tests::{Cluster, Process, node_resources::children, wait_until};

/// Number of routes.
pub const ROUTES: usize = 1000;
/// Name, ports, program and arguments of each peer. The path of its settings follows the arguments.
const PEERS: [(&str, [u16; 2], &str, &str); 3] = [
    ("nginx", [8001, 9001], tools::NGINX, "-e stderr -c"),
    ("HAProxy", [8002, 9002], tools::HAPROXY, "-f"),
    ("Caddy", [8003, 9003], tools::CADDY, "run --config"),
];

/// Running peers.
pub struct Peers(Vec<Process>);

impl Peers {
    /// Writes the certificate `site.pem`, and the settings of all peers for a task with this address.
    pub fn prepare(cluster: &Cluster, task: &str) -> anyhow::Result<Self> {
        let pem = cluster.path("site.pem");
        let directory = cluster.path("");
        let mut openssl = Command::new("openssl");
        openssl.args("req -x509 -nodes -subj /CN=site -newkey ec -pkeyopt ec_paramgen_curve:P-256 -addext subjectAltName=DNS:*.site.test".split(' '));
        ensure!(
            openssl.args(["-keyout", &pem, "-out", &pem]).output()?.status.success(),
            "openssl cannot create a certificate"
        );
        let hosts = || (0..ROUTES).map(|index| format!("h{index}.site.test"));

        let servers: String = hosts()
            .map(|host| format!("server {{ listen 8001; listen 9001 ssl http2; server_name {host}; location / {{ proxy_pass http://task; }} }}\n"))
            .collect();
        let nginx = format!(
            "daemon off; worker_processes auto; pid {directory}/nginx.pid; worker_rlimit_nofile 16000; events {{ worker_connections 15000; }}
            http {{ access_log off; keepalive_requests 100000000; keepalive_timeout 180s; server_names_hash_max_size 4096;
            client_body_temp_path {directory}/temp; proxy_temp_path {directory}/temp; fastcgi_temp_path {directory}/temp;
            uwsgi_temp_path {directory}/temp; scgi_temp_path {directory}/temp; proxy_http_version 1.1; proxy_set_header Connection '';
            proxy_set_header Host $host; proxy_set_header X-Forwarded-For $remote_addr; proxy_set_header X-Real-IP $remote_addr;
            proxy_set_header X-Forwarded-Proto $scheme; proxy_set_header X-Forwarded-Host $host; proxy_set_header X-Forwarded-Port $server_port;
            ssl_protocols TLSv1.2 TLSv1.3; ssl_certificate {pem}; ssl_certificate_key {pem};
            upstream task {{ server {task}; keepalive 128; keepalive_requests 100000000; }}
            server {{ listen 8001 reuseport; listen 9001 ssl http2 reuseport; return 404; }}\n{servers} }}"
        );
        cluster.write_file("nginx", &nginx);

        let map = cluster
            .write_file("hosts.map", &hosts().map(|host| format!("{host} task\n")).collect::<String>());
        let haproxy = format!(
            "global\n no strict-limits\n maxconn 10500\ndefaults\n mode http\n timeout client 180s\n timeout server 60s\n timeout connect 3s\n option forwardfor\n \
             http-reuse always\nfrontend all\n bind :8002\n bind :9002 ssl crt {pem} alpn h2,http/1.1\n \
             use_backend %[req.hdr(host),field(1,:),lower,map({map})]\nbackend task\n server task {task}:80\n"
        );
        cluster.write_file("HAProxy", &haproxy);

        let proxy = serde_json::json!([{ "handler": "reverse_proxy", "upstreams": [{ "dial": format!("{task}:80") }],
            "transport": { "protocol": "http", "keep_alive": { "max_idle_conns_per_host": 128 } } }]);
        let routes: Vec<_> = hosts().map(|host| serde_json::json!({ "match": [{ "host": [host] }], "handle": proxy, "terminal": true })).collect();
        let server = serde_json::json!({ "listen": [":8003", ":9003"], "routes": routes, "protocols": ["h1", "h2"],
            "automatic_https": { "disable": true }, "tls_connection_policies": [{ "certificate_selection": { "any_tag": ["site"] } }] });
        let caddy = serde_json::json!({ "admin": { "disabled": true }, "apps": { "http": { "http_port": 8003, "servers": { "all": server } },
            "tls": { "certificates": { "load_files": [{ "certificate": pem, "key": pem, "tags": ["site"] }] } } } });
        cluster.write_file("Caddy", &caddy.to_string());
        Ok(Peers(Vec::new()))
    }

    /// Starts new processes of all proxies, also of Wharf's.
    pub fn restart(&mut self, cluster: &Cluster) -> anyhow::Result<Vec<Candidate>> {
        self.stop();
        let old = cluster.list_proxies(0);
        old.iter().try_for_each(|pid| kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL))?;
        let pids = wait_until(
            "the agent starts a proxy",
            60,
            || cluster.list_proxies(0),
            |pids| !pids.is_empty() && *pids != old,
        );
        cluster.wait_for_route(0, "https://h0.site.test/", &["-k"]);
        let mut candidates = vec![Candidate { name: "Wharf", ports: [80, 443], pids }];
        for (name, ports, program, line) in PEERS {
            let mut command = cluster.agent_host(0).command(&tools::find(program)?.to_string_lossy());
            command
                .args(line.split(' '))
                .arg(cluster.path(name))
                .envs(OPENSSL_DEFAULTS)
                .env("HOME", cluster.path(""))
                .env_remove("http_proxy")
                .env_remove("HTTP_PROXY");
            let process = Process::spawn(command, Path::new(&cluster.path(&format!("{name}.log"))));
            let fetch = || {
                (
                    cluster.fetch_route(0, &format!("https://h0.site.test:{}/", ports[1]), &["-k"]),
                    process.output(),
                )
            };
            let _ = wait_until(&format!("{name} answers"), 60, fetch, |(body, _)| body.is_ok());
            candidates.push(Candidate {
                name,
                ports,
                pids: [vec![process.pid()], children(&[process.pid()])].concat(),
            });
            self.0.push(process);
        }
        Ok(candidates)
    }

    fn stop(&mut self) {
        // With SIGKILL, the workers of nginx would stay.
        for mut process in self.0.drain(..) {
            process.signal(Signal::SIGTERM);
            process.wait();
        }
    }
}

impl Drop for Peers {
    fn drop(&mut self) {
        self.stop();
    }
}
