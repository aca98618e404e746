//! Ids, names and labels in the forms that clients of Docker expect. They are derived from Wharf's ids and
//! names, so nothing is stored. Docker's API and the metrics show the same.
//!
//! Wharf's ids are consecutive numbers. Written as they are, they would all start with the same digits, but
//! clients shorten ids to the first 12 digits. The first digits are therefore a reversible mixture of the
//! number's bits. The other digits are a hash of the number.

use sha2::{Digest, Sha256};
use wharf_model::{
    RUN_STACK,
    expand::NAMESPACE_LABEL,
    ids::{NodeId, ServiceId, TaskId},
};

/// Number of digits of a 64-bit number in base 36.
const NUMBER_DIGITS: usize = 13;
/// Number of hashed digits that follow the number in the id of a service, task, node, secret or config.
const HASH_DIGITS: usize = 12;
const BASE_36: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// Returns the id of a task's container: 64 hexadecimal digits. The first 12 are the container's default host
/// name.
#[must_use]
pub fn container_id(task: TaskId) -> String {
    let rest = hash(&["container", &task.0.to_string()]);
    format!("{:016x}{}", mix(task.0), hex::encode(&rest[..24]))
}

/// Returns the task with this full container id.
pub fn parse_container_id(text: &str) -> Option<TaskId> {
    let number = u64::from_str_radix(text.get(..16)?, 16).ok()?;
    let task = TaskId(unmix(number));
    // Any 16 digits unmix to some number, so the hashed rest of the id has to match too.
    (container_id(task) == text).then_some(task)
}

/// Returns the id of a service or task with this number: 25 digits and lowercase letters.
pub fn swarm_id(number: u64) -> String {
    // The id is the mixed number in base 36, padded with zeros, followed by digits of a hash.
    let mut digits = [0; NUMBER_DIGITS];
    let mut rest = mix(number);
    for digit in digits.iter_mut().rev() {
        *digit = base_36_digit(rest);
        rest /= 36;
    }
    let hashed = hash(&["object", &number.to_string()]);
    digits.into_iter().map(char::from).chain(base_36_text(&hashed, HASH_DIGITS)).collect()
}

/// Returns the number of the object with this full id.
pub fn parse_swarm_id(text: &str) -> Option<u64> {
    let number = unmix(u64::from_str_radix(text.get(..NUMBER_DIGITS)?, 36).ok()?);
    (swarm_id(number) == text).then_some(number)
}

/// Bit that is set in the number of a node before it becomes an id. Nodes are counted separately from
/// services and tasks, so their ids would collide without it.
const NODE_BIT: u64 = 1 << 63;

/// Returns the id of the node with this number, in the form of the ids of services.
#[must_use]
pub fn node_id(number: u64) -> String {
    swarm_id(number | NODE_BIT)
}

/// Returns the number of the node with this full id.
pub fn parse_node_id(text: &str) -> Option<u64> {
    parse_swarm_id(text).filter(|number| number & NODE_BIT != 0).map(|number| number & !NODE_BIT)
}

/// Returns the id of an object that has only a name, such as a secret: 25 digits and lowercase letters.
/// `created` differs between objects that had the same name at different times.
pub fn object_id(kind: &str, name: &str, created: u64) -> String {
    base_36_text(&hash(&[kind, name, &created.to_string()]), NUMBER_DIGITS + HASH_DIGITS).collect()
}

/// Returns the id of a network: 64 hexadecimal digits. `vni` and `created` are 0 for the networks that every
/// node has.
pub fn network_id(name: &str, vni: u32, created: u64) -> String {
    hex::encode(hash(&["network", name, &vni.to_string(), &created.to_string()]))
}

/// Returns the id of a container's connection to a network: 64 hexadecimal digits.
pub fn endpoint_id(container: &str, network: &str) -> String {
    hex::encode(hash(&["endpoint", container, network]))
}

/// Stack of services that clients of Docker create without a stack.
pub const DEFAULT_STACK: &str = "docker";

/// Returns Docker's name of the service with this full name: `shop_web` for `shop/web`.
pub fn service_name(full_name: &str) -> String {
    match full_name.split_once('/') {
        Some((DEFAULT_STACK, name)) => name.to_owned(),
        Some((stack, name)) => format!("{stack}_{name}"),
        None => full_name.to_owned(),
    }
}

/// Returns the full names that Docker's clients see as `name`. Each `_` may be the end of a stack's name.
#[must_use]
pub fn list_full_names(name: &str) -> Vec<String> {
    let ends =
        name.match_indices('_').map(|(end, _)| end).take_while(|end| *end <= crate::limits::MAX_NAME_LENGTH);
    let in_stacks = ends.map(|end| format!("{}/{}", &name[..end], &name[end + 1..]));
    let names = in_stacks.chain([format!("{DEFAULT_STACK}/{name}")]);
    names.filter(|full_name| service_name(full_name) == name).collect()
}

/// Returns the stack of the service with this full name, unless clients of Docker created the service without
/// a stack.
pub fn stack_namespace(full_name: &str) -> Option<&str> {
    let (stack, _) = full_name.split_once('/')?;
    (stack != DEFAULT_STACK).then_some(stack)
}

/// Task of a service.
pub struct SwarmTask<'a> {
    /// Full name of the service.
    pub service: &'a str,
    /// Id of the service.
    pub service_id: ServiceId,
    /// Id of the task.
    pub id: TaskId,
    /// 0 for services with a task on each node.
    pub slot: u32,
    /// Node of the task.
    pub node: NodeId,
}

impl SwarmTask<'_> {
    /// Returns the name and the additional labels with which the cluster's Docker API shows the task's
    /// container.
    ///
    /// A single container, as of `wharf run` or `docker run`, is a service in `RUN_STACK`. It keeps its own
    /// name, and gets no labels. Any other task is named and labelled as in Docker Swarm.
    #[must_use]
    pub fn describe_container(&self) -> (String, Vec<(&'static str, String)>) {
        match self.service.strip_prefix(RUN_STACK).and_then(|rest| rest.strip_prefix('/')) {
            Some(name) => (name.to_owned(), Vec::new()),
            None => (self.name(), self.list_labels()),
        }
    }

    /// Returns the name of the task in Docker Swarm: `SERVICE.SLOT.ID`. A global service has the node's id in
    /// place of the slot.
    pub fn name(&self) -> String {
        let slot = match self.slot {
            0 => node_id(self.node.0),
            slot => slot.to_string(),
        };
        format!("{}.{slot}.{}", service_name(self.service), swarm_id(self.id.0))
    }

    /// Returns the labels that a swarm adds to the task's container.
    pub fn list_labels(&self) -> Vec<(&'static str, String)> {
        let mut labels = vec![
            ("com.docker.swarm.node.id", node_id(self.node.0)),
            ("com.docker.swarm.service.id", swarm_id(self.service_id.0)),
            ("com.docker.swarm.service.name", service_name(self.service)),
            ("com.docker.swarm.task", String::new()),
            ("com.docker.swarm.task.id", swarm_id(self.id.0)),
            ("com.docker.swarm.task.name", self.name()),
        ];
        labels.extend(stack_namespace(self.service).map(|stack| (NAMESPACE_LABEL, stack.to_owned())));
        labels
    }
}

/// Mixes the bits of a number reversibly (the output function of SplitMix64).
fn mix(number: u64) -> u64 {
    let mut mixed = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// Reverses [`mix`]. The factors are the multiplicative inverses of those in `mix`.
fn unmix(mixed: u64) -> u64 {
    let mut number = (mixed ^ (mixed >> 31) ^ (mixed >> 62)).wrapping_mul(0x3196_42b2_d24d_8ec3);
    number = (number ^ (number >> 27) ^ (number >> 54)).wrapping_mul(0x96de_1b17_3f11_9089);
    (number ^ (number >> 30) ^ (number >> 60)).wrapping_sub(0x9e37_79b9_7f4a_7c15)
}

/// Hashes texts, each with its length, so that `["ab", "c"]` and `["a", "bc"]` differ.
fn hash(texts: &[&str]) -> [u8; 32] {
    let mut hasher = Sha256::new();
    for text in texts {
        hasher.update((text.len() as u64).to_le_bytes());
        hasher.update(text);
    }
    hasher.finalize().into()
}

fn base_36_digit(number: u64) -> u8 {
    let index = usize::try_from(number % 36).unwrap_or_default();
    BASE_36.get(index).copied().unwrap_or(b'0')
}

fn base_36_text(bytes: &[u8], length: usize) -> impl Iterator<Item = char> + '_ {
    bytes.iter().take(length).map(|byte| char::from(base_36_digit(u64::from(*byte))))
}
