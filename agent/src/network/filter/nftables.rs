//! Encodes changes of the agent's nftables table as netlink messages, and commits them in one transaction.
//! This is much cheaper than starting `nft`, and the messages are the same that `nft` sends for the same
//! elements and rules.
//!
//! A rule is a list of *expressions*, which pass values to each other in registers. The numbers of the
//! attributes are from `linux/netfilter/nf_tables.h`.

use std::io;
use std::net::IpAddr;

use nix::errno::Errno;
use parking_lot::Mutex;
use rtnetlink::packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL};
use wharf_model::Protocol;

use crate::network::address::Cidr;
use crate::network::netfilter::{
    Message, Socket, encode_bytes, encode_nested, encode_number, encode_text, find_attribute,
};
use crate::network::rules::{Chain, Change, Entrance, Field, Key, Selection, Value};

/// Attribute with the name of the table, in all messages.
const TABLE: u16 = 1;
/// Attributes of the messages for chains, rules and set elements.
const CHAIN_NAME: u16 = 3;
const RULE_CHAIN: u16 = 2;
const RULE_EXPRESSIONS: u16 = 4;
const ELEMENTS_SET: u16 = 2;
const ELEMENTS_LIST: u16 = 3;
/// Entry of any list.
const LIST_ENTRY: u16 = 1;
/// Nested attributes. The first word of each name is the attribute that contains it.
const ELEMENT_KEY: u16 = 1;
const ELEMENT_DATA: u16 = 2;
const ELEMENT_FLAGS: u16 = 3;
const ELEMENT_KEY_END: u16 = 10;
const DATA_VALUE: u16 = 1;
const DATA_VERDICT: u16 = 2;
const VERDICT_CODE: u16 = 1;
const VERDICT_CHAIN: u16 = 2;
const EXPRESSION_NAME: u16 = 1;
const EXPRESSION_DATA: u16 = 2;
/// Attribute with the kernel's counter of transactions.
const GENERATION_ID: u16 = 1;
/// Registers in which expressions pass values on.
const VERDICT_REGISTER: u32 = 0;
const MAIN_REGISTER: u32 = 1;
const PORT_REGISTER: u32 = 2;
/// `NF_NAT_RANGE_PROTO_SPECIFIED`: the translation sets the port.
const TRANSLATES_PORT: u32 = 2;

/// Connection to the packet filter. It stays open, because closing it waits for the kernel's clean-up after
/// transactions.
#[derive(Debug)]
pub(in crate::network) struct Nftables {
    table: String,
    /// The socket, and the number of transactions that it has committed.
    socket: Mutex<(Socket, u32)>,
}

impl Nftables {
    pub(in crate::network) fn open(table: &str) -> io::Result<Self> {
        Ok(Nftables { table: table.to_owned(), socket: Mutex::new((Socket::open()?, 0)) })
    }

    /// Applies all changes, or none of them.
    pub(super) fn commit(&self, changes: &[Change]) -> nix::Result<()> {
        let mut messages: Vec<Message> =
            changes.iter().flat_map(|change| self.encode_change(change)).collect();
        let Some(last) = messages.last_mut() else { return Ok(()) };
        // One acknowledgement is enough, because the kernel reports errors also for messages without this
        // flag.
        last.flags |= NLM_F_ACK;
        // The messages between `BATCH_BEGIN` and `BATCH_END` form one transaction.
        let resource = libc::NFNL_SUBSYS_NFTABLES as u16;
        messages.insert(0, Message { resource, ..Message::new(0, libc::NFNL_MSG_BATCH_BEGIN, 0, &[]) });
        messages.push(Message { resource, ..Message::new(0, libc::NFNL_MSG_BATCH_END, 0, &[]) });
        let (socket, commits) = &mut *self.socket.lock();
        socket.exchange(&messages, |_, _| {})?;
        *commits = commits.wrapping_add(1);
        Ok(())
    }

    pub(super) fn has_element(&self, key: &Key) -> nix::Result<bool> {
        let request = self.encode_element(libc::NFT_MSG_GETSETELEM, key, &Value::Member);
        match self.socket.lock().0.exchange(&[request], |_, _| {}) {
            Err(Errno::ENOENT) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Returns the numbers of transactions in all tables of the network namespace, or `None` if the kernel
    /// does not tell.
    pub(super) fn count_transactions(&self) -> Option<Transactions> {
        let request = Message::new(libc::NFNL_SUBSYS_NFTABLES, libc::NFT_MSG_GETGEN, 0, &[]);
        let (socket, commits) = &mut *self.socket.lock();
        let mut generation: Option<[u8; 4]> = None;
        let receive = |_, attributes: &[u8]| {
            generation = find_attribute(attributes, &[GENERATION_ID]).and_then(|bytes| bytes.try_into().ok());
        };
        socket.exchange(&[request], receive).ok()?;
        let all = u32::from_be_bytes(generation?);
        Some(Transactions { all, of_others: all.wrapping_sub(*commits) })
    }

    /// Returns a number that changes with each transaction of another program.
    pub(in crate::network) fn count_foreign_transactions(&self) -> Option<u32> {
        self.count_transactions().map(|transactions| transactions.of_others)
    }

    fn encode_change(&self, change: &Change) -> Vec<Message> {
        // With `EXCL`, the kernel refuses to create what already exists. So the commit fails if the table
        // differs from what the agent believes.
        let create = NLM_F_CREATE | NLM_F_EXCL;
        let chain_message = |command, attribute, chain: &Chain| {
            self.create_message(command, &[encode_text(attribute, &chain.to_string())])
        };
        // `DELRULE` without the handle of a rule deletes all rules of the chain.
        let flush = |chain: &Chain| chain_message(libc::NFT_MSG_DELRULE, RULE_CHAIN, chain);
        match change {
            Change::DeleteElement(key) => {
                vec![self.encode_element(libc::NFT_MSG_DELSETELEM, key, &Value::Member)]
            }
            Change::AddElement(key, value) => {
                vec![self.encode_element(libc::NFT_MSG_NEWSETELEM, key, value).with_flags(create)]
            }
            Change::AddChain(chain) => {
                vec![chain_message(libc::NFT_MSG_NEWCHAIN, CHAIN_NAME, chain).with_flags(create)]
            }
            Change::DeleteChain(chain) => {
                vec![flush(chain), chain_message(libc::NFT_MSG_DELCHAIN, CHAIN_NAME, chain)]
            }
            Change::SetRules(chain, selections) => {
                // The chain's rules are replaced by one load-balancing rule for each selection, and a final
                // rule that drops the packets that none of them has taken.
                let drop_rule =
                    vec![encode_immediate(VERDICT_REGISTER, encode_verdict(libc::NF_DROP, /* chain */ None))];
                let rules =
                    selections.iter().map(|selection| encode_selection(chain, *selection)).chain([drop_rule]);
                let rules = rules.map(|rule| {
                    let attributes =
                        [encode_text(RULE_CHAIN, &chain.to_string()), encode_nested(RULE_EXPRESSIONS, &rule)];
                    self.create_message(libc::NFT_MSG_NEWRULE, &attributes)
                        .with_flags(NLM_F_CREATE | NLM_F_APPEND)
                });
                std::iter::once(flush(chain)).chain(rules).collect()
            }
        }
    }

    fn create_message(&self, command: i32, attributes: &[Vec<u8>]) -> Message {
        let attributes = [encode_text(TABLE, &self.table), attributes.concat()];
        Message::new(libc::NFNL_SUBSYS_NFTABLES, command, libc::NFPROTO_INET as u8, &attributes)
    }

    /// Returns a message about the element `key` of a set or map. `value` is what a map stores for it.
    fn encode_element(&self, command: i32, key: &Key, value: &Value) -> Message {
        let encode_value =
            |attribute, bytes: &[u8]| encode_nested(attribute, &[encode_bytes(DATA_VALUE, bytes)]);
        let first = encode_fields(&key.fields, RangeEnd::First);
        let last = encode_fields(&key.fields, RangeEnd::Last);
        let mut element = vec![encode_value(ELEMENT_KEY, &first)];
        match value {
            Value::Member | Value::Absent => {}
            Value::Data(fields) => {
                element.push(encode_value(ELEMENT_DATA, &encode_fields(fields, RangeEnd::First)));
            }
            Value::Goto(chain) => {
                element.push(encode_nested(ELEMENT_DATA, &[encode_verdict(libc::NFT_GOTO, Some(chain))]));
            }
        }
        // The kernel has two encodings of an interval. With one field, it is two elements: the first value,
        // and the first value after the interval. With several fields, it is one element with a second key.
        let mut end_element = None;
        if let [Field::Range(_)] = key.fields[..] {
            // An interval that reaches the highest address has no end element.
            if let Some(after_last) = increment(last) {
                let flags = encode_number(ELEMENT_FLAGS, libc::NFT_SET_ELEM_INTERVAL_END as u32);
                end_element = Some(vec![flags, encode_value(ELEMENT_KEY, &after_last)]);
            }
        } else if key.fields.iter().any(|field| matches!(field, Field::Range(_))) {
            element.push(encode_value(ELEMENT_KEY_END, &last));
        }
        let mut list = vec![encode_nested(LIST_ENTRY, &element)];
        if let Some(end_element) = end_element {
            list.push(encode_nested(LIST_ENTRY, &end_element));
        }
        let set = encode_text(ELEMENTS_SET, &key.format_set_name());
        self.create_message(command, &[set, encode_nested(ELEMENTS_LIST, &list)])
    }
}

/// Counters of transactions. Only their changes have a meaning.
#[derive(Debug, Clone, Copy)]
pub(super) struct Transactions {
    pub(super) all: u32,
    /// Transactions that did not use this connection.
    pub(super) of_others: u32,
}

/// End of a range.
#[derive(Clone, Copy)]
enum RangeEnd {
    First,
    Last,
}

/// Returns a key or a value as the kernel stores it. For a field that is a range, `end` selects its first or
/// its last value. If there are several fields, each is padded to whole registers of four bytes.
fn encode_fields(fields: &[Field], end: RangeEnd) -> Vec<u8> {
    let mut bytes = Vec::new();
    for field in fields {
        match (*field, end) {
            (Field::Address(address), _) | (Field::Range(Cidr { address, .. }), RangeEnd::First) => {
                bytes.extend(encode_address(address, 0));
            }
            (Field::Range(range), RangeEnd::Last) => {
                let host_bits = Cidr::host(range.address).prefix_length - range.prefix_length;
                // The lowest `host_bits` bits are set: 0xff for a /24 in IPv4, and 0 for a single address.
                let host_mask = u128::MAX.checked_shr(128 - u32::from(host_bits)).unwrap_or(0);
                bytes.extend(encode_address(range.address, host_mask));
            }
            (Field::Protocol(protocol), _) => bytes.push(encode_protocol(protocol)),
            (Field::Port(port), _)
            | (Field::Ports(port, _), RangeEnd::First)
            | (Field::Ports(_, port), RangeEnd::Last) => bytes.extend(port.to_be_bytes()),
            (Field::MacAddress(address), _) => bytes.extend(address),
            (Field::Number(number), _) => bytes.extend(number.to_ne_bytes()),
            (Field::Zone(zone), _) => bytes.extend(zone.to_ne_bytes()),
        }
        if fields.len() > 1 {
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
    }
    bytes
}

/// Returns the bytes of an address in which further `bits` are set.
fn encode_address(address: IpAddr, bits: u128) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => (address.to_bits() | bits as u32).to_be_bytes().into(),
        IpAddr::V6(address) => (address.to_bits() | bits).to_be_bytes().into(),
    }
}

/// Returns the next higher address, or `None` for the highest address.
fn increment(mut address: Vec<u8>) -> Option<Vec<u8>> {
    let position = address.iter().rposition(|byte| *byte < u8::MAX)?;
    address[position] += 1;
    address[position + 1..].fill(0);
    Some(address)
}

fn encode_protocol(protocol: Protocol) -> u8 {
    match protocol {
        Protocol::Tcp => libc::IPPROTO_TCP as u8,
        Protocol::Udp => libc::IPPROTO_UDP as u8,
    }
}

fn encode_verdict(code: i32, chain: Option<&Chain>) -> Vec<u8> {
    let chain = chain.map(|chain| encode_text(VERDICT_CHAIN, &chain.to_string()));
    encode_nested(
        DATA_VERDICT,
        &[encode_number(VERDICT_CODE, code.cast_unsigned()), chain.unwrap_or_default()],
    )
}

fn encode_expression(name: &str, attributes: &[Vec<u8>]) -> Vec<u8> {
    encode_nested(
        LIST_ENTRY,
        &[encode_text(EXPRESSION_NAME, name), encode_nested(EXPRESSION_DATA, attributes)],
    )
}

/// Encodes numbers as the attributes 1, 2 and so on.
fn encode_numbers(numbers: &[u32]) -> Vec<u8> {
    (1..).zip(numbers).flat_map(|(attribute, number)| encode_number(attribute, *number)).collect()
}

/// Returns the expression that loads a constant into a register.
fn encode_immediate(register: u32, data: Vec<u8>) -> Vec<u8> {
    const DATA: u16 = 2;
    encode_expression("immediate", &[encode_numbers(&[register]), encode_nested(DATA, &[data])])
}

/// Returns the expressions of a load-balancing rule. `numgen` counts round-robin through `count` numbers from
/// `first`, `lookup` maps the number to a task's address, and `nat` makes that address the destination. The
/// rule for a published port also matches the protocol (`meta` and `cmp`) and sets the port.
fn encode_selection(chain: &Chain, Selection { first, count }: Selection) -> Vec<Vec<u8>> {
    const COMPARED_DATA: u16 = 3;
    const LOOKUP_MAP: u16 = 1;
    const LOOKUP_KEY_REGISTER: u16 = 2;
    const LOOKUP_VALUE_REGISTER: u16 = 3;
    const NAT_PORT_REGISTER: u16 = 5;
    const NAT_FLAGS: u16 = 7;
    // Destination register, modulus, kind of generator, offset.
    let counter = encode_numbers(&[MAIN_REGISTER, count, libc::NFT_NG_INCREMENTAL as u32, first]);
    let lookup = [
        encode_text(LOOKUP_MAP, &chain.format_map_name()),
        encode_number(LOOKUP_KEY_REGISTER, MAIN_REGISTER),
        encode_number(LOOKUP_VALUE_REGISTER, MAIN_REGISTER),
    ];
    let counter = encode_expression("numgen", &[counter]);
    let lookup = encode_expression("lookup", &lookup);
    let family = if chain.ipv6 { libc::NFPROTO_IPV6 } else { libc::NFPROTO_IPV4 };
    // Kind of NAT, address family, register with the address.
    let translation = encode_numbers(&[libc::NFT_NAT_DNAT as u32, family as u32, MAIN_REGISTER]);
    let Entrance::Port(protocol, port) = chain.entrance else {
        return vec![counter, lookup, encode_expression("nat", &[translation])];
    };
    let protocol = encode_nested(COMPARED_DATA, &[encode_bytes(DATA_VALUE, &[encode_protocol(protocol)])]);
    let port_register = encode_number(NAT_PORT_REGISTER, PORT_REGISTER);
    vec![
        encode_expression("meta", &[encode_numbers(&[MAIN_REGISTER, libc::NFT_META_L4PROTO as u32])]),
        encode_expression("cmp", &[encode_numbers(&[MAIN_REGISTER, libc::NFT_CMP_EQ as u32]), protocol]),
        counter,
        lookup,
        encode_immediate(PORT_REGISTER, encode_bytes(DATA_VALUE, &port.to_be_bytes())),
        encode_expression("nat", &[translation, port_register, encode_number(NAT_FLAGS, TRANSLATES_PORT)]),
    ]
}
