//! Reaches the [`DiskVerdict`] on whether the disk of a starting cosigner in a cluster is current.
//! A cosigner whose disk may be stale must release nothing until state recovery ends (I8).
//!
//! The cosigner may sign at once only if a [`BootRecord`] from this boot proves that its disk is
//! current: both hold the [tag](cosigner_core::watermark::Tag) of the previous start, and their
//! write counts match. Otherwise it runs state recovery under a new [`Incarnation`], so that the
//! peers refuse older copies of it. [`MemberStart::judge`] reads the evidence, and
//! [`MemberStart::open`] records the verdict before it writes any watermark.
//!
//! The operator can waive the peers' answers with `state trust-disk` or `disk_is_never_restored`.
//! Safety then rests on the operator's claim that the disk is current.

use std::collections::BTreeMap;

use cosigner_core::recovery::UnservedWatermark;
use cosigner_core::state_current::{DiskAtStart, DiskVerdict, Holders, Start, WaitingStart};
use cosigner_core::types::{CertificatePin, ChainId, Incarnation, Threshold, name_members};
use cosigner_core::watermark::{self, BootRecord, BootRecordError, Sharing, Tag, Unproven};
use cosigner_engine::log::{info, warn};

use super::OpenDisk;
use super::boot_record_writer::BootRecordWriter;
use super::error::RollbackError;
use super::inventory::keys_of;
use super::member::{MemberEvidence, open_boot_record};
use super::places::BootRecordPlaces;
use super::start_mark::StartMark;
use super::watermarks::Watermarks;
use crate::config::CosignerSettings;
use crate::directory::Home;
use crate::incarnation_store::{IncarnationStore, StoredIncarnations};
use crate::load::{LoadedChain, LoadedWatermark, Membership};

/// The disk of a starting cosigner, after the verdict and before the first write.
pub struct MemberStart {
    home: Home,
    places: BootRecordPlaces,
    evidence: MemberEvidence,
    start: Start,
    waiting: Option<WaitingStart>,
    /// Whether a boot record shows that the disk was rolled back.
    is_rolled_back: bool,
    unconfigured_chains: Vec<UnservedWatermark>,
}

impl MemberStart {
    /// Reaches the verdict. Writes no watermark and nothing to the database.
    pub fn judge(
        home: &Home,
        node: &CosignerSettings,
        membership: &Membership,
        chains: &BTreeMap<ChainId, LoadedChain>,
    ) -> Result<Self, RollbackError> {
        let places = BootRecordPlaces::locate(home, node.witness_dir.as_deref());
        let is_never_restored = node.disk_is_never_restored;

        // If the start is refused, still save the boot record's location. The commands that the
        // error message suggests must find the same boot record.
        let member_start =
            Self::judge_in(home, places.clone(), membership, chains, is_never_restored)
                .inspect_err(|_| places.save_if_unset(home))?;
        disown_forgotten_boot_records(home, &places, membership)?;
        Ok(member_start)
    }

    /// Fails where [`Self::judge`] would, but invalidates no boot record and saves no location.
    pub(super) fn check(
        home: &Home,
        node: &CosignerSettings,
        membership: &Membership,
        chains: &BTreeMap<ChainId, LoadedChain>,
    ) -> Result<(), RollbackError> {
        let places = BootRecordPlaces::locate(home, node.witness_dir.as_deref());
        let evidence = MemberEvidence::read(home, &places, membership.name())?;
        let current = evidence.current.as_ref();

        // A cluster's first lock records when it began to sign, so join only locks that are held.
        let is_held = |name: &String| {
            current.is_some_and(|record| record.lock_file(name, Sharing::Nobody).is_err())
        };
        lock_keys_for_cluster(current, file_names(chains).filter(is_held), membership)?;

        forgotten_boot_records(home, &places, membership.name())
            .try_for_each(|record| record.map(drop))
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
        let current = evidence.current.as_ref();
        lock_keys_for_cluster(current, file_names(chains), membership)?;

        let disk = DiskAtStart {
            is_lost,
            is_replacement: incarnations.lost && membership.identity.pin() != membership.name(),
            // Within one boot the boot record decides, so there must be a directory for one.
            never_restored_since: incarnations
                .proven_in
                .filter(|_| is_never_restored && current.is_some()),
            ..evidence.disk(incarnations)
        };
        #[expect(clippy::disallowed_methods, reason = "receipt source: the evidence was just read")]
        let start = disk.start(&holders(membership));
        let waiting = disk.waiting_start(start);
        let is_rolled_back = disk.contradiction().is_some();

        if let Start::StateRecovery(plan) = start
            && let Some(stop) = plan.planned_stop().filter(|_| !plan.is_operator_trusted())
        {
            info!(
                "resuming after a planned stop: waiting for {} to confirm it, or for {} to answer",
                name_members(&stop.confirmers()),
                describe_required_peers(membership)
            );
        } else if !disk.is_proven() && !is_lost {
            log_unproven_reason(membership, &disk, start, current);
        }
        log_trust_disk_outcome(incarnations, &disk);
        if is_never_restored {
            warn_if_setting_is_ignored(start, current);
        }

        let unconfigured_chains = evidence.files.unconfigured_chains(&keys_of(chains));
        let home = home.clone();
        Ok(Self { home, places, evidence, start, waiting, is_rolled_back, unconfigured_chains })
    }

    /// Records the verdict, then deactivates ("leaves out") the keys of unconfigured chains, which
    /// another signer may now use. Returns the disk and the incarnation of this process.
    pub fn open(
        self,
        membership: &Membership,
        store: &mut IncarnationStore,
    ) -> Result<(OpenDisk, Incarnation), RollbackError> {
        let Self {
            home,
            places,
            evidence,
            start,
            waiting,
            is_rolled_back,
            mut unconfigured_chains,
        } = self;
        let own = membership.incarnations.own;
        let has_mark = |it: &BootRecord| it.is_of_this_boot() && StartMark::new(it, own).exists();
        let may_be_restored = is_rolled_back
            || membership.incarnations.refuted
            || !evidence.boot_records().any(has_mark);
        evidence.boot_records().for_each(StartMark::remove_beside);

        let MemberEvidence { current, previous, .. } = evidence;
        if is_rolled_back {
            store.refute().map_err(RollbackError::persist)?;
        }

        // A boot record in another directory will miss every write from now on. The current boot
        // record will also miss them until state recovery has ended, unless this start keeps it.
        let keeps_boot_record = waiting.is_some_and(|waiting| waiting.kept_tag.is_some());
        disown(previous.as_ref())?;
        if matches!(start, Start::StateRecovery(_)) && !keeps_boot_record {
            disown(current.as_ref())?;
        }

        let (incarnation, waiting_tag) = match waiting {
            Some(waiting) => {
                begin_waiting(&home, waiting, own, store).map(|(own, tag)| (own, Some(tag)))?
            }
            None => (begin_incarnation(&home, start, own, store)?, None),
        };

        // Write counts that jump would no longer match the boot record.
        let watermarks = match start {
            Start::StateRecovery(_) if !keeps_boot_record => Watermarks::after_verdict(&home),
            _ => Watermarks::for_proven_disk(&home),
        };
        let watermarks = watermarks.doubting_pauses(may_be_restored);
        for file in &mut unconfigured_chains {
            if !file.record.ledger().is_dropped && has_key(membership, file) {
                // If the process dies after marking the key, no boot record may still prove a disk
                // snapshot in which the key is active.
                current.iter().try_for_each(BootRecord::disown).map_err(RollbackError::persist)?;
                watermarks.leave_out(file, false)?;
            }
            watermarks.doubt_unconfigured(file)?;
        }

        let mark = current.as_ref().map(|boot_record| StartMark::new(boot_record, incarnation));
        let boot_record = BootRecordWriter::new(current, None, home)
            .with_waiting_tag(waiting_tag)
            .with_start_mark(mark);
        Ok((OpenDisk { start, watermarks, unconfigured_chains, boot_record, places }, incarnation))
    }
}

/// Clears the record's tag, so that it proves no disk. Its write counts still reveal a rollback.
fn disown(boot_record: Option<&BootRecord>) -> Result<(), RollbackError> {
    boot_record.map_or(Ok(()), BootRecord::disown).map_err(RollbackError::persist)
}

/// Whether only the peers know what this cosigner has signed.
fn has_lost_state(
    incarnations: &StoredIncarnations,
    chains: &BTreeMap<ChainId, LoadedChain>,
) -> bool {
    let mut is_lost = incarnations.lost;
    for (chain, loaded) in chains {
        match loaded.watermark {
            LoadedWatermark::Intact(..) => continue,
            // `state rejoin` creates a state without watermarks, so this is expected.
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

/// Stores and returns a new incarnation if state recovery is needed. A process whose disk is known
/// to be current keeps the previous incarnation.
fn begin_incarnation(
    home: &Home,
    start: Start,
    own: Incarnation,
    store: &mut IncarnationStore,
) -> Result<Incarnation, RollbackError> {
    let Start::StateRecovery(plan) = start else { return Ok(own) };

    // Each state recovery needs a new incarnation, above any that this disk has recorded.
    let next = next_incarnation(home, own.number.saturating_add(1))?;
    let stored = if plan.is_operator_trusted() {
        store.begin_operator_trusted(next)
    } else {
        store.begin(next)
    };
    stored.map_err(RollbackError::persist)?;

    Ok(next)
}

/// Stores the waiting record, and returns the incarnation and the tag of this process.
fn begin_waiting(
    home: &Home,
    waiting: WaitingStart,
    own: Incarnation,
    store: &mut IncarnationStore,
) -> Result<(Incarnation, Tag), RollbackError> {
    let WaitingStart { record, kept_tag, keeps_incarnation } = waiting;
    let next_number = own.number.saturating_add(1);
    let incarnation = if keeps_incarnation { own } else { next_incarnation(home, next_number)? };
    let tag = kept_tag.map_or_else(|| home.machine().random_id().map(Tag), Ok)?;

    store.begin_waiting(incarnation, &tag, &record).map_err(RollbackError::persist)?;
    Ok((incarnation, tag))
}

/// Whether this cosigner could sign with the key of a watermark. It also stores watermarks for its
/// peers, for keys of which it never had a share.
fn has_key(membership: &Membership, file: &UnservedWatermark) -> bool {
    let cluster_key = membership.cluster.keys().get(&file.chain);
    let split_key =
        cluster_key.filter(|key| key.threshold.is_some() && key.public_key.id() == file.key);
    let Some(split_key) = split_key else { return true };

    // The cosigner's first share may be stored but not active yet.
    let is_holder = split_key.verifying_shares.contains_key(&membership.me);
    let shares = membership.shares.unserved.get(&file.chain).into_iter();
    let mut held = shares.flat_map(|shares| shares.held.keys());
    held.any(|held| is_holder || held.number <= split_key.generation)
}

/// Invalidates this cosigner's boot records in directories that its state does not name, for
/// example after `state rejoin`. They will miss every write from now on, and would prove a disk
/// snapshot from the start that wrote them, although it is stale (I8).
///
/// Also links the current directory, so that later starts can invalidate this boot record in turn.
fn disown_forgotten_boot_records(
    home: &Home,
    places: &BootRecordPlaces,
    membership: &Membership,
) -> Result<(), RollbackError> {
    places.link_current(home.machine());

    for forgotten in forgotten_boot_records(home, places, membership.name()) {
        let forgotten = forgotten?;
        disown(forgotten.as_ref())?;
        forgotten.iter().for_each(StartMark::remove_beside);
    }
    Ok(())
}

/// Opens this cosigner's boot records in directories that its state does not name, one at a time.
fn forgotten_boot_records(
    home: &Home,
    places: &BootRecordPlaces,
    name: CertificatePin,
) -> impl Iterator<Item = Result<Option<BootRecord>, RollbackError>> {
    places.all_for_current_user(home.machine()).into_iter().filter_map(move |dir| {
        let is_forgotten = BootRecord::is_in(&dir, &name.0) && !places.contains(&dir);
        is_forgotten.then(|| open_boot_record(home, &dir, name))
    })
}

fn warn_if_setting_is_ignored(start: Start, current: Option<&BootRecord>) {
    if matches!(start, Start::StateRecovery(plan) if !plan.is_operator_trusted()) {
        let reason = match current {
            None => "there is no directory for the boot record. Set witness_dir under [node]",
            Some(_) => {
                "this disk is not proven to be current. The setting applies again after state \
                 recovery"
            }
        };
        warn!(why = reason, "ignoring disk_is_never_restored for this start");
    }
}

/// The cosigners that may have signed, according to this disk. They include the previous holders
/// of the [unsettled](crate::load::StoredShares::unsettled) keys.
fn holders(membership: &Membership) -> Holders {
    let Membership { cluster, shares, me, .. } = membership;
    let held = shares.generations.values().flatten().map(|held| &held.key);
    let held = held.chain(shares.unserved.values().flat_map(|known| known.held.values()));
    let held = held.flat_map(|key| key.verifying_shares.keys().copied());

    let unserved = shares.unserved.values().filter_map(|known| known.unsettled.as_ref());
    let previous = shares.unsettled.values().chain(unserved).flatten().copied();
    let is_unsettled = !shares.unsettled.is_empty();

    Holders {
        me: *me,
        present: cluster.signers(),
        others: held.chain(previous).collect(),
        is_unsettled,
    }
}

/// Logs whether `state trust-disk` applies to this start. It applies only while the boot record
/// that the command wrote still proves the disk.
fn log_trust_disk_outcome(incarnations: &StoredIncarnations, disk: &DiskAtStart<'_>) {
    let Some(boot) = incarnations.trusted else { return };

    if disk.is_proven() {
        warn!(
            "trusting this disk because `cosigner state trust-disk` was run. If the disk is stale, \
             this cosigner can double-sign"
        );
    } else if disk.boot != Some(boot) {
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

/// Describes, for the log, the peers whose answers are needed.
fn describe_required_peers(membership: &Membership) -> String {
    let signers = membership.cluster.signers();
    let others: Vec<_> = signers.iter().filter(|&&member| member != membership.me).collect();
    let names = name_members(others.iter().copied());
    let needed = Threshold::in_every_set(signers.len());
    if needed >= others.len() { names } else { format!("{needed} of {names}") }
}

fn log_unproven_reason(
    membership: &Membership,
    disk: &DiskAtStart<'_>,
    start: Start,
    current: Option<&BootRecord>,
) {
    let others = describe_required_peers(membership);
    let proof =
        current.zip(disk.tag.as_ref()).map(|(record, tag)| record.proves(tag, &disk.writes));
    let other_tag =
        proof.and_then(Result::err).filter(|reason| matches!(reason, Unproven::OtherTag { .. }));
    let is_of_this_boot = current.is_some_and(BootRecord::is_of_this_boot);
    let foreign = disk
        .current
        .filter(|_| is_of_this_boot && disk.tag.is_some())
        .and_then(|record| disk.foreign_file(record));

    if let Some(reason) = other_tag.or_else(|| disk.contradiction()) {
        warn!(
            why = %reason,
            "this disk has gone back in time: waiting for {others} to answer before signing"
        );
    } else if let DiskVerdict::RolledBack(reason) = disk.verdict() {
        warn!(
            why = %reason,
            "this disk was found to be rolled back: waiting for {others} to answer before signing"
        );
    } else if let Some(file) = foreign {
        warn!(
            %file,
            "this watermark file was not written by this cosigner's previous process: running \
             state recovery"
        );
    } else if matches!(start, Start::StateRecovery(plan) if plan.is_operator_trusted()) {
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

/// The names of the chains' watermark files.
fn file_names(chains: &BTreeMap<ChainId, LoadedChain>) -> impl Iterator<Item = String> {
    chains.iter().map(|(chain, loaded)| watermark::file_name(chain, &loaded.public_key.id()))
}

/// Takes a lock on each key that only cosigners of this cluster can share. Fails if a standalone
/// signer or another cluster on this machine is signing with one of the keys.
fn lock_keys_for_cluster(
    boot_record: Option<&BootRecord>,
    file_names: impl Iterator<Item = String>,
    membership: &Membership,
) -> Result<(), RollbackError> {
    let Some(boot_record) = boot_record else { return Ok(()) };
    let cluster = membership.cluster.members_hash().0;

    for name in file_names {
        if let Err(error @ BootRecordError::InUse { .. }) =
            boot_record.lock_file(&name, Sharing::MembersOf(cluster))
        {
            return Err(RollbackError::Running(error));
        }
    }

    Ok(())
}

/// Creates an incarnation with a random ID. The caller chooses a `number` above every incarnation
/// that this disk has recorded.
pub fn next_incarnation(home: &Home, number: u64) -> Result<Incarnation, getrandom::Error> {
    Ok(Incarnation { number, id: home.machine().random_id()? })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use cosigner_core::types::{Cluster, KeyId, Member, MemberId, UnixMillis};
    use cosigner_core::watermark::{BootId, Record, WatermarkFile, file_name};
    use cosigner_engine::protocol::{Certificates, Identity};

    use super::*;
    use crate::load::StoredShares;
    use crate::starts::{proven, unproven};
    use crate::store::Store;

    fn membership(dir: &Path) -> Membership {
        let [me, other] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let identity = Identity::generate().unwrap();
        let others = Identity::generate().unwrap();
        let member = |id: MemberId, identity: &Identity| Member {
            id,
            address: format!("10.0.0.{id}:2222"),
            certificate: identity.pin(),
        };
        let members = vec![member(me, &identity), member(other, &others)];
        let cluster = Cluster::new(1, members, Vec::new()).unwrap();

        let rotated = None;
        let certificates = Certificates::from_cluster(&cluster);
        let state = Store::create(&dir.join("db")).unwrap();
        let own = Incarnation { number: 1, id: [0; 16] };
        let recorded = BTreeMap::new();
        let incarnations = StoredIncarnations {
            own,
            recorded,
            predecessors: BTreeMap::new(),
            logs: BTreeMap::new(),
            own_log: Default::default(),
            tag: None,
            stop_record: None,
            waiting_record: None,
            seq: 0,
            trusted: None,
            proven_in: None,
            refuted: false,
            unannounced: false,
            lost: false,
        };
        let listen = "127.0.0.1:0".parse().unwrap();

        Membership {
            cluster,
            me,
            identity,
            rotated,
            certificates,
            listen,
            state,
            incarnations,
            shares: StoredShares::default(),
        }
    }

    #[test]
    fn damaged_unconfigured_watermark_is_lost_state_on_an_unproven_disk() {
        let dir = tempfile::tempdir().unwrap();
        let membership = membership(dir.path());
        let home = Home::new(dir.path());
        let watermarks = home.watermarks();
        fs::create_dir_all(&watermarks).unwrap();
        let chain = ChainId::new("dormant-1").unwrap();
        let key = KeyId::from_bytes([8; 32]);
        let record = Record::never_signed(UnixMillis(1));
        WatermarkFile::create(&watermarks, &chain, &key, &record).unwrap();

        let judge = |membership: &Membership| {
            let places = BootRecordPlaces::default();
            let chains = BTreeMap::new();
            MemberStart::judge_in(&home, places, membership, &chains, false).unwrap()
        };

        let intact = judge(&membership);
        assert!(matches!(intact.start, Start::StateRecovery(plan) if !plan.is_lost()));
        assert_eq!(intact.evidence.files.readable.len(), 1);

        fs::write(watermarks.join(file_name(&chain, &key)), b"").unwrap();
        let damaged = judge(&membership);
        assert!(
            matches!(damaged.start, Start::StateRecovery(plan) if plan.is_lost()),
            "it must not answer as if it had never signed"
        );
    }

    #[test]
    fn rollback_evidence_survives_a_reboot_and_overrides_the_trust_setting() {
        let dir = tempfile::tempdir().unwrap();
        let boot_record_dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let home = Home::new(dir.path());
        fs::create_dir_all(home.watermarks()).unwrap();
        let mut membership = membership(dir.path());
        let places =
            BootRecordPlaces { current: Some(boot_record_dir.path().to_owned()), previous: None };
        let owner = membership.name().0;
        let boot_record = || BootRecord::open(boot_record_dir.path(), &owner).unwrap();

        let mut is_operator_trusted = |tag: Option<Tag>, proven_in: Option<BootId>| {
            (membership.incarnations.tag, membership.incarnations.proven_in) = (tag, proven_in);
            let member_start =
                MemberStart::judge_in(&home, places.clone(), &membership, &BTreeMap::new(), true);
            matches!(member_start.unwrap().start, Start::StateRecovery(plan) if plan.is_operator_trusted())
        };

        let tag = Some(Tag([1; 16]));
        let previous = Some(BootId([9; 16]));
        assert!(is_operator_trusted(tag, previous));
        assert!(
            !is_operator_trusted(None, previous),
            "an unfinished state recovery clears the tag, so the disk must not be trusted"
        );
        assert!(
            !is_operator_trusted(tag, None),
            "a disk that was never proven must not be trusted"
        );
        assert!(
            !is_operator_trusted(tag, BootId::present().ok()),
            "within one boot, the boot record must decide"
        );

        drop(boot_record().begin(&Tag::NONE, &BTreeMap::new()).unwrap());
        assert!(
            !is_operator_trusted(tag, previous),
            "a snapshot from before this boot's first start must not be trusted"
        );
    }

    #[test]
    fn state_recovery_raises_the_incarnation_and_a_proven_start_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        let Membership { cluster, state, certificates, incarnations, .. } = membership(dir.path());
        let recovery = unproven(cluster.signers(), false);
        let mut store = IncarnationStore::new(state.clone(), &incarnations);
        let home = Home::new(dir.path());
        let mut start = |start, own| begin_incarnation(&home, start, own, &mut store).unwrap();
        let stored =
            || crate::incarnation_store::read_incarnations(&state, &certificates).unwrap().own;

        let own = incarnations.own;
        assert_eq!(start(proven(), own), own);
        let first = start(recovery, own);
        assert_eq!(first.number, own.number + 1);
        assert_eq!(stored(), first, "the incarnation must be stored before peers are asked");

        // The process died before its disk was proven.
        let second = start(recovery, stored());
        assert_eq!((second.number, stored()), (first.number + 1, second));

        // Two copies of one disk must get different incarnations.
        assert_ne!(start(recovery, own).id, first.id);
    }
}
