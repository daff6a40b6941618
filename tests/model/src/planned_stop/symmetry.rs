//! Gives the same hash to states that differ only in the order of the peers, so that the search
//! visits one of them.

use std::hash::{Hash, Hasher};

use super::{Disk, Peer, Peers, Process, State, Watermark};

const MAX_PEERS: usize = 4;

/// For each peer, one bit for every set that has been taken out of the state.
#[derive(Default)]
struct Memberships([u32; MAX_PEERS]);

impl Memberships {
    fn take(&mut self, set: &mut Peers) {
        for (peer, bits) in self.0.iter_mut().enumerate() {
            *bits = *bits << 1 | u32::from(*set >> peer & 1);
        }
        *set = 0;
    }

    fn take_from(&mut self, disk: &mut Disk) {
        self.take(&mut disk.peers);
        disk.stop.iter_mut().for_each(|stop| self.take(&mut stop.confirmers));
    }
}

impl Hash for State {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let Self {
            mut machines,
            mut image,
            ref peers,
            incarnations,
            is_step_used,
            disk_faults,
            is_faulty,
            was_disturbed,
            mut affected,
            mut promised,
        } = *self;

        let mut sets = Memberships::default();
        for machine in machines.iter_mut().flatten() {
            sets.take_from(&mut machine.disk);
            if let Process::Recovering(recovery) = &mut machine.process {
                sets.take(&mut recovery.answered);
                sets.take(&mut recovery.agreed);
                sets.take(&mut recovery.confirmed);
                recovery.stop.iter_mut().for_each(|stop| sets.take(&mut stop.confirmers));
            }
        }
        image.iter_mut().for_each(|disk| sets.take_from(disk));
        promised.iter_mut().for_each(|set| sets.take(set));
        sets.take(&mut affected);
        // At most one peer is removed, so this set and the size of a member list identify the list.
        sets.take(&mut peers.iter().fold(Peers::MAX, |all, peer| all & peer.peers));

        let mut sorted = [(0, 0); MAX_PEERS];
        for (at, peer) in peers.iter().enumerate() {
            let Peer { watermark, peers, recorded, predecessor, seen_running, is_proven } = *peer;
            let Watermark { has_signed, is_limited } = watermark;
            let [signed, limited, proven] = [has_signed, is_limited, is_proven].map(u8::from);
            let listed = peers.count_ones().to_le_bytes()[0];
            let fields = [signed, limited, proven, listed, recorded, predecessor, seen_running, 0];
            sorted[at] = (sets.0[at], u64::from_le_bytes(fields));
        }
        sorted.sort_unstable();

        (machines, image, promised, sorted).hash(hasher);
        (incarnations, is_step_used, disk_faults, is_faulty, was_disturbed).hash(hasher);
    }
}
