//! The records in `state/db` that hold the state's owner, its incarnations and the proof that the
//! disk is current (I8).
//!
//! One cosigner's watermarks and Raft votes say nothing about what another cosigner signed (I1). A
//! state therefore belongs to one member of one key split, identified by member ID and certificate.
//!
//! A running cosigner counts its writes to these records, and the boot record holds that count and
//! the disk's tag. A restored older database therefore does not match the boot record.

use std::collections::{BTreeMap, BTreeSet};

use cosigner_core::recovery::{IncarnationLog, IncarnationLogs};
use cosigner_core::state_current::{StopRecord, WaitingRecord};
use cosigner_core::types::{CertificatePin, Incarnation, MemberId};
use cosigner_core::watermark::{BootId, Tag};
use cosigner_engine::protocol::{
    Certificates, SignedIncarnation, SignedIncarnationError, UncheckedIncarnation,
};

use crate::store::{Batch, Store, StoreError};

const NAMESPACE: &str = "incarnation";
const OWN: &[u8] = b"own";
/// The length of an encoded incarnation: its number (8 bytes, big-endian), then its random ID.
const INCARNATION_BYTES: usize = 8 + 16;
/// The key prefix for a peer's incarnation. The member ID (2 bytes, big-endian) follows it.
const RECORDED: &[u8] = b"recorded:";
/// Like [`RECORDED`], for a peer's incarnation followed by the one that it has replaced. It applies
/// only while the first is the recorded one, because not every write or release updates it.
const PREDECESSOR: &[u8] = b"predecessor:";
/// Like [`RECORDED`], for the entries of a peer's [`IncarnationLog`].
const LOG: &[u8] = b"log:";
/// The same for this cosigner. Older releases do not update it, so it applies only while it ends
/// with [`OWN`].
const OWN_LOG: &[u8] = b"own log";
/// A random value that ties the disk to its boot record. It is replaced whenever the disk is
/// proven, except at the end of a wait for confirmers.
const TAG: &[u8] = b"tag";
/// A copy of the tag that older releases do not write. Their state recovery can drop a handover, so
/// their tag proves nothing here, and the first start after an upgrade asks the peers. A release
/// that changes what state recovery must learn has to rename this key.
const TAG_COPY: &[u8] = b"tag 2";
/// The [`StopRecord`] with which the current incarnation has ended. The tag is then only in
/// [`TAG_COPY`], so that an older release does not continue that incarnation.
const STOP_RECORD: &[u8] = b"stopped";
/// An incarnation, a tag and a [`WaitingRecord`]. Older releases leave it in place, so it applies
/// only while that incarnation and tag do. The tag is only in [`TAG_COPY`], so those releases run a
/// normal state recovery.
const WAITING_RECORD: &[u8] = b"waiting";
/// The number of writes to these records (8 bytes, big-endian). The boot record tracks it.
const SEQ: &[u8] = b"seq";
/// The ID of the boot in which the operator ran `state trust-disk`. It is valid for one start in
/// that boot.
const TRUSTED: &[u8] = b"trusted";
/// The ID of the boot in which the disk was last proven.
const PROVEN_IN: &[u8] = b"proven in";
/// Present if the current incarnation began on an operator-trusted disk, so peers may not know it.
const UNANNOUNCED: &[u8] = b"untold";
/// Present if a process found that this disk was rolled back or that a copy has run, and state
/// recovery has not completed since.
const ROLLED_BACK: &[u8] = b"went back";
/// Present from the time that `state rejoin` creates an empty state until state recovery completes.
const LOST: &[u8] = b"lost";
/// The member ID (2 bytes, big-endian), then the fingerprint of its certificate.
const OWNER: &[u8] = b"owner";

/// The incarnation records, as read from `state/db`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredIncarnations {
    /// The current incarnation of this disk.
    pub own: Incarnation,
    /// The highest recorded incarnation of each peer. Share requests that name a lower one are
    /// refused.
    pub recorded: BTreeMap<MemberId, SignedIncarnation>,
    /// The incarnation that each recorded one has replaced, where that is known.
    pub predecessors: BTreeMap<MemberId, Incarnation>,
    /// The logs of the peers.
    pub logs: IncarnationLogs,
    pub own_log: IncarnationLog,
    /// The tag that the boot record must also hold. It is `None` before the first state recovery,
    /// after the proof was invalidated, and after an older release has run.
    pub tag: Option<Tag>,
    /// Present if the incarnation has ended with a planned stop, and must never sign again.
    pub stop_record: Option<StopRecord>,
    /// Present if the incarnation is waiting for the confirmers of a planned stop. The tag then
    /// does not prove the disk.
    pub waiting_record: Option<WaitingRecord>,
    /// How often these records were written.
    pub seq: u64,
    /// The boot in which the operator vouched for this disk, for one start.
    pub trusted: Option<BootId>,
    /// The boot in which this disk was last proven.
    pub proven_in: Option<BootId>,
    /// Whether this disk is known to have lost writes. Proving the disk clears this.
    pub refuted: bool,
    /// Whether some peers may not know the current incarnation. If so, each start announces it to
    /// all peers.
    pub unannounced: bool,
    /// Whether the state was recreated empty, and so says nothing about what was signed.
    pub lost: bool,
}

/// The only writer of these records in a running cosigner. Every write raises the count, so that
/// the boot record reveals a rolled-back disk.
#[derive(Debug)]
pub struct IncarnationStore {
    store: Store,
    seq: u64,
    has_stopped: bool,
    own_log: IncarnationLog,
}

impl IncarnationStore {
    /// Continues from the write count that [`read_incarnations`] found.
    pub fn new(store: Store, incarnations: &StoredIncarnations) -> Self {
        let StoredIncarnations { seq, stop_record, own_log, .. } = incarnations;
        Self { store, seq: *seq, has_stopped: stop_record.is_some(), own_log: own_log.clone() }
    }

    pub const fn own_log(&self) -> &IncarnationLog {
        &self.own_log
    }

    /// How often the records were written.
    pub const fn seq(&self) -> u64 {
        self.seq
    }

    /// Durably stores a new incarnation of this cosigner, for state recovery.
    ///
    /// Also deletes the tag. Opening the watermarks writes them once, which could lift a
    /// rolled-back disk above the counts in the boot record. An earlier `state trust-disk` no
    /// longer applies either.
    pub fn begin(&mut self, own: Incarnation) -> Result<(), StoreError> {
        let batch = self.put_next(own).delete(NAMESPACE, TAG);
        self.write(batch.delete(NAMESPACE, TRUSTED).delete(NAMESPACE, UNANNOUNCED))
    }

    /// Like [`Self::begin`], for a disk on which the operator has run `state trust-disk`. The tag
    /// is kept to show that no rollback was detected, even if this start is interrupted.
    pub fn begin_operator_trusted(&mut self, own: Incarnation) -> Result<(), StoreError> {
        let batch = self.put_next(own).put(NAMESPACE, UNANNOUNCED, &[1]);
        self.write(batch.delete(NAMESPACE, TRUSTED))
    }

    /// Like [`Self::begin`], for a new or continued incarnation that resumes from a planned stop.
    pub fn begin_waiting(
        &mut self,
        own: Incarnation,
        tag: &Tag,
        record: &WaitingRecord,
    ) -> Result<(), StoreError> {
        let value = [waiting_prefix(own, tag), record.to_bytes()].concat();
        let batch = self.put_next(own).put(NAMESPACE, WAITING_RECORD, &value);
        let batch = batch.put(NAMESPACE, TAG_COPY, &tag.0).delete(NAMESPACE, TAG);
        self.write(if record.is_operator_trusted() {
            batch.put(NAMESPACE, UNANNOUNCED, &[1])
        } else {
            batch.delete(NAMESPACE, UNANNOUNCED)
        })
    }

    fn put_next(&mut self, own: Incarnation) -> Batch {
        self.has_stopped = false;
        self.own_log.begin(own);
        put_log(put_incarnation(Batch::new(), own), OWN_LOG, &self.own_log)
            .delete(NAMESPACE, STOP_RECORD)
    }

    /// Durably ends the current incarnation. No boot record lets it sign again after this.
    pub fn end(&mut self) -> Result<(), StoreError> {
        self.write(Batch::new().delete(NAMESPACE, TAG))
    }

    /// Durably stores the record of a planned stop, after [`Self::end`].
    pub fn record_stop(&mut self, record: &StopRecord) -> Result<(), StoreError> {
        self.write(Batch::new().put(NAMESPACE, STOP_RECORD, &record.to_bytes()))
    }

    /// Only raises the count.
    pub fn count(&mut self) -> Result<(), StoreError> {
        self.write(Batch::new())
    }

    /// Durably stores what a state recovery has learned. The log of `me` waits for [`Self::prove`],
    /// because it must show a stale disk until the watermarks are written.
    pub fn adopt(
        &mut self,
        me: MemberId,
        incarnations: &[SignedIncarnation],
        logs: &IncarnationLogs,
    ) -> Result<(), StoreError> {
        let mut batch = incarnations.iter().fold(Batch::new(), put_recorded);
        for (&member, log) in logs {
            if member == me {
                self.own_log.clone_from(log);
            } else {
                batch = put_log(batch, &member_key(LOG, member), log);
            }
        }
        self.write(batch)
    }

    /// Durably stores a peer's incarnation, together with the one that it replaces and its log.
    pub fn record_next(
        &mut self,
        signed: &SignedIncarnation,
        predecessor: Option<Incarnation>,
        log: &IncarnationLog,
    ) -> Result<(), StoreError> {
        let batch = put_recorded(Batch::new(), signed);
        let mut batch = put_log(batch, &member_key(LOG, signed.member()), log);
        if let Some(predecessor) = predecessor {
            let value = [signed.incarnation(), predecessor].map(encode).concat();
            batch = batch.put(NAMESPACE, &member_key(PREDECESSOR, signed.member()), &value);
        }
        self.write(batch)
    }

    /// Deletes the incarnations of members that have left, or whose ID was reused. A new member
    /// with the same ID may begin at incarnation 1.
    pub fn forget(&mut self, members: &BTreeSet<MemberId>) -> Result<(), StoreError> {
        let without = |batch: Batch, member: &MemberId| {
            batch.delete(NAMESPACE, &member_key(RECORDED, *member))
        };
        self.write(members.iter().fold(Batch::new(), without))
    }

    /// Durably records that this disk is proven: stores the new tag, and clears the rolled-back,
    /// trusted and lost flags. Write the tag to the boot record only after this returns.
    pub fn prove(&mut self, tag: &Tag, boot: Option<BootId>) -> Result<(), StoreError> {
        let batch = put_log(Batch::new(), OWN_LOG, &self.own_log).put(NAMESPACE, TAG_COPY, &tag.0);
        let batch = if self.has_stopped { batch } else { batch.put(NAMESPACE, TAG, &tag.0) };
        let batch = match boot {
            Some(boot) => put_proven_in(batch, boot),
            // Without a boot ID, no later start can know that it is the first since a reboot.
            None => batch.delete(NAMESPACE, PROVEN_IN),
        };
        let batch = batch.delete(NAMESPACE, ROLLED_BACK).delete(NAMESPACE, WAITING_RECORD);
        self.write(batch.delete(NAMESPACE, TRUSTED).delete(NAMESPACE, LOST))
    }

    /// Records a rollback that was detected from the boot record, or from an incarnation later than
    /// this disk knows. It must be stored, because the next writes during startup would erase that
    /// evidence.
    pub fn refute(&mut self) -> Result<(), StoreError> {
        self.write(put_refuted(Batch::new()))
    }

    /// Records that another process of this cosigner has begun an incarnation. The boot record no
    /// longer proves this disk, so the next start runs state recovery.
    pub fn mark_superseded(&mut self) -> Result<(), StoreError> {
        self.write(put_refuted(put_unproven(Batch::new())))
    }

    fn write(&mut self, batch: Batch) -> Result<(), StoreError> {
        let seq = self.seq.saturating_add(1);
        self.store.commit_blocking(batch.put(NAMESPACE, SEQ, &seq.to_be_bytes()))?;
        self.seq = seq;
        Ok(())
    }
}

/// Deletes the tag, so that no boot record proves this disk. A command does this before it writes
/// watermarks, because the write raises the counts that reveal a rollback.
pub fn put_unproven(batch: Batch) -> Batch {
    batch.delete(NAMESPACE, TAG).delete(NAMESPACE, TAG_COPY)
}

/// Marks the disk as rolled back, until state recovery completes.
pub fn put_refuted(batch: Batch) -> Batch {
    batch.put(NAMESPACE, ROLLED_BACK, &[1])
}

/// Deletes the boot in which the disk was last proven. A command does this before it creates a
/// watermark, because no boot has proven that watermark.
pub fn clear_proven_in(batch: Batch) -> Batch {
    batch.delete(NAMESPACE, PROVEN_IN)
}

/// Records that the operator vouches for this disk at the next start in `boot`. The boot ID is
/// stored because an image from before that start could be restored in another boot.
pub fn put_trusted(batch: Batch, boot: BootId) -> Batch {
    batch.put(NAMESPACE, TRUSTED, &boot.0)
}

pub fn put_proven_in(batch: Batch, boot: BootId) -> Batch {
    batch.put(NAMESPACE, PROVEN_IN, &boot.0)
}

/// Marks the state as recreated empty.
pub fn put_lost(batch: Batch) -> Batch {
    batch.put(NAMESPACE, LOST, &[1])
}

/// The state belongs to another cosigner, or is damaged. All of these are refusals for safety, with
/// exit code 3.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An incarnation that its member did not sign, or whose certificate is not known to be that
    /// member's.
    #[error("{0}{damaged}", damaged = if matches!(.0, SignedIncarnationError::OtherCertificate { .. }) { "" } else { ": the record is damaged" })]
    SignedIncarnation(#[from] SignedIncarnationError),
    #[error("the state is incomplete: it has no record of {what}")]
    Missing { what: &'static str },
    #[error("the record of {what} is damaged: it has {found} bytes instead of {expected}")]
    Damaged {
        what: &'static str,
        found: usize,
        /// The length of an intact record, in bytes.
        expected: usize,
    },
    /// The state belongs to another member or another key split.
    #[error("{0}")]
    Foreign(String),
}

const PEER_INCARNATION_LABEL: &str = "another cosigner's incarnation";
const OWN_INCARNATION_LABEL: &str = "this cosigner's incarnation";
const OWNER_LABEL: &str = "the state's owner";

impl IncarnationError {
    /// Whether the state is lost. Otherwise it does not match another file in this home.
    pub const fn is_lost_state(&self) -> bool {
        !matches!(
            self,
            Self::Foreign(_)
                | Self::SignedIncarnation(SignedIncarnationError::OtherCertificate { .. })
        )
    }
}

/// Records the owner of the state. This is done once, when the state is created.
pub fn put_owner(batch: Batch, me: MemberId, certificate: CertificatePin) -> Batch {
    batch.put(NAMESPACE, OWNER, &[&me.get().to_be_bytes()[..], &certificate.0].concat())
}

/// Refuses a state that does not belong to this member ID and certificate. The error names the
/// actual owner.
pub fn check_owner(
    state: &Store,
    me: MemberId,
    certificate: CertificatePin,
) -> Result<(), IncarnationError> {
    let missing = IncarnationError::Missing { what: OWNER_LABEL };
    let bytes = state.get(NAMESPACE, OWNER)?.ok_or(missing)?;

    let damaged =
        || IncarnationError::Damaged { what: OWNER_LABEL, found: bytes.len(), expected: 2 + 32 };
    let (member, pin) = bytes.split_first_chunk().ok_or_else(damaged)?;
    let member = MemberId::new(u16::from_be_bytes(*member).into()).map_err(|_| damaged())?;
    let found = CertificatePin(pin.try_into().map_err(|_| damaged())?);

    if member != me {
        return Err(IncarnationError::Foreign(format!(
            "this state belongs to cosigner {member}, but this is cosigner {me}. One cosigner's \
             state does not show what another has signed. Put each cosigner's own state/ in its \
             home directory"
        )));
    }
    if found != certificate {
        return Err(IncarnationError::Foreign(format!(
            "this state is from a different key split. It records certificate {found} for cosigner \
             {me}, but cluster.toml has {certificate}. Put back the state/ that `cosigner \
             split-key` created together with this keys/ directory"
        )));
    }
    Ok(())
}

pub fn put_incarnation(batch: Batch, incarnation: Incarnation) -> Batch {
    batch.put(NAMESPACE, OWN, &encode(incarnation))
}

/// Deletes every recorded incarnation that does not match `certificates`, because a new member may
/// reuse the ID of one that has left.
pub fn forget_incarnations(state: &Store, certificates: &Certificates) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    for (key, bytes) in state.scan(NAMESPACE, RECORDED..)? {
        let Some(member) = key.strip_prefix(RECORDED) else { continue };
        let number = <[u8; 2]>::try_from(member).map(u16::from_be_bytes);
        let member = number.ok().and_then(|number| MemberId::new(number.into()).ok());
        let is_known = member.is_some_and(|member| {
            let signed = decode_signed_incarnation(member, &bytes);
            let known = certificates.get(member).zip(signed.ok());
            known.is_some_and(|(known, signed)| signed.check(known).is_ok())
        });
        if is_known {
            continue;
        }

        batch = batch.delete(NAMESPACE, &key);
        // I8: restored files may have brought back the certificate of a replaced machine. The peers
        // know the right one, so the next start must ask them.
        if member.is_some_and(|member| certificates.get(member).is_some()) {
            batch = put_unproven(batch);
        }
    }

    state.commit_blocking(batch)
}

fn put_recorded(batch: Batch, signed_incarnation: &SignedIncarnation) -> Batch {
    let UncheckedIncarnation { member, incarnation, certificate, signature } =
        signed_incarnation.to_unchecked();
    let length = u16::try_from(certificate.len()).unwrap_or(u16::MAX).to_be_bytes();
    let value = [&encode(incarnation)[..], &length, &certificate, &signature].concat();
    batch.put(NAMESPACE, &member_key(RECORDED, member), &value)
}

fn put_log(batch: Batch, key: &[u8], log: &IncarnationLog) -> Batch {
    batch.put(NAMESPACE, key, &log.iter().flat_map(encode).collect::<Vec<_>>())
}

fn read_log(state: &Store, key: &[u8]) -> Result<IncarnationLog, IncarnationError> {
    let mut log = IncarnationLog::default();
    for entry in state.get(NAMESPACE, key)?.unwrap_or_default().chunks(INCARNATION_BYTES) {
        log.record(decode("an earlier incarnation", entry)?);
    }
    Ok(log)
}

fn member_key(prefix: &[u8], member: MemberId) -> Vec<u8> {
    [prefix, &member.get().to_be_bytes()].concat()
}

fn waiting_prefix(own: Incarnation, tag: &Tag) -> Vec<u8> {
    [&encode(own)[..], &tag.0].concat()
}

fn read_predecessors(
    state: &Store,
    recorded: &BTreeMap<MemberId, SignedIncarnation>,
) -> Result<BTreeMap<MemberId, Incarnation>, IncarnationError> {
    let mut predecessors = BTreeMap::new();
    for (&member, signed) in recorded {
        let bytes = state.get(NAMESPACE, &member_key(PREDECESSOR, member))?.unwrap_or_default();
        if let Some(rest) = bytes.strip_prefix(encode(signed.incarnation()).as_slice()) {
            predecessors.insert(member, decode(PEER_INCARNATION_LABEL, rest)?);
        }
    }
    Ok(predecessors)
}

/// Reads this cosigner's incarnation and the recorded incarnations of its peers. Its own
/// incarnation is required, because it is written when the home is created.
pub fn read_incarnations(
    state: &Store,
    certificates: &Certificates,
) -> Result<StoredIncarnations, IncarnationError> {
    let missing = IncarnationError::Missing { what: OWN_INCARNATION_LABEL };
    let bytes = state.get(NAMESPACE, OWN)?.ok_or(missing)?;
    let own = decode(OWN_INCARNATION_LABEL, &bytes)?;

    let mut recorded = BTreeMap::new();
    for (key, bytes) in state.scan(NAMESPACE, RECORDED..)? {
        let Some(member) = key.strip_prefix(RECORDED) else { continue };
        let damaged = IncarnationError::Damaged {
            what: PEER_INCARNATION_LABEL,
            found: key.len(),
            expected: 2,
        };
        let number = <[u8; 2]>::try_from(member).map(u16::from_be_bytes);
        let member = number.ok().and_then(|number| MemberId::new(number.into()).ok());
        let member = member.ok_or(damaged)?;
        // The incarnation of a member that has left the list is not needed.
        let Some(known) = certificates.get(member) else { continue };
        recorded.insert(member, decode_signed_incarnation(member, &bytes)?.check(known)?);
    }

    let own_log = Some(read_log(state, OWN_LOG)?).filter(|log| log.iter().last() == Some(own));
    let mut logs = IncarnationLogs::new();
    for (&member, signed) in &recorded {
        let log = logs.entry(member).or_insert(read_log(state, &member_key(LOG, member))?);
        // An older release records an incarnation without logging it.
        log.record(signed.incarnation());
    }

    // An older release leaves the record in place when it begins the next incarnation.
    let stop_record = state.get(NAMESPACE, STOP_RECORD)?;
    let stop_record = stop_record.and_then(|bytes| StopRecord::from_bytes(&bytes));
    let stop_record = stop_record.filter(|record| record.incarnation() == own);

    let tag_copy = read_fixed(state, TAG_COPY, "this disk's tag")?;
    let tag = read_fixed(state, TAG, "this disk's tag")?;
    let waiting = state.get(NAMESPACE, WAITING_RECORD)?.filter(|_| tag.is_none());
    let waiting_record = waiting.zip(tag_copy).and_then(|(bytes, tag)| {
        WaitingRecord::from_bytes(bytes.strip_prefix(waiting_prefix(own, &Tag(tag)).as_slice())?)
    });

    let tag = tag.filter(|tag| Some(*tag) == tag_copy);
    let tag =
        if stop_record.is_some() || waiting_record.is_some() { tag_copy } else { tag }.map(Tag);
    let seq = read_fixed(state, SEQ, "the incarnation write counter")?;
    let seq = seq.map_or(0, u64::from_be_bytes);

    let boot = |name| read_fixed(state, name, "the boot in which this disk was trusted");
    let trusted = boot(TRUSTED)?.map(BootId);
    let proven_in = boot(PROVEN_IN)?.map(BootId);

    let exists = |name| state.get(NAMESPACE, name).map(|found| found.is_some());
    let unannounced = exists(UNANNOUNCED)?;
    let lost = exists(LOST)?;
    let refuted = exists(ROLLED_BACK)?;
    Ok(StoredIncarnations {
        own,
        predecessors: read_predecessors(state, &recorded)?,
        logs,
        own_log: own_log.unwrap_or_else(|| own.into()),
        recorded,
        tag,
        stop_record,
        waiting_record,
        seq,
        trusted,
        proven_in,
        refuted,
        unannounced,
        lost,
    })
}

/// Reads a record of fixed length.
fn read_fixed<const N: usize>(
    state: &Store,
    name: &[u8],
    what: &'static str,
) -> Result<Option<[u8; N]>, IncarnationError> {
    let Some(bytes) = state.get(NAMESPACE, name)? else { return Ok(None) };
    let damaged =
        |bytes: Vec<u8>| IncarnationError::Damaged { what, found: bytes.len(), expected: N };
    bytes.try_into().map(Some).map_err(damaged)
}

/// The layout is the incarnation, the certificate length (2 bytes, big-endian), the certificate and
/// the signature.
fn decode_signed_incarnation(
    member: MemberId,
    bytes: &[u8],
) -> Result<UncheckedIncarnation, IncarnationError> {
    let expected = INCARNATION_BYTES + 2;
    let damaged =
        || IncarnationError::Damaged { what: PEER_INCARNATION_LABEL, found: bytes.len(), expected };

    let (incarnation, rest) = bytes.split_at_checked(INCARNATION_BYTES).ok_or_else(damaged)?;
    let incarnation = decode(PEER_INCARNATION_LABEL, incarnation)?;
    let (length, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
    let length = usize::from(u16::from_be_bytes(*length));
    let (certificate, signature) = rest.split_at_checked(length).ok_or_else(damaged)?;

    let certificate = certificate.to_vec();
    let signature = signature.to_vec();
    Ok(UncheckedIncarnation { member, incarnation, certificate, signature })
}

fn encode(incarnation: Incarnation) -> Vec<u8> {
    [&incarnation.number.to_be_bytes()[..], &incarnation.id].concat()
}

fn decode(what: &'static str, bytes: &[u8]) -> Result<Incarnation, IncarnationError> {
    let damaged =
        || IncarnationError::Damaged { what, found: bytes.len(), expected: INCARNATION_BYTES };
    let (number, id) = bytes.split_first_chunk().ok_or_else(damaged)?;
    let id = id.try_into().map_err(|_| damaged())?;
    Ok(Incarnation { number: u64::from_be_bytes(*number), id })
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::{Cluster, Member};
    use cosigner_engine::protocol::Identity;

    use super::*;

    #[test]
    fn incarnations_round_trip_and_invalid_records_are_refused() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::create(&directory.path().join("db")).unwrap();
        let [one, two, three] = [1, 2, 3].map(|id| MemberId::new(id).unwrap());
        let ours = Identity::generate().unwrap();
        let theirs = Identity::generate().unwrap();
        let member = |id, identity: &Identity| Member {
            id,
            address: format!("10.0.0.{id}:2222"),
            certificate: identity.pin(),
        };
        let members = vec![member(one, &ours), member(two, &theirs)];
        let cluster = Cluster::new(1, members, Vec::new()).unwrap();
        let certificates = Certificates::from_cluster(&cluster);

        let read = || read_incarnations(&store, &certificates);
        assert!(matches!(read(), Err(IncarnationError::Missing { .. })));

        let own = Incarnation { number: 7, id: [3; 16] };
        let boot = BootId([9; 16]);
        let batch = put_incarnation(Batch::new(), own);
        store.commit_blocking(put_trusted(batch, boot)).unwrap();
        let recorded = BTreeMap::new();
        let trusted = Some(boot);
        let incarnations = StoredIncarnations {
            own,
            recorded,
            predecessors: BTreeMap::new(),
            logs: BTreeMap::new(),
            own_log: own.into(),
            tag: None,
            stop_record: None,
            waiting_record: None,
            seq: 0,
            trusted,
            proven_in: None,
            refuted: false,
            unannounced: false,
            lost: false,
        };
        assert_eq!(read().unwrap(), incarnations);

        let mut writer = IncarnationStore::new(store.clone(), &incarnations);
        let later = Incarnation { number: 8, id: [4; 16] };
        let signed_incarnation = SignedIncarnation::sign(&theirs, two, later).unwrap();
        // The incarnation of a non-member is ignored on reading.
        let strangers = SignedIncarnation::sign(&theirs, three, later).unwrap();
        writer.adopt(one, &[signed_incarnation.clone(), strangers], &[].into()).unwrap();
        writer.prove(&Tag([6; 16]), BootId::present().ok()).unwrap();
        assert_eq!(read().unwrap().trusted, None, "for one start");

        store.commit_blocking(put_trusted(Batch::new(), boot)).unwrap();
        writer.begin_operator_trusted(later).unwrap();
        assert!(read().unwrap().unannounced);

        store.commit_blocking(put_trusted(Batch::new(), boot)).unwrap();
        writer.begin(later).unwrap();
        let begun = read().unwrap();
        assert_eq!((begun.tag, begun.trusted), (None, None), "what proved it does so no more");

        writer.prove(&Tag([5; 16]), BootId::present().ok()).unwrap();
        let recorded = BTreeMap::from([(two, signed_incarnation)]);
        let tag = Some(Tag([5; 16]));
        let proven_in = BootId::present().ok();
        let incarnations = StoredIncarnations {
            own: later,
            recorded,
            predecessors: BTreeMap::new(),
            logs: [(two, later.into())].into(),
            own_log: log_of(&[own, later]),
            tag,
            stop_record: None,
            waiting_record: None,
            seq: 5,
            trusted: None,
            proven_in,
            refuted: false,
            unannounced: false,
            lost: false,
        };
        assert_eq!((read().unwrap(), writer.seq()), (incarnations, 5));

        writer.mark_superseded().unwrap();
        assert_eq!(read().map(|stored| (stored.tag, stored.refuted)).unwrap(), (None, true));

        // An incarnation that was signed with another member's key.
        let forged = SignedIncarnation::sign(&ours, two, later).unwrap();
        writer.adopt(one, &[forged], &[].into()).unwrap();
        assert!(matches!(read(), Err(IncarnationError::SignedIncarnation(_))));

        writer.forget(&BTreeSet::from([two])).unwrap();
        assert_eq!(read().unwrap().recorded, BTreeMap::new(), "another one has its number");

        store.commit_blocking(Batch::new().put(NAMESPACE, OWN, &[0; 23])).unwrap();
        assert!(matches!(read(), Err(IncarnationError::Damaged { found: 23, .. })));
    }

    /// A new database of cosigner 2, the certificates of its cluster, and its peer's identity.
    fn new_state(directory: &tempfile::TempDir) -> (Store, Certificates, Identity) {
        let store = Store::create(&directory.path().join("db")).unwrap();
        store.commit_blocking(put_incarnation(Batch::new(), incarnation(1))).unwrap();
        let [theirs, ours] = [(); 2].map(|()| Identity::generate().unwrap());
        let members = [(1, &theirs), (2, &ours)].map(|(id, identity)| Member {
            id: MemberId::new(id).unwrap(),
            address: format!("10.0.0.{id}:2222"),
            certificate: identity.pin(),
        });
        let cluster = Cluster::new(1, members.into(), Vec::new()).unwrap();
        (store, Certificates::from_cluster(&cluster), theirs)
    }

    const fn incarnation(number: u64) -> Incarnation {
        Incarnation { number, id: [3; 16] }
    }

    fn me() -> MemberId {
        MemberId::new(2).unwrap()
    }

    fn log_of(entries: &[Incarnation]) -> IncarnationLog {
        let mut log = IncarnationLog::default();
        entries.iter().for_each(|entry| log.record(*entry));
        log
    }

    #[test]
    fn own_log_restarts_only_with_the_proof_after_a_recovery() {
        let directory = tempfile::tempdir().unwrap();
        let (store, certificates, _) = new_state(&directory);
        let read = || read_incarnations(&store, &certificates).unwrap();
        let process = || IncarnationStore::new(store.clone(), &read());

        process().begin(incarnation(2)).unwrap();
        process().prove(&Tag([6; 16]), None).unwrap();
        let mut recovering = process();
        recovering.begin(incarnation(3)).unwrap();
        recovering.adopt(me(), &[], &[(me(), incarnation(3).into())].into()).unwrap();
        assert_eq!(read().own_log, log_of(&[1, 2, 3].map(incarnation)));

        recovering.prove(&Tag([6; 16]), None).unwrap();
        assert_eq!(read().own_log, incarnation(3).into());

        store.commit_blocking(put_incarnation(Batch::new(), incarnation(5))).unwrap();
        assert_eq!(read().own_log, incarnation(5).into(), "an older release has run");
    }

    #[test]
    fn log_of_a_peer_is_stored_with_its_incarnation() {
        let directory = tempfile::tempdir().unwrap();
        let (store, certificates, peer) = new_state(&directory);
        let read = || read_incarnations(&store, &certificates).unwrap();
        let signed = SignedIncarnation::sign(&peer, MemberId::FIRST, incarnation(5)).unwrap();
        let mut writer = IncarnationStore::new(store.clone(), &read());

        let log = log_of(&[4, 5].map(incarnation));
        writer.record_next(&signed, None, &log).unwrap();
        assert_eq!(read().logs, [(MemberId::FIRST, log)].into());

        let logs = [(MemberId::FIRST, log_of(&[3, 4, 5].map(incarnation)))].into();
        writer.adopt(me(), &[signed], &logs).unwrap();
        assert_eq!(read().logs, logs);
    }

    #[test]
    fn predecessor_applies_only_to_the_incarnation_that_it_was_stored_with() {
        let directory = tempfile::tempdir().unwrap();
        let (store, certificates, peer) = new_state(&directory);
        let read = || read_incarnations(&store, &certificates).unwrap();
        let signed =
            |number| SignedIncarnation::sign(&peer, MemberId::FIRST, incarnation(number)).unwrap();
        let mut writer = IncarnationStore::new(store.clone(), &read());

        writer.record_next(&signed(5), Some(incarnation(4)), &IncarnationLog::default()).unwrap();
        assert_eq!(read().predecessors, [(MemberId::FIRST, incarnation(4))].into());
        writer.adopt(me(), &[signed(6)], &[].into()).unwrap();
        assert_eq!(read().predecessors, BTreeMap::new());
    }

    #[test]
    fn waiting_record_ends_with_any_other_start_proof_or_command() {
        let record = WaitingRecord::from_bytes(&[0; 60]).unwrap();
        let tag = Tag([6; 16]);
        let after = |change: &dyn Fn(&mut IncarnationStore) -> Result<(), StoreError>| {
            let directory = tempfile::tempdir().unwrap();
            let (store, certificates, _) = new_state(&directory);
            let read = || read_incarnations(&store, &certificates).unwrap();
            let mut writer = IncarnationStore::new(store.clone(), &read());
            writer.prove(&tag, BootId::present().ok()).unwrap();
            writer.begin_waiting(incarnation(2), &tag, &record).unwrap();
            for key in [TAG, STOP_RECORD] {
                assert_eq!(store.get(NAMESPACE, key).unwrap(), None, "0.3.0 must find no proof");
            }

            change(&mut writer).unwrap();
            (read().waiting_record, read().tag)
        };

        assert_eq!(after(&|writer| writer.count()), (Some(record), Some(tag)));
        assert_eq!(after(&|writer| writer.prove(&tag, BootId::present().ok())), (None, Some(tag)));
        assert_eq!(
            after(&|writer| writer.prove(&tag, BootId::present().ok()).and_then(|()| writer.end())),
            (None, None)
        );
        assert_eq!(after(&|writer| writer.begin(incarnation(3))), (None, None));
        assert_eq!(after(&|writer| writer.write(put_unproven(Batch::new()))), (None, None));
        for key in [TAG, TAG_COPY] {
            let by_earlier_release = || Batch::new().put(NAMESPACE, key, &[7; 16]);
            assert_eq!(after(&|writer| writer.write(by_earlier_release())), (None, None));
        }
    }

    #[test]
    fn tag_written_by_an_earlier_release_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::create(&directory.path().join("db")).unwrap();
        let members = [1, 2].map(|id| Member {
            id: MemberId::new(id).unwrap(),
            address: format!("10.0.0.{id}:2222"),
            certificate: Identity::generate().unwrap().pin(),
        });
        let certificates =
            Certificates::from_cluster(&Cluster::new(1, members.into(), Vec::new()).unwrap());

        let incarnation = Incarnation { number: 7, id: [3; 16] };
        store.commit_blocking(put_incarnation(Batch::new(), incarnation)).unwrap();
        let read = || read_incarnations(&store, &certificates).unwrap();
        let earlier_release_starts = |tag: u8| {
            store.commit_blocking(Batch::new().put(NAMESPACE, TAG, &[tag; 16])).unwrap();
        };

        earlier_release_starts(5);
        assert_eq!(read().tag, None, "after an upgrade");

        IncarnationStore::new(store.clone(), &read())
            .prove(&Tag([6; 16]), BootId::present().ok())
            .unwrap();
        assert_eq!(read().tag, Some(Tag([6; 16])));

        earlier_release_starts(7);
        assert_eq!(read().tag, None, "after a downgrade and another upgrade");
    }

    #[test]
    fn forgetting_a_listed_members_incarnation_clears_the_disk_tag() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::create(&directory.path().join("db")).unwrap();
        let [one, two, left] = [1, 2, 3].map(|id| MemberId::new(id).unwrap());
        let [ours, replaced, unknown] = [(); 3].map(|()| Identity::generate().unwrap());
        let members = [(one, &ours), (two, &replaced)].map(|(id, identity)| Member {
            id,
            address: format!("10.0.0.{id}:2222"),
            certificate: identity.pin(),
        });
        let certificates =
            Certificates::from_cluster(&Cluster::new(1, members.into(), Vec::new()).unwrap());

        let incarnation = Incarnation { number: 7, id: [3; 16] };
        store.commit_blocking(put_incarnation(Batch::new(), incarnation)).unwrap();
        let read = || read_incarnations(&store, &certificates).unwrap();
        let mut writer = IncarnationStore::new(store.clone(), &read());
        writer.prove(&Tag([6; 16]), BootId::present().ok()).unwrap();

        for (member, is_proven) in [(left, true), (two, false)] {
            writer
                .adopt(
                    member,
                    &[SignedIncarnation::sign(&unknown, member, incarnation).unwrap()],
                    &[].into(),
                )
                .unwrap();
            forget_incarnations(&store, &certificates).unwrap();
            assert_eq!((read().recorded.len(), read().tag.is_some()), (0, is_proven));
        }
    }

    #[test]
    fn state_of_another_cosigner_or_certificate_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::create(&directory.path().join("db")).unwrap();
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let ours = CertificatePin([5; 32]);
        let theirs = CertificatePin([6; 32]);

        let refused = check_owner(&store, one, ours);
        assert!(matches!(refused, Err(IncarnationError::Missing { .. })));

        store.commit_blocking(put_owner(Batch::new(), one, ours)).unwrap();
        check_owner(&store, one, ours).unwrap();

        for (me, pin, says) in [
            (two, theirs, "this state belongs to cosigner 1, but this is cosigner 2"),
            (one, theirs, &format!("records certificate {ours} for cosigner 1")),
        ] {
            let refused = check_owner(&store, me, pin).unwrap_err();
            assert!(matches!(refused, IncarnationError::Foreign(_)), "{refused}");
            assert!(refused.to_string().contains(says), "{refused}");
        }

        store.commit_blocking(Batch::new().put(NAMESPACE, OWNER, &[0; 33])).unwrap();
        let damaged = check_owner(&store, one, ours);
        assert!(matches!(damaged, Err(IncarnationError::Damaged { found: 33, .. })));
    }
}
