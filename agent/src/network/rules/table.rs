//! Fixed part of the agent's nftables table. Its chains refer to maps and sets whose elements change while
//! the agent runs. The script has these parts, in this order:
//!
//! | chains | purpose |
//! |---|---|
//! | `tunnel_*`, `guard` | drop forged packets of containers and of tunnels; do not track tunnel packets |
//! | `filter_connections` to `container_to_node` | isolate networks, and enforce allowed sources |
//! | `forward` to `mark_output` | reject connections without a target, and handle packet marks |
//! | `published_ports` to `output` | destination NAT for virtual IPs, published ports and DNS |
//! | `within_cluster` to `udp_from_node` | source NAT |

use wharf_replicated::access::{MetadataService, list_metadata_services};

use super::{BridgeConfig, GUARD_CHAIN, HAIRPIN_MARK, HOST_ROUTE_MARK, REACHED_SET, TARGETS_MAP, VXLAN_PORT};
use crate::network::address::{DOCKER_DNS_ADDRESS, IPV6_NETWORK, ipv6_of};
use crate::network::netlink::REPLY_MARK;
use crate::network::network_config::ORIGIN_MASK;
use crate::network::wireguard::{NODE_NETWORK, WIREGUARD_DEVICE, WIREGUARD_PORT};

/// Builds the fixed part of the table. Each packet passes these chains several times on its way from node to
/// node, so conditions that are cheap and apply to most packets come first.
///
/// Idioms in the script:
///
/// * `fib daddr type local` selects packets to addresses of the node.
/// * `fib saddr . iif oif != 0` selects packets whose source address is reached through the interface that
///   they came from.
/// * The priority -100 is the one that `dstnat` stands for. `nft` accepts that name only in the hook
///   `prerouting`.
/// * `oifname` of the bridge selects packets to addresses without a container. Each network as a whole is
///   routed to the bridge, and each container has a more specific route.
/// * If the rules of `GUARD_CHAIN` are missing, another program has flushed the table.
/// * `iifgroup` and `oifgroup` select links by their group. `{group}` contains the links to containers, and
///   `{tunnels}` the tunnels to other nodes.
pub(super) fn render_table(bridge: &BridgeConfig) -> String {
    let name = &bridge.name;
    let body = [
        render_sets(),
        render_tunnel_chains(bridge),
        render_isolation_chains(bridge),
        render_rejection_chains(bridge),
        render_destination_nat(bridge),
        render_source_nat(bridge),
    ]
    .concat();
    let delete_old_table = delete_table_command(name);
    format!("{delete_old_table}table inet {name} {{\n{body}}}\n")
}

/// Declares the sets and maps. The names of those for IPv6 end with `6`. They contain:
///
/// * `peers`: addresses of the nodes that send plain tunnel packets
/// * `container_subnets`: subnets of all networks that the node routes
/// * `connected_subnets`: pairs of subnets; containers in the first one may connect to those in the second
///   one
/// * `internal_subnets`: subnets whose containers cannot connect to the outside
/// * `isolated_subnets`, `allowed_outside`: in the drill of a restore, the subnets of all containers, and the
///   only addresses outside of the cluster to which they can connect
/// * `no_metadata`: addresses of containers that must not reach the metadata service of the machine's cloud
/// * `held_ingress`, `held_targets`: addresses of the containers whose clients are not admitted yet, in the
///   ingress network and in the others
/// * `hairpin_clients`: pairs of another node's address and the subnet of its containers
/// * `services`, `ingress`: chain that selects a task, by virtual IP or by port that every node publishes
/// * `targets`: addresses of the tasks that these chains select (see [`targets`](super::targets))
/// * `reached`: tasks on other nodes to which connections were led, with their protocol. The kernel adds them
/// * `origin_marks`, `origin_zones`: connection mark and conntrack zone of another node, by its hardware
///   address in the ingress network. Replies to connections that the other node accepted get its mark, which
///   routes them back to it
/// * `published`, `published6`, `published_on`: address and port of the container for each port that is
///   published on this node only; `published_on` is for ports on a single address of the node
/// * `idle_ports`: TCP ports that every node publishes for services without tasks
/// * `udp_addresses`: address from which a container of this node answers UDP packets, by its address in the
///   ingress network (see [`udp`](super::udp))
/// * `tcp_addresses`: main address of a container of this node that follows Docker Compose, by its address in
///   the ingress network
/// * `route_targets`: the same, by each other address at which proxies may connect to the container.
///   Both maps also have the addresses of former tasks (see [`successors`](super::successors))
/// * `proxy_sources`: addresses from which the proxies of other nodes connect
/// * `host_routes`, `proxy_nodes`: the node's address, by each port at which a task with the node's network
///   gets requests, and the addresses of the nodes that may send these through the ingress network
/// * `host_targets`: the destinations that `host_routes` gives to connections
/// * `fixed_sources`: fixed address of a service, by the address of each of its tasks on any node
/// * `node_addresses`: the node's own address in each network, by the network's subnet
/// * `limited_ports`, `allowed_sources`: published ports that are limited to source addresses, and these
///   addresses; `limited_on` and `allowed_on` are for ports on a single address of the node
/// * `private_ports`: limited ports that are open to the cluster's machines, and so to their containers
fn render_sets() -> String {
    format!(
        "  set peers {{ type ipv4_addr; }}
  set container_subnets {{ type ipv4_addr; flags interval; }}
  set connected_subnets {{ type ipv4_addr . ipv4_addr; flags interval; }}
  set internal_subnets {{ type ipv4_addr; flags interval; }}
  set connected_subnets6 {{ type ipv6_addr . ipv6_addr; flags interval; }}
  set internal_subnets6 {{ type ipv6_addr; flags interval; }}
  set isolated_subnets {{ type ipv4_addr; flags interval; }}
  set isolated_subnets6 {{ type ipv6_addr; flags interval; }}
  set allowed_outside {{ type ipv4_addr; flags interval; }}
  set allowed_outside6 {{ type ipv6_addr; flags interval; }}
  set no_metadata {{ type ipv4_addr; }}
  set no_metadata6 {{ type ipv6_addr; }}
  set held_ingress {{ type ipv4_addr; }}
  set held_ingress6 {{ type ipv6_addr; }}
  set held_targets {{ type ipv4_addr; }}
  set hairpin_clients {{ type ipv4_addr . ipv4_addr; flags interval; }}
  set hairpin_clients6 {{ type ipv6_addr . ipv6_addr; flags interval; }}
  map origin_marks {{ type ether_addr : mark; }}
  map origin_zones {{ typeof ether saddr : ct zone; }}
  map services {{ type ipv4_addr : verdict; }}
  map ingress {{ type inet_proto . inet_service : verdict; }}
  map published {{ type inet_proto . inet_service : ipv4_addr . inet_service; }}
  map published_on {{ type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service; }}
  map services6 {{ type ipv6_addr : verdict; }}
  map ingress6 {{ type inet_proto . inet_service : verdict; }}
  map published6 {{ type inet_proto . inet_service : ipv6_addr . inet_service; }}
  map {TARGETS_MAP} {{ typeof numgen inc mod 1 : ip daddr; }}
  map {TARGETS_MAP}6 {{ typeof numgen inc mod 1 : ip6 daddr; }}
  set {REACHED_SET} {{ type ipv4_addr . inet_proto; flags dynamic; }}
  set {REACHED_SET}6 {{ type ipv6_addr . inet_proto; flags dynamic; }}
  set idle_ports {{ type inet_service; }}
  set limited_ports {{ type inet_proto . inet_service; }}
  set private_ports {{ type inet_proto . inet_service; }}
  set limited_on {{ type ipv4_addr . inet_proto . inet_service; }}
  set allowed_sources {{ type inet_proto . inet_service . ipv4_addr; flags interval; }}
  set allowed_sources6 {{ type inet_proto . inet_service . ipv6_addr; flags interval; }}
  set allowed_on {{ type ipv4_addr . inet_proto . inet_service . ipv4_addr; flags interval; }}
  map udp_addresses {{ type ipv4_addr : ipv4_addr; }}
  map udp_addresses6 {{ type ipv6_addr : ipv6_addr; }}
  map tcp_addresses {{ type ipv4_addr : ipv4_addr; }}
  map tcp_addresses6 {{ type ipv6_addr : ipv6_addr; }}
  map route_targets {{ type ipv4_addr : ipv4_addr; }}
  set proxy_sources {{ type ipv4_addr; }}
  map host_routes {{ type inet_service : ipv4_addr; }}
  set host_targets {{ type ipv4_addr . inet_service; }}
  set proxy_nodes {{ type ipv4_addr; }}
  map fixed_sources {{ type ipv4_addr : ipv4_addr; }}
  map fixed_sources6 {{ type ipv6_addr : ipv6_addr; }}
  map node_addresses {{ type ipv4_addr : ipv4_addr; flags interval; }}
  map node_addresses6 {{ type ipv6_addr : ipv6_addr; flags interval; }}

"
    )
}

/// Renders the chains that run before connection tracking. They drop packets of containers with forged source
/// addresses, accept tunnel packets only from other nodes, and exempt these from the tracking.
fn render_tunnel_chains(bridge: &BridgeConfig) -> String {
    let group = bridge.group;
    let tunnels = bridge.tunnel_group();
    format!(
        "  # No connection tracking for tunnel packets: the connections inside them are tracked. Packets of encrypted networks
  # leave through the WireGuard device or are dropped.
  chain tunnel_output {{
    type filter hook output priority raw; policy accept;
    # Shortcut of `tunnel_output_untracked` for the most frequent packets.
    udp dport {VXLAN_PORT} ip daddr @peers notrack accept
    udp dport {{ {VXLAN_PORT}, {WIREGUARD_PORT} }} goto tunnel_output_untracked
  }}
  chain tunnel_output_untracked {{
    ip daddr @peers notrack accept
    udp dport {VXLAN_PORT} ip6 daddr {NODE_NETWORK} oifname != \"{WIREGUARD_DEVICE}\" drop
    udp dport {VXLAN_PORT} ip6 daddr {NODE_NETWORK} notrack
  }}
  # Only other nodes may send tunnel packets. WireGuard identifies them by their keys, so their source address doesn't
  # matter.
  chain tunnel_input {{
    ip saddr @peers notrack accept
    udp dport {WIREGUARD_PORT} accept
    ip6 saddr {NODE_NETWORK} iifname \"{WIREGUARD_DEVICE}\" notrack accept
    fib daddr type local drop
  }}
  # Gets the packets of containers whose source address is not routed to their link. Link-local addresses need no route.
  chain check_sender {{
    ip6 saddr fe80::/10 accept
    drop
  }}
  chain {GUARD_CHAIN} {{
    type filter hook prerouting priority raw; policy accept;
    iifgroup {group} fib saddr . iif oif != 0 accept
    iifgroup {group} goto check_sender
    # Shortcut of `tunnel_input` for the most frequent packets.
    udp dport {VXLAN_PORT} ip saddr @peers notrack accept
    # A client may use one source port for connections through several nodes. The conntrack zone of the node keeps them
    # apart; the later connection gets another port on the way to the task.
    iifgroup {tunnels} ct original zone set ether saddr map @origin_zones
    udp dport {{ {VXLAN_PORT}, {WIREGUARD_PORT} }} goto tunnel_input
  }}
"
    )
}

/// Renders the chains that isolate the networks from each other and from the outside, and that enforce the
/// allowed sources of published ports.
///
/// `from_tunnel` also records in the connection's mark which node has forwarded a connection to this node.
fn render_isolation_chains(bridge: &BridgeConfig) -> String {
    let group = bridge.group;
    let tunnels = bridge.tunnel_group();
    let gateway = bridge.subnet.gateway();
    let mark_reply = render_reply_marking();
    let drop_metadata = Vec::from_iter(list_metadata_services().map(render_metadata_rule)).join("\n    ");
    // Containers must not reach these ports of the node.
    let guarded_ports: Vec<String> = bridge.guarded_ports.iter().map(u16::to_string).collect();
    let drop_guarded = match guarded_ports.as_slice() {
        [] => String::new(),
        ports => format!("tcp dport {{ {} }} drop", ports.join(", ")),
    };
    format!(
        "  # Decides which new connections are allowed, before a task is selected for them. Only the node itself reaches its
  # loopback addresses.
  chain filter_connections {{
    type filter hook prerouting priority mangle; policy accept;
    ct state established goto filter_established
    ct state untracked udp dport {VXLAN_PORT} iifgroup != {group} accept
    jump check_limits
    iifgroup {group} goto from_container
    ip daddr 127.0.0.0/8 iifgroup {tunnels} drop
    ct state != new accept
    iifgroup {tunnels} goto from_tunnel
    iif \"lo\" accept
    ip daddr @container_subnets drop
    ip6 daddr {IPV6_NETWORK} drop
  }}
  # Nearly all packets end here. The first packet of their connection has passed the other rules.
  chain filter_established {{
    ct direction original goto check_limits
    ct mark and {ORIGIN_MASK:#x} != 0 iifgroup {group} {mark_reply}
  }}
  # Checks each packet to a limited port, not only the first one, so that a narrower limit also ends open connections.
  chain check_limits {{
    meta l4proto . th dport @limited_ports jump check_source
    ip daddr . meta l4proto . th dport @limited_on jump check_source
  }}
  chain check_source {{
    ct direction reply return
    iif \"lo\" return
    fib daddr type != local return
    iifgroup {group} ip daddr {{ {gateway}, {DOCKER_DNS_ADDRESS} }} th dport 53 return
    iifgroup {group} meta l4proto . th dport @private_ports return
    # For `meta l4proto` in a set of ranges, nft 1.0.6 swaps the order of one byte, which new kernels refuse.
    # An IPv6 packet with an extension header matches no entry, and is dropped.
    ip daddr . ip protocol . th dport . ip saddr @allowed_on return
    ip protocol . th dport . ip saddr @allowed_sources return
    ip6 nexthdr . th dport . ip6 saddr @allowed_sources6 return
    drop
  }}
  chain from_tunnel {{
    # A node that is cut off from the controllers has not heard that these clients are held back.
    ip daddr @held_ingress drop
    ip6 daddr @held_ingress6 drop
    ip daddr @held_targets ip saddr @proxy_sources drop
    ct mark set ether saddr map @origin_marks
  }}
  # Rejects connections to networks that the container isn't in.
  chain from_container {{
    ct mark and {ORIGIN_MASK:#x} != 0 ct direction reply {mark_reply}
    ip daddr {DOCKER_DNS_ADDRESS} meta l4proto {{ tcp, udp }} th dport 53 return
    ip daddr 127.0.0.0/8 drop
    ct state related return
    fib daddr type local goto container_to_node
    ip saddr . ip daddr @connected_subnets return
    ip6 saddr . ip6 daddr @connected_subnets6 return
    ip daddr @container_subnets drop
    ip6 daddr {IPV6_NETWORK} drop
    {drop_metadata}
    ip saddr @isolated_subnets ip daddr != @allowed_outside drop
    ip6 saddr @isolated_subnets6 ip6 daddr != @allowed_outside6 drop
    ip saddr @internal_subnets drop
    ip6 saddr @internal_subnets6 drop
    udp dport {{ {VXLAN_PORT}, {WIREGUARD_PORT} }} drop
  }}
  chain container_to_node {{
    meta l4proto {{ tcp, udp }} th dport 53 return
    ip saddr @internal_subnets drop
    ip6 saddr @internal_subnets6 drop
    udp dport {{ {VXLAN_PORT}, {WIREGUARD_PORT} }} drop
    {drop_guarded}
  }}
"
    )
}

/// Renders the rule that keeps the containers of non-admin users from a metadata service.
fn render_metadata_rule(MetadataService { addresses, serves_dns }: MetadataService) -> String {
    let (family, set) =
        if addresses.first().is_ipv4() { ("ip", "no_metadata") } else { ("ip6", "no_metadata6") };
    let ports = if serves_dns { "meta l4proto { tcp, udp } th dport != 53 " } else { "" };
    format!("{family} daddr {addresses} {ports}{family} saddr @{set} drop")
}

/// Renders the chains that reject connections without a target, and that set and clear packet marks.
///
/// * The chain `forward` runs after the chains of other firewalls. Other nodes probe this node by connecting
///   to an unused address (`paths/forwarding.rs`), and the rejection proves to them that no firewall drops
///   forwarded packets.
/// * After the live migration of a container, this node sees its open connections as new, possibly before the
///   route to the container exists. So `reject_connection` silently drops TCP packets without SYN, because a
///   reset would end these connections.
fn render_rejection_chains(bridge: &BridgeConfig) -> String {
    let BridgeConfig { name, group, .. } = bridge;
    let tunnels = bridge.tunnel_group();
    let mark_reply = render_reply_marking();
    format!(
        "  # Clears packet marks, which would otherwise also route the tunnel's own packets. Rejects connections to services
  # without tasks and to unused addresses. Marks connections of a container to itself: if it saw its own address as the
  # source, it would reply directly instead of through the node. Other firewalls come first, so that a rejection
  # shows the checks of paths that these let packets pass.
  chain forward {{
    type filter hook forward priority filter + 20; policy accept;
    meta mark != 0 oifgroup {tunnels} meta mark set 0
    ct state != new accept
    oifname \"{name}\" goto reject_connection
    iifgroup {group} fib daddr . iif oif != 0 meta mark set {HAIRPIN_MARK:#x}
  }}
  # Tells iptables which packets belong to routes. The translations of other programs get no mark.
  chain mark_input {{
    type filter hook input priority mangle; policy accept;
    iifgroup {tunnels} ct status dnat ip saddr @proxy_nodes ip daddr . tcp dport @host_targets meta mark set {HOST_ROUTE_MARK:#x}
  }}
  chain reject_output {{
    type filter hook output priority filter; policy accept;
    ct state untracked accept
    # The mark of `mark_output` has selected the route, and must not route the tunnel's own packets.
    ct mark and {ORIGIN_MASK:#x} != 0 ct direction reply meta mark set 0
    # In this hook, packets with a translated destination still have their old output interface.
    ct state new ct status & dnat == 0 oifname \"{name}\" goto reject_connection
    # The agent listens at ::1 for all published ports.
    ip6 daddr ::1 tcp dport @idle_ports ct state new reject with tcp reset
  }}
  # The kernel limits the number of ICMP messages, but not that of TCP resets. A client that gets neither waits for a
  # timeout. A connection also counts as new if only this node does not know it, as after the move of a container. It must
  # survive a route that is late.
  chain reject_connection {{
    tcp flags & syn == 0 drop
    meta l4proto tcp reject with tcp reset
    reject
  }}
  # The node's own answers to connections that another node accepted, such as a rejection, return through that node.
  chain mark_output {{
    type route hook output priority mangle; policy accept;
    ct mark and {ORIGIN_MASK:#x} != 0 ct direction reply {mark_reply}
  }}
"
    )
}

/// Renders the chains that translate the destination of connections to virtual IPs, published ports and the
/// DNS server.
fn render_destination_nat(bridge: &BridgeConfig) -> String {
    let BridgeConfig { dns_port, group, .. } = bridge;
    let tunnels = bridge.tunnel_group();
    let gateway = bridge.subnet.gateway();
    format!(
        "  chain published_ports {{
    meta nfproto ipv6 goto published_ports6
    dnat ip to ip daddr . meta l4proto . th dport map @published_on
    # Programs that listen on other loopback addresses, such as systemd-resolved, remain reachable.
    ip daddr 127.0.0.0/8 ip daddr != 127.0.0.1 return
    dnat ip to meta l4proto . th dport map @published
    meta l4proto . th dport vmap @ingress
  }}
  chain published_ports6 {{
    dnat ip6 to meta l4proto . th dport map @published6
    meta l4proto . th dport vmap @ingress6
  }}
  chain prerouting {{
    type nat hook prerouting priority dstnat; policy accept;
    # DNS queries go to the node's DNS server even if a container publishes this port.
    iifgroup {group} ip daddr {{ {gateway}, {DOCKER_DNS_ADDRESS} }} meta l4proto {{ tcp, udp }} th dport 53 dnat ip to {gateway}:{dns_port}
    ip daddr vmap @services
    ip6 daddr vmap @services6
    iifgroup {tunnels} ip saddr @proxy_nodes fib daddr type local dnat ip to tcp dport map @host_routes
    fib daddr type local jump published_ports
    iifgroup {tunnels} meta l4proto udp dnat ip to ip daddr map @udp_addresses
    iifgroup {tunnels} meta l4proto udp dnat ip6 to ip6 daddr map @udp_addresses6
    # A server may listen only at the address of its host name.
    iifgroup {tunnels} meta l4proto tcp dnat ip to ip daddr map @tcp_addresses
    iifgroup {tunnels} meta l4proto tcp dnat ip6 to ip6 daddr map @tcp_addresses6
    iifgroup {tunnels} meta l4proto tcp ip saddr @proxy_sources dnat ip to ip daddr map @route_targets
  }}
  chain output {{
    type nat hook output priority -100; policy accept;
    ip daddr vmap @services
    ip6 daddr vmap @services6
    # The kernel forwards no packets from ::1. The agent accepts these connections itself.
    ip6 daddr ::1 return
    fib daddr type local jump published_ports
    meta l4proto tcp dnat ip to ip daddr map @route_targets
  }}
"
    )
}

/// Renders the chains that translate source addresses. A connection gets an address of the node as its source
/// in these cases:
///
/// * It leads from a container to the outside.
/// * It comes from a loopback address, to which no container could reply.
/// * Its replies would bypass the node that has translated its destination, such as when a container reaches
///   itself through its service ("hairpin").
/// * It is UDP to a published port, and the server might answer from another address than the client expects.
///
/// A connection from a task of a service with a fixed address gets that address. The node of the server does
/// this, because the address is a virtual IP, for whose replies there is no route to the task's node.
fn render_source_nat(bridge: &BridgeConfig) -> String {
    let group = bridge.group;
    let tunnels = bridge.tunnel_group();
    let gateway = bridge.subnet.gateway();
    let gateway6 = ipv6_of(gateway);
    format!(
        "  chain within_cluster {{
    type nat hook postrouting priority srcnat - 1; policy accept;
    oifgroup {group} goto to_container
    oifgroup {tunnels} ct status dnat meta l4proto {{ tcp, udp }} jump record_target
    oifgroup {tunnels} ip saddr 127.0.0.0/8 masquerade
    # A node drops packets that arrive with its own address as their source. So a client on the task's own node, such as
    # another container there, appears with the address of this node.
    oifgroup {tunnels} ip saddr . ip daddr @hairpin_clients masquerade
    oifgroup {tunnels} ip6 saddr . ip6 daddr @hairpin_clients6 masquerade
    oifgroup {tunnels} goto keep_source
  }}
  # Only the first translation of a connection counts. This one changes nothing, and so keeps later chains from masquerading.
  # Docker's would, as long as it has a network with the same subnet, such as that of an adopted project.
  chain keep_source {{
    ip saddr @container_subnets snat ip to ip saddr
  }}
  chain postrouting {{
    type nat hook postrouting priority srcnat; policy accept;
    oifgroup {{ {group}, {tunnels} }} accept
    ip saddr @container_subnets ip daddr != @container_subnets masquerade
    ip6 saddr {IPV6_NETWORK} ip6 daddr != {IPV6_NETWORK} masquerade
  }}
  # When a task stops, only the nodes that have this record search their tracked connections for it.
  chain record_target {{
    add @{REACHED_SET} {{ ip daddr . meta l4proto }}
    add @{REACHED_SET}6 {{ ip6 daddr . meta l4proto }}
  }}
  chain to_container {{
    meta l4proto udp goto udp_to_container
    meta mark {HAIRPIN_MARK:#x} meta nfproto ipv4 snat ip to {gateway}
    meta mark {HAIRPIN_MARK:#x} meta nfproto ipv6 snat ip6 to {gateway6}
    ip saddr 127.0.0.0/8 snat ip to {gateway}
    goto from_fixed_address
  }}
  chain from_fixed_address {{
    snat ip to ip saddr map @fixed_sources
    snat ip6 to ip6 saddr map @fixed_sources6
    goto keep_source
  }}
  # A server on all addresses answers a UDP packet from the address that its route to the client has. If the client is a
  # container that uses a published port, this can be another address than the one that got the packet. So the client
  # appears with the node's address in the network of that address, as a container that connects to itself does.
  chain udp_to_container {{
    meta mark {HAIRPIN_MARK:#x} goto udp_from_node
    ip saddr 127.0.0.0/8 goto udp_from_node
    ct status & dnat == 0 goto from_fixed_address
    ct original ip saddr . ct original ip daddr @connected_subnets goto from_fixed_address
    ct original ip6 saddr . ct original ip6 daddr @connected_subnets6 goto from_fixed_address
    ip saddr @container_subnets goto udp_from_node
    ip6 saddr {IPV6_NETWORK} goto udp_from_node
  }}
  chain udp_from_node {{
    snat ip to ip daddr map @node_addresses
    snat ip6 to ip6 daddr map @node_addresses6
    meta nfproto ipv4 snat ip to {gateway}
    meta nfproto ipv6 snat ip6 to {gateway6}
  }}
"
    )
}

/// Renders the statements that mark a reply, so that a routing rule sends it back through the node that
/// accepted the connection. They copy that node's number from the upper bits of the connection's mark to the
/// packet's mark, and add `REPLY_MARK`.
fn render_reply_marking() -> String {
    let shift = ORIGIN_MASK.trailing_zeros();
    format!("meta mark set ct mark >> {shift} meta mark set meta mark or {REPLY_MARK:#x}")
}

/// Returns the `nft` commands that delete the table. The first one creates the table if it is missing,
/// because `nft` cannot delete a missing table.
pub(in crate::network) fn delete_table_command(name: &str) -> String {
    format!("table inet {name}\ndelete table inet {name}\n")
}
