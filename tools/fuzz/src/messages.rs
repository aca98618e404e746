//! Fuzz target for messages between clients, agents and controllers, from bytes to the validated model. The
//! first byte selects the type of the message in the remaining bytes.

use std::fmt::Debug;

use prost::Message;
use wharf_build::wire::Decoder;
use wharf_model::{
    NodeDescription, ServiceSpec, StackSpec, TaskTemplate,
    ids::{NodeId, TaskId},
    level::Level,
};
use wharf_proto::{Invalid, interact, network_packing, v1};
use wharf_replicated::command::Command;

/// Decodes and validates the message. An accepted message must stay the same when it is converted back and
/// validated again.
pub fn check(data: &[u8]) {
    let Some((kind, bytes)) = data.split_first() else { return };
    match kind {
        0 => check_conversion::<v1::StackSpec, StackSpec>(bytes),
        1 => check_conversion::<v1::ServiceSpec, ServiceSpec>(bytes),
        2 => check_conversion::<v1::TaskTemplate, TaskTemplate>(bytes),
        3 => check_conversion::<v1::NodeDescription, NodeDescription>(bytes),
        4 => {
            if let Ok(message) = v1::AgentMessage::decode(bytes)
                && let Some(v1::agent_message::Message::Reports(reports)) = message.message
            {
                // Any ID of the reporting node will do.
                reports.reports.into_iter().for_each(|report| drop(report.into_report(NodeId(1))));
            }
        }
        5 => drop(v1::ClientFrame::decode(bytes).map(|frame| interact::check_client_frame(&frame))),
        6 => drop(v1::ServerFrame::decode(bytes).map(|frame| interact::check_server_frame(&frame))),
        7 => {
            // Messages of an image build, which follow one another in a stream.
            let mut decoder = Decoder::default();
            decoder.push(bytes);
            while let Ok(Some(_)) = decoder.next() {}
        }
        8 => v1::ProjectListing::decode(bytes).into_iter().for_each(check_listing),
        9 => v1::NetworkNews::decode(bytes).into_iter().for_each(check_unpacking),
        10 => wrap_packed_lists(bytes).into_iter().for_each(check_unpacking),
        _ => drop(v1::ControllerMessage::decode(bytes)),
    }
}

/// Checks that an accepted network update has only plain lists, with valid ids of tasks in the new entries.
fn check_unpacking(mut update: v1::NetworkNews) {
    let plain_count = update.tasks.len();
    if network_packing::unpack(&mut update).is_ok() {
        assert!(update.packed.is_empty());
        assert!(update.tasks[plain_count..].iter().all(|task| task.id.parse::<TaskId>().is_ok()));
    }
}

/// Returns an update of one network with these encoded `PackedNetworkLists`. They become an uncompressed
/// block of DEFLATE, because few random changes of compressed data would get past the decompression.
fn wrap_packed_lists(lists: &[u8]) -> Option<v1::NetworkNews> {
    const LAST_STORED_BLOCK: &[u8] = &[1];
    let length = u16::try_from(lists.len()).ok()?;
    let packed = [LAST_STORED_BLOCK, &length.to_le_bytes(), &(!length).to_le_bytes(), lists].concat().into();
    Some(v1::NetworkNews { packed, networks: vec![v1::NodeNetwork::default()], ..Default::default() })
}

/// Returns lists with two entries of each kind.
fn create_packed_lists() -> v1::PackedNetworkLists {
    let column = || vec![100, -1];
    let tasks = v1::TaskRun {
        common: Some(v1::TaskEndpoint { hostname: "web-".into(), ..Default::default() }),
        is_starting: false,
        hostname_ends_with_slot: true,
        ids: column(),
        nodes: column(),
        slots: column(),
        addresses: vec![v1::AddressColumn { vni: 0, addresses: column() }],
    };
    let peers = v1::PeerRun {
        vni: 0,
        common: Some(v1::NetworkPeer::default()),
        prefix_length: 24,
        nodes: column(),
        addresses: column(),
        subnets: column(),
    };
    v1::PackedNetworkLists { task_runs: vec![tasks], gone_tasks: column(), peer_runs: vec![peers] }
}

/// Checks that no entry of an accepted listing leads out of it, and that the listing is complete.
fn check_listing(listing: v1::ProjectListing) {
    if listing.check().is_err() {
        return;
    }
    let mut parts = listing.entries.iter().flat_map(|entry| std::path::Path::new(&entry.path).components());
    assert!(parts.all(|part| matches!(part, std::path::Component::Normal(_))));
    let size: u64 = listing.entries.iter().map(|entry| entry.size).sum();
    assert_eq!(listing.chunks().map(|(_, size)| size as u64).sum::<u64>(), size);
    let entries = listing.entries;
    assert_eq!(v1::ProjectListing::from_entries(entries.clone()).entries, entries);
}

/// Checks a message of the protobuf type `M`, which is validated by converting it to the type `T` of the
/// model.
fn check_conversion<M, T>(bytes: &[u8])
where
    M: Message + Default + for<'a> From<&'a T>,
    T: TryFrom<M, Error = Invalid> + PartialEq + Debug,
{
    let Ok(message) = M::decode(bytes) else { return };
    let Ok(model) = T::try_from(message) else { return };
    let converted = T::try_from(M::from(&model));
    assert_eq!(converted.as_ref().ok(), Some(&model), "{:?}", converted.as_ref().err());
}

/// Returns the stacks, services, nodes and reports in a log that an older version wrote, a listing, and
/// packed network lists.
#[allow(clippy::expect_used, reason = "the log is part of the repository and valid")]
pub fn seeds() -> Vec<Vec<u8>> {
    let seed = |kind: u8, encode: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = vec![kind];
        encode(&mut bytes);
        bytes
    };
    let file =
        v1::ProjectEntry { path: "a/b".into(), size: 1, chunks: vec!["1f".into()], ..Default::default() };
    let listing = v1::ProjectListing::from_entries([file]);
    let mut seeds = vec![seed(8, &|buffer| listing.encode_raw(buffer))];
    let lists = create_packed_lists();
    let update = wrap_packed_lists(&lists.encode_to_vec()).expect("the lists are short");
    network_packing::unpack(&mut update.clone()).expect("the lists are valid");
    seeds.push(seed(9, &|buffer| update.encode_raw(buffer)));
    seeds.push(seed(10, &|buffer| lists.encode_raw(buffer)));
    for entry in crate::codec::log_entries() {
        let envelope = wharf_codec::decode_command(&entry, Level::NEWEST).expect("the entry is valid");
        match envelope.command {
            Command::ApplyStack { spec, .. } => {
                for service in spec.services.values() {
                    seeds.push(seed(1, &|buffer| v1::ServiceSpec::from(service).encode_raw(buffer)));
                    seeds.push(seed(2, &|buffer| {
                        v1::TaskTemplate::from(&service.template).encode_raw(buffer);
                    }));
                }
                seeds.push(seed(0, &|buffer| v1::StackSpec::from(&spec).encode_raw(buffer)));
            }
            Command::RegisterNode { description } => {
                seeds.push(seed(3, &|buffer| v1::NodeDescription::from(&description).encode_raw(buffer)));
            }
            Command::ReportTasks { reports } => {
                let reports = reports.iter().map(v1::TaskReport::from).collect();
                let message = v1::agent_message::Message::Reports(v1::TaskReports { sequence: 1, reports });
                seeds.push(seed(4, &|buffer| {
                    v1::AgentMessage { message: Some(message.clone()) }.encode_raw(buffer);
                }));
            }
            _ => {}
        }
    }
    seeds
}
