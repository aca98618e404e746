//! Random updates for tests, as node 1 might get them. Few ids and addresses exist, so that entries often
//! replace and contradict each other.

use fastrand::Rng;
use wharf_model::{
    INGRESS_NETWORK,
    ids::{NodeId, ServiceId, TaskId},
};
use wharf_proto::v1::{
    CanaryShare, IngressPort, NetworkNews, NetworkPeer, NodeNetwork, PeerChanges, ServiceEndpoint,
    ServiceNetwork, TaskEndpoint,
};

/// VNIs of the networks. Network N has the subnet `10.N.0.0/16`, so the subnets touch each other.
pub(crate) const VNIS: [u32; 3] = [70, 71, 72];
/// VNI of the ingress network.
const INGRESS: u32 = 71;

/// Source of updates. The same seed gives the same ones.
pub(crate) struct RandomUpdates(Rng);

impl RandomUpdates {
    pub(crate) fn new(seed: u64) -> Self {
        RandomUpdates(Rng::with_seed(seed))
    }

    /// Returns the next update. Most of them concern one task.
    pub(crate) fn create_update(&mut self) -> NetworkNews {
        let mut update = NetworkNews::default();
        let vni = VNIS[self.0.usize(..VNIS.len())];
        match self.0.u8(..40) {
            0 => {
                update.full = true;
                update.node = NodeId(1).to_string();
                update.networks = VNIS.map(|vni| self.create_network(vni)).into();
                update.services = (0..4).map(|_| self.create_service()).collect();
                update.tasks = (0..30).map(|_| self.create_task()).collect();
            }
            1 => update.gone_networks.push(vni),
            2..=5 => update.networks.push(self.create_network(vni)),
            6..=10 => {
                let peers = vec![self.create_peer(vni)];
                let gone_nodes = vec![self.choose_peer().to_string()];
                update.peer_changes.push(PeerChanges { vni, peers, gone_nodes });
            }
            11 => update.gone_services.push(self.choose_service()),
            12..=16 => update.services.push(self.create_service()),
            17..=19 => {
                let canary = self.0.bool().then(|| CanaryShare { update: 1, percent: self.0.u32(1..=50) });
                let is_fallback = canary.is_none();
                update.starting_tasks.push(TaskEndpoint { canary, is_fallback, ..self.create_task() });
            }
            20..=25 => update.gone_tasks = (0..self.0.u8(1..9)).map(|_| self.choose_task()).collect(),
            _ => update.tasks = (0..self.0.u8(1..4)).map(|_| self.create_task()).collect(),
        }
        update
    }

    fn choose_peer(&mut self) -> NodeId {
        NodeId(self.0.u64(2..6))
    }

    fn choose_service(&mut self) -> String {
        ServiceId(self.0.u64(1..4)).to_string()
    }

    fn choose_task(&mut self) -> String {
        TaskId(self.0.u64(1..60)).to_string()
    }

    fn create_network(&mut self, vni: u32) -> NodeNetwork {
        NodeNetwork {
            vni,
            name: if vni == INGRESS { INGRESS_NETWORK.to_owned() } else { format!("net{vni}") },
            driver: "overlay".to_owned(),
            subnet: format!("10.{vni}.0.0/16"),
            own: format!("10.{vni}.1.0/24"),
            internal: vni != INGRESS && self.0.bool(),
            ipv6: vni != INGRESS && self.0.bool(),
            peers: (0..3).map(|_| self.create_peer(vni)).collect(),
            ..NodeNetwork::default()
        }
    }

    /// Returns the ids of random networks. Each network is left out in one of `rarity` cases.
    fn choose_networks(&mut self, rarity: u8) -> Vec<u32> {
        let mut networks = Vec::new();
        for vni in VNIS {
            if self.0.u8(..rarity) > 0 {
                networks.push(vni);
            }
        }
        networks
    }

    fn create_peer(&mut self, vni: u32) -> NetworkPeer {
        let NodeId(node) = self.choose_peer();
        let address = format!("192.168.{}.{node}", self.0.u8(7..9));
        let is_in_other_site = address.starts_with("192.168.8.");
        let mut addresses = Vec::new();
        for further in [format!("172.31.0.{node}"), format!("fd00::{node}")] {
            if self.0.bool() {
                addresses.push(further);
            }
        }
        NetworkPeer {
            node: NodeId(node).to_string(),
            address,
            addresses,
            is_in_other_site,
            subnet: format!("10.{vni}.{node}.0/24"),
            fixed_addresses: (self.0.u8(..5) == 0)
                .then(|| format!("10.{vni}.99.{node}"))
                .into_iter()
                .collect(),
            ..NetworkPeer::default()
        }
    }

    fn create_service(&mut self) -> ServiceEndpoint {
        let id = self.choose_service();
        let last_octet = self.0.u8(2..7);
        let networks = self.choose_networks(4).into_iter().map(|vni| ServiceNetwork {
            vni,
            address: format!("10.{vni}.0.{last_octet}"),
            aliases: vec![format!("alias{last_octet}")],
        });
        let networks = networks.collect();
        let ports = (0..self.0.u8(..3)).map(|_| IngressPort {
            published: self.0.u32(8080..8083),
            target: self.0.u32(80..82),
            protocol: if self.0.bool() { "tcp" } else { "udp" }.to_owned(),
        });
        let ports = ports.collect();
        let name = format!("service{id}");
        let stack = "shop".to_owned();
        ServiceEndpoint {
            id,
            stack,
            name,
            dnsrr: self.0.u8(..6) == 0,
            networks,
            ports,
            local: self.0.bool(),
            near: last_octet > 4,
            fixed_networks: if last_octet == 2 { VNIS.into() } else { Vec::new() },
            ..ServiceEndpoint::default()
        }
    }

    fn create_task(&mut self) -> TaskEndpoint {
        let node = self.0.u64(1..6);
        let last_octet = self.0.u8(2..12);
        let networks = self.choose_networks(6).into_iter();
        TaskEndpoint {
            addresses: networks.map(|vni| (vni, format!("10.{vni}.{node}.{last_octet}"))).collect(),
            id: self.choose_task(),
            service: self.choose_service(),
            node: NodeId(node).to_string(),
            slot: self.0.u32(..4),
            hostname: format!("host{last_octet}"),
            ipv6: self.0.bool(),
            ..TaskEndpoint::default()
        }
    }
}
