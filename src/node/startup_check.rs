//! Decides at the start whether this node's disk is current (I8): the boot record proves it, or
//! state recovery must.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use getrandom::SysRng;
use rand_core::TryRng as _;
use tracing::{info, warn};

use super::error::{KeepError, NodeError};
use super::lone_disk::{LoneBootRecords, open_lone};
use super::watermark_files::Files;
use crate::config::NodeSettings;
use crate::home::{
    BootRecordPlaces, Home, LoadedChain, LoadedWatermark, Membership, StoredIncarnations,
};
use crate::signing::UnconfiguredChain;
use crate::types::{ChainId, Incarnation, KeyId, Threshold, name_members};
use crate::watermark::{self, BootId, BootRecord, BootRecordError, Sharing, Unproven};
use cosigner_core::state_current::{DiskAtStart, Holders, Start};

/// What the start knows before it asks the other members.
pub(super) struct Found {
    pub(super) boot_record: Option<BootRecord>,
    /// The boot record of the last start, if that was in another place.
    pub(super) earlier: Option<BootRecord>,
    /// Whether the disk is current, or the other members must be asked.
    pub(super) start: Start,
    pub(super) is_never_restored: bool,
    /// Whether a boot record says that this disk has gone back.
    pub(super) refuted: bool,
    /// Watermark files of chains that are not in the settings.
    pub(super) unconfigured_chains: Vec<UnconfiguredChain>,
}

impl Found {
    /// Checks a home's disk against its boot record. Writes nothing.
    pub(super) fn of(
        home: &Home,
        node: Option<&NodeSettings>,
        membership: Option<&Membership>,
        places: &BootRecordPlaces,
        chains: &BTreeMap<ChainId, LoadedChain>,
    ) -> Result<Self, NodeError> {
        let watermarks = home.watermarks();
        if let Some(membership) = membership {
            let is_never_restored = node.is_some_and(|node| node.disk_is_never_restored);
            return Self::of_member(membership, places, &watermarks, chains, is_never_restored);
        }
        let keys = chains.iter().map(|(id, chain)| (id.clone(), chain.public_key.id())).collect();
        let (LoneBootRecords { present: boot_record, earlier }, state_current) =
            open_lone(places, &keys, home)?;
        let unconfigured_chains = Files::read(&watermarks)?.unconfigured_chains(chains);
        let start = Start::StateCurrent(state_current);
        Ok(Self {
            boot_record,
            earlier,
            start,
            is_never_restored: false,
            refuted: false,
            unconfigured_chains,
        })
    }

    /// Checks a member's disk against its boot record. Writes nothing.
    fn of_member(
        membership: &Membership,
        places: &BootRecordPlaces,
        watermarks: &Path,
        chains: &BTreeMap<ChainId, LoadedChain>,
        is_never_restored: bool,
    ) -> Result<Self, NodeError> {
        // Find state that this member has lost: only its peers can tell what it signed.
        let incarnations = &membership.incarnations;
        let files = Files::read(watermarks)?;
        let mut lost = incarnations.lost;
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
            lost = true;
        }
        // Open the boot records of this start and of the last one.
        check_same_user(places)?;
        let owner = membership.name().0;
        let open_in = |dir: &Option<PathBuf>| match dir {
            Some(dir) => open(dir, &owner),
            None => Ok(None),
        };
        let (boot_record, earlier) = (open_in(&places.present)?, open_in(&places.earlier)?);
        share_keys(boot_record.as_ref(), chains, membership.cluster.members_hash().0)?;
        // Decide who vouches for the disk: the operator, the boot record, or only the peers.
        let disk = DiskAtStart {
            boot: BootId::present().ok(),
            here: boot_record.as_ref().and_then(BootRecord::content),
            earlier: earlier.as_ref().and_then(BootRecord::content),
            tag: incarnations.tag,
            writes: files.sequences(incarnations.seq),
            is_lost: lost,
            is_replacement: incarnations.lost && membership.identity.pin() != membership.name(),
            has_damaged: files.has_damaged,
            is_refuted: incarnations.refuted,
            is_vouched_for: incarnations.trusted.is_some(),
            // Within one boot the boot record decides, so there must be a place for one.
            never_restored_since: incarnations
                .proven_in
                .filter(|_| is_never_restored && boot_record.is_some()),
        };
        let start = disk.start(&holders(membership));
        // Say what was decided.
        if !disk.is_proven() && !lost {
            say_why_unproven(membership, &disk, boot_record.as_ref());
        }
        say_who_vouched(incarnations, disk.is_proven());
        if is_never_restored
            && matches!(start, Start::StateRecovery(it) if !it.is_operator_trusted())
        {
            let why = match boot_record {
                None => "it needs a place for the witness: set [node] witness_dir",
                Some(_) => {
                    "nothing proves that this disk is current; it counts again after the other cosigners have answered"
                }
            };
            warn!(why, "disk_is_never_restored does not count for this start");
        }
        let refuted = disk.contradiction().is_some();
        let unconfigured_chains = files.unconfigured_chains(chains);
        Ok(Self { boot_record, earlier, start, is_never_restored, refuted, unconfigured_chains })
    }

    /// Invalidates boot records before this member answers or writes anything (I8). A boot record
    /// in another place will miss everything from now on. The one here will too, unless this start
    /// is already known to be current.
    pub(super) fn disown_boot_records(&self) -> Result<(), KeepError> {
        let here =
            self.boot_record.as_ref().filter(|_| matches!(self.start, Start::StateRecovery(_)));
        self.earlier.iter().chain(here).try_for_each(BootRecord::disown).map_err(KeepError::from)
    }

    /// The watermarks of chains that this start does not serve, though this node has their keys: who knows what another signer
    /// signs with them meanwhile?
    pub(super) fn unserved_files(
        &self,
        membership: Option<&Membership>,
    ) -> BTreeSet<(ChainId, KeyId)> {
        // A member has files of keys that it never had a share of, from the others: the list names those.
        let has_key = |file: &&UnconfiguredChain| {
            let Some(membership) = membership else { return true };
            let listed = membership.cluster.keys().get(&file.chain);
            let split =
                listed.filter(|it| it.threshold.is_some() && it.public_key.id() == file.key);
            let Some(split) = split else { return true };
            // Its first share may be stored, and not in force yet.
            let is_holder = split.verifying_shares.contains_key(&membership.me);
            let shares = membership.shares.unserved.get(&file.chain).into_iter();
            let mut held = shares.flat_map(|shares| shares.held.keys());
            held.any(|held| is_holder || held.number <= split.generation)
        };
        let files = self.unconfigured_chains.iter().filter(has_key);
        files.map(|file| (file.chain.clone(), file.key)).collect()
    }
}

/// Invalidates this member's boot records in places that its state does not name, as after `state rejoin`. They miss everything from
/// now on, and would prove an image from the start that wrote them (I8). Later starts can do the same with that of this one.
pub(super) fn disown_forgotten_boot_records(
    places: &BootRecordPlaces,
    membership: &Membership,
) -> Result<(), NodeError> {
    places.link_present();
    let owner = membership.name().0;
    for dir in places.all_of_this_user() {
        if BootRecord::is_in(&dir, &owner) && !places.contains(&dir) {
            open(&dir, &owner)?.iter().try_for_each(BootRecord::disown).map_err(KeepError::from)?;
        }
    }
    Ok(())
}

/// I8: a member goes on only where it can invalidate the boot record of its last start.
pub(super) fn check_same_user(places: &BootRecordPlaces) -> Result<(), NodeError> {
    places
        .of_another_user()
        .map_or(Ok(()), |dir| Err(NodeError::StartedByAnotherUser(dir.to_owned())))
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
            "this disk is trusted because `cosigner state trust-disk` was run: if it is an older copy, it can double-sign"
        );
    } else if BootId::present().ok() != Some(boot) {
        warn!(
            "`cosigner state trust-disk` was run before this machine was rebooted: it does not count"
        );
    } else {
        warn!(
            "`cosigner state trust-disk` was run for another start, or the disk has gone back in time since: it does not count"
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

fn say_why_unproven(membership: &Membership, disk: &DiskAtStart<'_>, here: Option<&BootRecord>) {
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
        warn!(%why, "this disk has gone back in time: signs nothing until {others} have answered");
    } else if let Some(file) = foreign {
        warn!(%file, "this watermark file was written by another process than the last one here: asking the other cosigners");
    } else if disk.is_first_of_boot() {
        info!(
            "first start since this machine started, and its disk is never restored: asks {others}, but does not wait for them"
        );
    } else if is_of_this_boot {
        info!(
            "it is not known whether this disk is current: signs nothing until {others} have answered"
        );
    } else {
        info!("first start since this machine started: signs nothing until {others} have answered");
    }
}

/// Nobody else on this machine signs with a key of this cluster: no node alone with a copy, and no other cluster.
fn share_keys(
    boot_record: Option<&BootRecord>,
    chains: &BTreeMap<ChainId, LoadedChain>,
    cluster: [u8; 32],
) -> Result<(), NodeError> {
    let Some(boot_record) = boot_record else { return Ok(()) };
    for (chain, loaded) in chains {
        let name = watermark::file_name(chain, &loaded.public_key.id());
        if let Err(why @ BootRecordError::InUse { .. }) =
            boot_record.lock_file(&name, Sharing::MembersOf(cluster))
        {
            return Err(NodeError::Running(why));
        }
    }
    Ok(())
}

/// A new incarnation above every one that this disk knows of.
pub(super) fn next_incarnation(number: u64) -> Result<Incarnation, NodeError> {
    let mut id = [0; 16];
    SysRng.try_fill_bytes(&mut id)?;
    Ok(Incarnation { number, id })
}

/// Opens the boot record, if one can be kept. Refuses if another process holds it: this home is
/// then a copy, and must not supersede the process that runs (I8).
pub(super) fn open(dir: &Path, owner: &[u8; 32]) -> Result<Option<BootRecord>, NodeError> {
    match BootRecord::open(dir, owner) {
        Ok(boot_record) => Ok(Some(boot_record)),
        Err(why @ BootRecordError::InUse { .. }) => Err(NodeError::Running(why)),
        Err(why) => {
            info!(%why, "no witness can be kept: every start asks the other cosigners");
            Ok(None)
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use super::*;
    use crate::home::StoredShares;
    use crate::protocol::{Certificates, Identity};
    use crate::store::Store;
    use crate::types::{Cluster, Member, MemberId, UnixMillis};
    use crate::watermark::WatermarkFile;
    use crate::watermark::{Record, Tag, file_name};

    pub(in crate::node) fn membership(dir: &Path) -> Membership {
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
        let watermarks = dir.path().join("watermarks");
        fs::create_dir(&watermarks).unwrap();
        let (chain, key) = (ChainId::new("dormant-1").unwrap(), KeyId::from_bytes([8; 32]));
        let record = Record::never_signed(UnixMillis(1));
        WatermarkFile::create(&watermarks, &chain, &key, &record).unwrap();
        let found = |membership: &Membership| {
            let places = BootRecordPlaces::default();
            let chains = BTreeMap::new();
            Found::of_member(membership, &places, &watermarks, &chains, false).unwrap()
        };
        let whole = found(&membership);
        assert!(matches!(whole.start, Start::StateRecovery(it) if !it.is_lost()));
        assert_eq!(whole.unconfigured_chains.len(), 1);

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
        let watermarks = dir.path().join("watermarks");
        fs::create_dir(&watermarks).unwrap();
        let mut membership = membership(dir.path());
        let places = BootRecordPlaces { present: Some(memory.path().to_owned()), earlier: None };
        let owner = membership.name().0;
        let boot_record = || BootRecord::open(memory.path(), &owner).unwrap();
        let mut is_operator_trusted = |tag: Option<Tag>, proven_in: Option<BootId>| {
            (membership.incarnations.tag, membership.incarnations.proven_in) = (tag, proven_in);
            let found = Found::of_member(&membership, &places, &watermarks, &BTreeMap::new(), true);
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
}
