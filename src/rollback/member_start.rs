//! The verdict at the start of a cluster member (I8): a boot record proves its disk, or state
//! recovery must.

use std::collections::BTreeMap;

use cosigner_core::recovery::UnconfiguredChain;
use cosigner_core::state_current::{DiskAtStart, Holders, Start, Verdict};
use getrandom::SysRng;
use rand_core::TryRng as _;
use tracing::{info, warn};

use super::OpenDisk;
use super::boot_record_writer::BootRecordWriter;
use super::error::RollbackError;
use super::inventory::keys_of;
use super::member::{MemberEvidence, open};
use super::places::BootRecordPlaces;
use super::watermarks::Watermarks;
use crate::config::NodeSettings;
use crate::home::{
    Home, IncarnationStore, LoadedChain, LoadedWatermark, Membership, StoredIncarnations,
};
use crate::types::{ChainId, Incarnation, Threshold, name_members};
use crate::watermark::{self, BootId, BootRecord, BootRecordError, Sharing, Unproven};

/// The disk of a starting member, judged but not yet written.
pub struct MemberStart {
    home: Home,
    places: BootRecordPlaces,
    evidence: MemberEvidence,
    start: Start,
    /// Whether a boot record shows that the disk was rolled back.
    is_contradicted: bool,
    unconfigured_chains: Vec<UnconfiguredChain>,
}

impl MemberStart {
    /// Reaches the verdict. Writes no watermark and nothing to the database.
    pub fn judge(
        home: &Home,
        node: &NodeSettings,
        membership: &Membership,
        chains: &BTreeMap<ChainId, LoadedChain>,
    ) -> Result<Self, RollbackError> {
        let places = BootRecordPlaces::of(home, node.witness_dir.as_deref());
        let is_never_restored = node.disk_is_never_restored;
        // The commands that a refusal names have to see the same boot record.
        let judged = Self::judge_in(home, places.clone(), membership, chains, is_never_restored)
            .inspect_err(|_| places.note_first(home))?;
        disown_forgotten_boot_records(&places, membership)?;
        Ok(judged)
    }

    fn judge_in(
        home: &Home,
        places: BootRecordPlaces,
        membership: &Membership,
        chains: &BTreeMap<ChainId, LoadedChain>,
        is_never_restored: bool,
    ) -> Result<Self, RollbackError> {
        let incarnations = &membership.incarnations;
        let is_lost = has_lost_state(incarnations, chains);
        let evidence = MemberEvidence::read(home, &places, membership.name())?;
        let here = evidence.here.as_ref();
        share_keys(here, chains, membership.cluster.members_hash().0)?;

        let disk = DiskAtStart {
            is_lost,
            is_replacement: incarnations.lost && membership.identity.pin() != membership.name(),
            // Within one boot the boot record decides, so there must be a place for one.
            never_restored_since: incarnations
                .proven_in
                .filter(|_| is_never_restored && here.is_some()),
            ..evidence.disk(incarnations)
        };
        let start = disk.start(&holders(membership));
        let is_contradicted = disk.contradiction().is_some();

        if !disk.is_proven() && !is_lost {
            say_why_unproven(membership, &disk, start, here);
        }
        say_who_vouched(incarnations, disk.is_proven());
        if is_never_restored {
            say_if_setting_is_ignored(start, here);
        }

        let unconfigured_chains = evidence.files.unconfigured_chains(&keys_of(chains));
        let home = home.clone();
        Ok(Self { home, places, evidence, start, is_contradicted, unconfigured_chains })
    }

    /// Records the verdict, then marks the keys that this start leaves out. Returns the disk and the
    /// incarnation of this process.
    pub fn open(
        self,
        membership: &Membership,
        store: &mut IncarnationStore,
    ) -> Result<(OpenDisk, Incarnation), RollbackError> {
        let Self { home, places, evidence, start, is_contradicted, mut unconfigured_chains } = self;
        let MemberEvidence { here, earlier, .. } = evidence;
        if is_contradicted {
            store.refute().map_err(RollbackError::keep)?;
        }

        // A boot record in another place will miss every write from now on. So will the one here,
        // until state recovery has ended.
        disown(earlier.as_ref())?;
        if matches!(start, Start::StateRecovery(_)) {
            disown(here.as_ref())?;
        }
        let incarnation = begin_incarnation(start, membership.incarnations.own, store)?;

        let watermarks = match start {
            Start::StateCurrent(_) => Watermarks::of_proven_disk(&home),
            Start::StateRecovery(_) => Watermarks::after_verdict(&home),
        };
        for file in &mut unconfigured_chains {
            if file.record.state().is_active() && has_key(membership, file) {
                // A process that dies after the mark must leave no proof of the disk from before it.
                here.iter().try_for_each(BootRecord::disown).map_err(RollbackError::keep)?;
                watermarks.leave_out(file, false)?;
            }
        }

        let boot_record = BootRecordWriter::new(here, None, home.watermarks());
        Ok((OpenDisk { start, watermarks, unconfigured_chains, boot_record, places }, incarnation))
    }
}

fn disown(boot_record: Option<&BootRecord>) -> Result<(), RollbackError> {
    boot_record.map_or(Ok(()), BootRecord::disown).map_err(RollbackError::keep)
}

/// Whether only the peers can tell what this member has signed.
fn has_lost_state(
    incarnations: &StoredIncarnations,
    chains: &BTreeMap<ChainId, LoadedChain>,
) -> bool {
    let mut is_lost = incarnations.lost;
    for (chain, loaded) in chains {
        match loaded.watermark {
            LoadedWatermark::Whole(..) => continue,
            // `state rejoin` has made this state, without any.
            LoadedWatermark::Absent if incarnations.lost => {
                info!(%chain, "asking the other cosigners for the watermark");
            }
            _ => {
                warn!(%chain, "the watermark is damaged or missing: asking the other cosigners for it");
            }
        }
        is_lost = true;
    }
    is_lost
}

/// A process whose disk is known to be current keeps the last incarnation.
fn begin_incarnation(
    start: Start,
    own: Incarnation,
    store: &mut IncarnationStore,
) -> Result<Incarnation, RollbackError> {
    let Start::StateRecovery(must_ask) = start else { return Ok(own) };
    // Each state recovery needs a new one, above all that this disk has recorded.
    let next = next_incarnation(own.number.saturating_add(1))?;
    let begun = match must_ask.is_operator_trusted() {
        true => store.begin_operator_trusted(next),
        false => store.begin(next),
    };
    begun.map_err(RollbackError::keep)?;
    Ok(next)
}

/// Whether this member could sign with the key of a watermark. It also keeps, for its peers, the
/// watermarks of keys of which it never had a share.
fn has_key(membership: &Membership, file: &UnconfiguredChain) -> bool {
    let listed = membership.cluster.keys().get(&file.chain);
    let split = listed.filter(|it| it.threshold.is_some() && it.public_key.id() == file.key);
    let Some(split) = split else { return true };

    // Its first share may be stored, and not in force yet.
    let is_holder = split.verifying_shares.contains_key(&membership.me);
    let shares = membership.shares.unserved.get(&file.chain).into_iter();
    let mut held = shares.flat_map(|shares| shares.held.keys());
    held.any(|held| is_holder || held.number <= split.generation)
}

/// Invalidates this member's boot records in places that its state does not name, as after `state rejoin`. They miss everything from
/// now on, and would prove an image from the start that wrote them (I8). Later starts can do the same with that of this one.
fn disown_forgotten_boot_records(
    places: &BootRecordPlaces,
    membership: &Membership,
) -> Result<(), RollbackError> {
    places.link_present();
    let name = membership.name();
    for dir in places.all_of_this_user() {
        if BootRecord::is_in(&dir, &name.0) && !places.contains(&dir) {
            disown(open(&dir, name)?.as_ref())?;
        }
    }
    Ok(())
}

fn say_if_setting_is_ignored(start: Start, here: Option<&BootRecord>) {
    if matches!(start, Start::StateRecovery(it) if !it.is_operator_trusted()) {
        let why = match here {
            None => "there is no directory for the boot record. Set witness_dir under [node]",
            Some(_) => {
                "this disk is not proven to be current. The setting applies again after state \
                 recovery"
            }
        };
        warn!(why, "ignoring disk_is_never_restored for this start");
    }
}

/// Who can have signed, as this member's disk knows.
fn holders(membership: &Membership) -> Holders {
    let Membership { cluster, shares, me, .. } = membership;
    let held = shares.generations.values().flatten().map(|held| &held.key);
    let held = held.chain(shares.unserved.values().flat_map(|known| known.held.values()));
    let held = held.flat_map(|key| key.verifying_shares.keys().copied());
    let unserved = shares.unserved.values().filter_map(|known| known.unsettled.as_ref());
    let former = shares.unsettled.values().chain(unserved).flatten().copied();
    let is_unsettled = !shares.unsettled.is_empty();
    Holders {
        me: *me,
        present: cluster.signers(),
        others: held.chain(former).collect(),
        is_unsettled,
    }
}

/// Says whether the operator's word for this disk (`state trust-disk`) counts: only with what that has noted in memory.
fn say_who_vouched(incarnations: &StoredIncarnations, is_proven: bool) {
    let Some(boot) = incarnations.trusted else { return };
    if is_proven {
        warn!(
            "trusting this disk because `cosigner state trust-disk` was run. If the disk is stale, \
             this cosigner can double-sign"
        );
    } else if BootId::present().ok() != Some(boot) {
        warn!(
            "ignoring `cosigner state trust-disk`, because the machine has rebooted since it was \
             run"
        );
    } else {
        warn!(
            "ignoring `cosigner state trust-disk`, because an earlier start used the override or \
             the disk was rolled back since"
        );
    }
}

/// The peers whose answers are needed, in words.
fn others(membership: &Membership) -> String {
    let signers = membership.cluster.signers();
    let others: Vec<_> = signers.iter().filter(|&&member| member != membership.me).collect();
    let names = name_members(others.iter().copied());
    let needed = Threshold::in_every_set(signers.len());
    if needed >= others.len() { names } else { format!("{needed} of {names}") }
}

fn say_why_unproven(
    membership: &Membership,
    disk: &DiskAtStart<'_>,
    start: Start,
    here: Option<&BootRecord>,
) {
    let others = others(membership);
    let proof = here.zip(disk.tag.as_ref()).map(|(it, tag)| it.proves(tag, &disk.writes));
    let other_tag =
        proof.and_then(Result::err).filter(|why| matches!(why, Unproven::OtherTag { .. }));
    let is_of_this_boot = here.is_some_and(BootRecord::is_of_this_boot);
    let foreign = disk
        .here
        .filter(|_| is_of_this_boot && disk.tag.is_some())
        .and_then(|it| disk.foreign_file(it));
    if let Some(why) = other_tag.or_else(|| disk.contradiction()) {
        warn!(
            %why,
            "this disk has gone back in time: waiting for {others} to answer before signing"
        );
    } else if let Verdict::RolledBack(why) = disk.verdict() {
        warn!(
            %why,
            "this disk was found to be rolled back: waiting for {others} to answer before signing"
        );
    } else if let Some(file) = foreign {
        warn!(
            %file,
            "this watermark file was not written by this cosigner's previous process: running \
             state recovery"
        );
    } else if matches!(start, Start::StateRecovery(it) if it.is_operator_trusted()) {
        info!(
            "first start since boot, with disk_is_never_restored set: asking {others} for state, \
             but signing does not depend on an answer"
        );
    } else if is_of_this_boot {
        info!(
            "cannot verify that this disk is current: waiting for {others} to answer before signing"
        );
    } else {
        info!("first start since boot: waiting for {others} to answer before signing");
    }
}

/// Nobody else on this machine signs with a key of this cluster: no node alone with a copy, and no other cluster.
fn share_keys(
    boot_record: Option<&BootRecord>,
    chains: &BTreeMap<ChainId, LoadedChain>,
    cluster: [u8; 32],
) -> Result<(), RollbackError> {
    let Some(boot_record) = boot_record else { return Ok(()) };
    for (chain, loaded) in chains {
        let name = watermark::file_name(chain, &loaded.public_key.id());
        if let Err(why @ BootRecordError::InUse { .. }) =
            boot_record.lock_file(&name, Sharing::MembersOf(cluster))
        {
            return Err(RollbackError::Running(why));
        }
    }
    Ok(())
}

/// A new incarnation above every one that this disk knows of.
pub fn next_incarnation(number: u64) -> Result<Incarnation, getrandom::Error> {
    let mut id = [0; 16];
    SysRng.try_fill_bytes(&mut id)?;
    Ok(Incarnation { number, id })
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::home::StoredShares;
    use crate::protocol::{Certificates, Identity};
    use crate::signing::tests::starts::{proven, unproven};
    use crate::store::Store;
    use crate::types::{Cluster, KeyId, Member, MemberId, UnixMillis};
    use crate::watermark::WatermarkFile;
    use crate::watermark::{Record, Tag, file_name};

    pub(crate) fn membership(dir: &Path) -> Membership {
        let [me, other] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let (identity, others) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let member = |id: MemberId, identity: &Identity| Member {
            id,
            address: format!("10.0.0.{id}:2222"),
            certificate: identity.pin(),
        };
        let members = vec![member(me, &identity), member(other, &others)];
        let cluster = Cluster::new(1, members, Vec::new()).unwrap();
        let (renewed, certificates) = (None, Certificates::first(&cluster));
        let state = Store::create(&dir.join("db")).unwrap();
        let own = Incarnation { number: 1, id: [0; 16] };
        let recorded = BTreeMap::new();
        let incarnations = StoredIncarnations {
            own,
            recorded,
            tag: None,
            seq: 0,
            trusted: None,
            proven_in: None,
            refuted: false,
            untold: false,
            lost: false,
        };
        let listen = "127.0.0.1:0".parse().unwrap();
        Membership {
            cluster,
            me,
            identity,
            renewed,
            certificates,
            listen,
            state,
            incarnations,
            shares: StoredShares::default(),
        }
    }

    #[test]
    fn a_damaged_file_of_a_chain_in_no_settings_is_lost_state_where_nothing_proves_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let membership = membership(dir.path());
        let home = Home::new(dir.path());
        let watermarks = home.watermarks();
        fs::create_dir_all(&watermarks).unwrap();
        let (chain, key) = (ChainId::new("dormant-1").unwrap(), KeyId::from_bytes([8; 32]));
        let record = Record::never_signed(UnixMillis(1));
        WatermarkFile::create(&watermarks, &chain, &key, &record).unwrap();
        let found = |membership: &Membership| {
            let places = BootRecordPlaces::default();
            let chains = BTreeMap::new();
            MemberStart::judge_in(&home, places, membership, &chains, false).unwrap()
        };
        let whole = found(&membership);
        assert!(matches!(whole.start, Start::StateRecovery(it) if !it.is_lost()));
        assert_eq!(whole.evidence.files.readable.len(), 1);

        fs::write(watermarks.join(file_name(&chain, &key)), b"").unwrap();
        let damaged = found(&membership);
        assert!(
            matches!(damaged.start, Start::StateRecovery(it) if it.is_lost()),
            "it must not answer as if it had never signed"
        );
    }

    #[test]
    fn what_has_spoken_against_a_disk_outlives_a_boot_and_the_setting() {
        let dir = tempfile::tempdir().unwrap();
        let memory = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        fs::create_dir_all(home.watermarks()).unwrap();
        let mut membership = membership(dir.path());
        let places = BootRecordPlaces { present: Some(memory.path().to_owned()), earlier: None };
        let owner = membership.name().0;
        let boot_record = || BootRecord::open(memory.path(), &owner).unwrap();
        let mut is_operator_trusted = |tag: Option<Tag>, proven_in: Option<BootId>| {
            (membership.incarnations.tag, membership.incarnations.proven_in) = (tag, proven_in);
            let found =
                MemberStart::judge_in(&home, places.clone(), &membership, &BTreeMap::new(), true);
            matches!(found.unwrap().start, Start::StateRecovery(it) if it.is_operator_trusted())
        };
        let (tag, earlier) = (Some(Tag([1; 16])), Some(BootId([9; 16])));
        assert!(is_operator_trusted(tag, earlier));
        assert!(
            !is_operator_trusted(None, earlier),
            "a start that asked in vain took the tag away"
        );
        assert!(!is_operator_trusted(tag, None), "no boot has proven it yet");
        assert!(
            !is_operator_trusted(tag, BootId::present().ok()),
            "within a boot the witness knows"
        );
        drop(boot_record().begin(&Tag::NOBODYS, &BTreeMap::new()).unwrap());
        assert!(!is_operator_trusted(tag, earlier), "an image from before this boot's first start");
    }

    #[test]
    fn a_recovery_begins_an_incarnation_above_all_before_and_a_proven_start_keeps_its_own() {
        let dir = tempfile::tempdir().unwrap();
        let Membership { cluster, state, certificates, incarnations, .. } = membership(dir.path());
        let must_ask = unproven(cluster.signers(), false);
        let mut store = IncarnationStore::new(state.clone(), &incarnations);
        let mut start = |start, own| begin_incarnation(start, own, &mut store).unwrap();
        let stored = || crate::home::read_incarnations(&state, &certificates).unwrap().own;

        let own = incarnations.own;
        assert_eq!(start(proven(), own), own);
        let first = start(must_ask, own);
        assert_eq!(first.number, own.number + 1);
        assert_eq!(stored(), first, "on the disk before anybody is asked");

        // It has died before it was proven.
        let second = start(must_ask, stored());
        assert_eq!((second.number, stored()), (first.number + 1, second));
        // Of two copies of one disk neither can be taken for the other.
        assert_ne!(start(must_ask, own).id, first.id);
    }
}
