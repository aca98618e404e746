//! The simulated network: delivers and loses messages and snapshots.

use std::collections::VecDeque;

use raft::eraftpb::{Snapshot, SnapshotMetadata};

use super::{Packet, Payload, Sim};
use wharf_controller::raft::{Message, MessageType, OutgoingSnapshot, SendSnapshot, Store, message};

impl Sim {
    /// Delivers the packets that are in flight now, but not the responses to them.
    pub fn deliver_all(&mut self) {
        for packet in std::mem::take(&mut self.packets_in_flight) {
            self.deliver(packet);
        }
    }

    pub fn deliver(&mut self, packet: Packet) {
        let Packet { from, to, payload } = packet;
        let connected = !self.cut.contains(&(from, to));
        let Some(node) = self.nodes.get_mut(&to).filter(|node| connected && node.core.is_some()) else {
            self.drop_packet(&Packet { from, to, payload });
            return;
        };
        let core = node.core.as_mut().expect("checked above");
        // A rejected message has the same effect as a lost one.
        match payload {
            Payload::Message(bytes) => drop(core.step(message::decode(&bytes).unwrap())),
            Payload::Snapshot(chunks, transfer) => {
                let arrived = chunks.iter().map(|chunk| node.inbox.accept(from, chunk).unwrap()).last();
                let _ = core.step_snapshot(arrived.flatten().expect("the last chunk completes the snapshot"));
                self.snapshots_received += 1;
                if let Some(outgoing) = self.outgoing.remove(&transfer) {
                    outgoing.mark_delivered();
                }
            }
        }
        self.poll(to);
        self.report_snapshots();
    }

    /// Loses a packet. The sender of a snapshot is notified.
    pub fn drop_packet(&mut self, packet: &Packet) {
        if let Payload::Snapshot(_, transfer) = packet.payload {
            // Dropping an undelivered snapshot reports its failure.
            self.outgoing.remove(&transfer);
        }
        self.report_snapshots();
    }

    /// Tells the senders of snapshots whether these have arrived.
    fn report_snapshots(&mut self) {
        let reports = std::mem::take(&mut *self.reports.lock().unwrap());
        for (id, incarnation, peer, arrived) in reports {
            let node = self.nodes.get_mut(&id).unwrap();
            // Each start of a replica has a new incarnation. A replica that has restarted did not send the
            // snapshot.
            if let Some(core) = node.core.as_mut()
                && node.incarnation == incarnation
            {
                core.report_snapshot(peer, arrived);
                self.poll(id);
            }
        }
    }

    /// Delivers everything except responses to reads at `reader`, which stay in the network.
    pub fn deliver_except_read_responses(&mut self, reader: u64) {
        let mut held_back = VecDeque::new();
        // A read needs far fewer rounds.
        for _ in 0..50 {
            for id in self.running() {
                self.persist_all(id);
            }
            for packet in std::mem::take(&mut self.packets_in_flight) {
                let is_read_response = match &packet.payload {
                    Payload::Message(bytes) => {
                        let message = message::decode(bytes).unwrap();
                        message.msg_type == MessageType::MsgReadIndexResp as i32
                    }
                    Payload::Snapshot(..) => false,
                };
                if packet.to == reader && is_read_response {
                    held_back.push_back(packet);
                } else {
                    self.deliver(packet);
                }
            }
        }
        assert!(!held_back.is_empty(), "there was no response to hold back");
        self.packets_in_flight = held_back;
    }

    pub(super) fn send_snapshot(&mut self, id: u64, snapshot: SendSnapshot) {
        let store = self.nodes[&id].store.clone();
        let incarnation = self.nodes[&id].incarnation;
        self.last_number += 1;
        let transfer = self.last_number;
        let to = snapshot.announcement.to;
        let reports = self.reports.clone();
        let source = store.open_snapshot(snapshot.record.snapshot_id).unwrap();
        let report = Box::new(move |arrived| reports.lock().unwrap().push((id, incarnation, to, arrived)));
        let snapshot_id = snapshot.record.snapshot_id;
        let mut outgoing =
            OutgoingSnapshot::new(snapshot.announcement, snapshot.record, source, transfer, report);
        let chunks: Result<_, _> = std::iter::from_fn(|| outgoing.next_chunk().transpose()).collect();
        let chunks = match chunks {
            Ok(chunks) => chunks,
            Err(error) => {
                assert!(error.is_data_loss(), "{error}");
                self.core(id).expect("the replica is running").replace_corrupt_snapshot(snapshot_id);
                drop(outgoing);
                return self.report_snapshots();
            }
        };
        self.outgoing.insert(transfer, outgoing);
        self.packets_in_flight.push_back(Packet {
            from: id,
            to,
            payload: Payload::Snapshot(chunks, transfer),
        });
    }

    /// Sends the leader's newest snapshot although no replica has requested it.
    pub fn offer_snapshot(&mut self, leader: u64, to: u64) {
        let record = self.nodes[&leader].store.snapshot().expect("the leader has a snapshot");
        let metadata = SnapshotMetadata {
            conf_state: Some(record.conf_state.clone()),
            index: record.index,
            term: record.term,
        };
        let announcement = Message {
            msg_type: MessageType::MsgSnapshot as i32,
            from: leader,
            to,
            term: self.status(leader).term,
            snapshot: Some(Snapshot { metadata: Some(metadata), ..Snapshot::default() }),
            ..Message::default()
        };
        self.send_snapshot(leader, SendSnapshot { announcement, record });
    }
}
