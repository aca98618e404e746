//! The tests of `probe` for connections: between containers, to published ports, and through routes.
//!
//! A `Station` is the pair of test containers on one node: `server` runs a web server in the stack's network,
//! and `observer` is in the node's own network. Each test fetches a file from a server, and returns `None` if
//! that works. Otherwise it returns a finding that names the most likely cause.

use super::{SERVER_PORT, Station, retry, session::run_script};
use crate::{checks::Finding, failure::Result, output::advise_wharf};
use std::time::Duration;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::timeout,
};
use wharf_proto::v1::Task;

/// Shell script that downloads a URL. Its arguments are the URL, and then options for `wget`.
const FETCH: &str = r#"url=$1 && shift && busybox timeout 3 busybox wget -q -O /dev/null "$@" "$url""#;
const FETCH_TIMEOUT: Duration = Duration::from_secs(3);

impl Station<'_> {
    /// Connects a container to its own published port. The packets pass the node's forwarding, but no tunnel.
    pub(super) async fn test_forwarding(&self) -> Result<Option<Finding>> {
        // The container's default gateway is its node. `set --` makes the URL the first argument of `FETCH`.
        let gateway = "busybox ip route | busybox awk '/^default/ { print $3; exit }'";
        let script = format!("set -- http://$({gateway}):{}/small; {FETCH}", self.port);
        let fetch = async || run_script(self.client, self.server, &script, &[]).await;
        if retry(fetch, |reply| reply.code == 0).await?.code == 0 {
            return Ok(None);
        }
        let cause = if self.has_setting("ip_forward", "0").await? {
            "net.ipv4.ip_forward is 0; set it to 1, also in /etc/sysctl.d"
        } else {
            "its firewall does not forward their packets; accept those from and to the links wh* and vx* (FORWARD), before \
                 any rule that rejects all"
        };
        Ok(Some(self.report(&format!("its containers have no network: {cause}"))))
    }

    /// Connects to the container of another station by its address. If only the small file arrives, the MTU
    /// is wrong.
    pub(super) async fn test_path(&self, to: &Station<'_>) -> Result<Option<Finding>> {
        let address = to.server.addresses.iter().find(|found| found.network.starts_with(self.stack));
        let address = address.and_then(|found| found.address.split('/').next()).unwrap_or_default();
        let url = |file: &str| format!("http://{address}:{SERVER_PORT}/{file}");
        if self.reaches(self.server, &[&url("large")]).await? {
            return Ok(None);
        }
        let text = if self.fetch(self.server, &[&url("small")]).await? {
            format!(
                "its containers get only small packets from those of {}; set the MTU (\"Packet size\" in docs/networks.md)",
                to.node.name
            )
        } else {
            format!(
                "its containers do not reach those of {} at {}; open 7481/udp and 7482/udp between them, and check that each \
                 machine reaches the other's address (--advertise in /etc/wharf/agent.env)",
                to.node.name,
                to.get_address()
            )
        };
        Ok(Some(self.report(&text)))
    }

    /// Connects to the service of another station by its name, and so through its virtual IP.
    pub(super) async fn test_service(&self, to: &Station<'_>) -> Result<Option<Finding>> {
        let url = format!("http://{}:{SERVER_PORT}/small", to.format_service_name());
        let text = format!(
            "its containers reach those of {} by their addresses, but not by the name of their service; see there: journalctl \
             -u wharf-agent",
            to.node.name
        );
        Ok((!self.reaches(self.server, &[&url]).await?).then(|| self.report(&text)))
    }

    /// Tests the ingress path: the node of `entry` must forward connections for this station's published port
    /// to this station's task. Two clients try that:
    ///
    /// 1. The observer on the node of `entry` itself.
    /// 2. An outside client: the observer of `third`, or else this computer. It must not be on this station's
    ///    node, because replies to that node's own connections need no route back through `entry`.
    pub(super) async fn test_port(
        &self,
        entry: &Station<'_>,
        third: Option<&Station<'_>>,
    ) -> Result<Option<Finding>> {
        let Some(observer) = entry.observer else { return Ok(None) };
        let address = entry.find_own_address(observer).await?;
        let url = |port: u32| format!("http://{address}:{port}/small");
        let mut works = self.reaches(observer, &[&url(self.port)]).await?;
        if works && entry.node.id != self.node.id {
            let fetch_from_outside = async |port: u32| match third.and_then(|third| third.observer) {
                Some(third) => {
                    self.fetch(third, &[&format!("http://{}:{port}/small", entry.get_address())]).await
                }
                None => Ok(fetch_from_here(entry.get_address(), port).await),
            };
            // The firewall of a cloud may block all these random ports. So the outside client only counts if
            // it reaches the published port of `entry`'s own task, which needs no forwarding between nodes.
            if fetch_from_outside(entry.port).await? {
                works = retry(async || fetch_from_outside(self.port).await, |works| *works).await?;
            }
        }
        if works {
            return Ok(None);
        }
        let cause = if entry.node.id == self.node.id {
            "check that no rule of its firewall drops them"
        } else if self.has_strict_filter().await? {
            "rp_filter is strict on its tunnels; set net.ipv4.conf.vx*.rp_filter to 2 in /etc/sysctl.d, and restart its agent"
        } else {
            "its replies do not return that way; another program, such as systemd-networkd or a VPN, has removed or overruled \
             its routing rules (ip rule), or its firewall drops them. Restart its agent"
        };
        let text =
            format!("the published ports of its tasks do not answer through {}: {cause}", entry.node.name);
        Ok(Some(self.report(&text)))
    }

    /// Sends a request through this node's proxy to the task of another station.
    pub(super) async fn test_route(&self, to: &Station<'_>, port: u32) -> Result<Option<Finding>> {
        let Some(observer) = self.observer else { return Ok(None) };
        let url = format!("http://127.0.0.1:{port}/small");
        let header = format!("Host: {}", to.format_route_host());
        let fetch = async || run_script(self.client, observer, FETCH, &[&url, "--header", &header]).await;
        let reply = retry(fetch, |reply| reply.code == 0).await?;
        let answer = reply.to_text();
        let text = format!(
            "its proxy does not serve a route to a task on {} ({}); let the firewalls accept port \
             {port}/tcp and the proxy's connections to containers, and see: {}",
            to.node.name,
            answer.split_once("wget: ").map_or("no answer", |(_, error)| error.trim()),
            advise_wharf(["proxy", "logs", "--problems"])
        );
        Ok((reply.code != 0).then(|| self.report(&text)))
    }

    /// Returns an address at which the node reaches itself. The advertised one may be the address of a NAT
    /// gateway.
    async fn find_own_address(&self, observer: &Task) -> Result<&str> {
        let links = run_script(self.client, observer, "busybox ip -4 address", &[]).await?.to_text();
        let address = self.get_address();
        Ok(if links.contains(&format!("inet {address}/")) { address } else { "127.0.0.1" })
    }

    /// Returns whether reverse path filtering is strict on a tunnel. The kernel uses the larger of the values
    /// for `all` and for the link: 0 is off, 1 is strict, and 2 is loose.
    async fn has_strict_filter(&self) -> Result<bool> {
        if self.has_setting("conf/all/rp_filter", "2").await? {
            return Ok(false);
        }
        if self.has_setting("conf/vx*/rp_filter", "1").await? {
            return Ok(true);
        }
        Ok(self.has_setting("conf/all/rp_filter", "1").await?
            && self.has_setting("conf/vx*/rp_filter", "0").await?)
    }

    /// Returns whether any of the node's files `/proc/sys/net/ipv4/PATTERN` contains this value.
    async fn has_setting(&self, pattern: &str, value: &str) -> Result<bool> {
        let script = format!("busybox grep -qx {value} /proc/sys/net/ipv4/{pattern}");
        self.succeeds_on_node(&script).await
    }

    /// Repeats a request until it succeeds, or for a while.
    async fn reaches(&self, from: &Task, arguments: &[&str]) -> Result<bool> {
        retry(async || self.fetch(from, arguments).await, |works| *works).await
    }

    async fn fetch(&self, from: &Task, arguments: &[&str]) -> Result<bool> {
        Ok(run_script(self.client, from, FETCH, arguments).await?.code == 0)
    }
}

/// Returns whether this computer can download the small file.
async fn fetch_from_here(address: &str, port: u32) -> bool {
    let fetch = async {
        let mut stream = TcpStream::connect(format!("{address}:{port}")).await?;
        // The length of "HTTP/1.1 200".
        let mut status = [0; 12];
        stream.write_all(b"GET /small HTTP/1.0\r\n\r\n").await?;
        stream.read_exact(&mut status).await?;
        std::io::Result::Ok(status.ends_with(b" 200"))
    };
    matches!(timeout(FETCH_TIMEOUT, fetch).await, Ok(Ok(true)))
}
