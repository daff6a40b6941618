//! The records in `state/db` of whose state this is, and of its present incarnation (I8).
//!
//! Watermarks and Raft votes of one member say nothing about what another one signed (I1), so a
//! state belongs to one member of one split: its number and its certificate.

use std::collections::{BTreeMap, BTreeSet};

use crate::protocol::{
    Certificates, SignedIncarnation, SignedIncarnationError, UncheckedIncarnation,
};
use crate::store::{Batch, Store, StoreError};
use crate::types::{CertificatePin, Incarnation, MemberId};
use crate::watermark::{BootId, Tag};

const NAMESPACE: &str = "incarnation";
const OWN: &[u8] = b"own";
/// Number (8 bytes, big-endian), then the random id.
const BYTES: usize = 8 + 16;
/// Then the member's number (2 bytes, big-endian).
const RECORDED: &[u8] = b"recorded:";
/// Drawn anew by each start that the boot record has proven.
const TAG: &[u8] = b"tag";
/// A copy of the tag that earlier releases do not write. Their state recovery can drop a handover,
/// so their tag proves nothing here, and the first start after them asks the other cosigners. A
/// release that changes what a recovery must learn has to rename this key.
const TAG_COPY: &[u8] = b"tag 2";
/// Counts the writes of these records (8 bytes, big-endian): what the boot record holds of them.
const SEQ: &[u8] = b"seq";
/// There if the operator answers for this disk, for one start in one boot (`state trust-disk`): the boot's id.
const TRUSTED: &[u8] = b"trusted";
const PROVEN_IN: &[u8] = b"proven in";
/// There if the present incarnation was begun by the operator's word: the others may not know it.
const UNTOLD: &[u8] = b"untold";
/// There if a process has found that this disk went back, or that a copy has run, and the others have not answered since.
const WENT_BACK: &[u8] = b"went back";
/// There as long as this state was made anew from nothing and has not learnt from the others
/// (`state rejoin`).
const LOST: &[u8] = b"lost";
/// Member (2 bytes, big-endian), then the pin of its certificate.
const OWNER: &[u8] = b"owner";

/// What `state/db` says about incarnations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredIncarnations {
    /// This disk's present one.
    pub own: Incarnation,
    /// The highest recorded of each other member: share requests that name a lower one get nothing.
    pub recorded: BTreeMap<MemberId, SignedIncarnation>,
    /// What the boot record must hold, too; `None` before the first state recovery, and after another release has run.
    pub tag: Option<Tag>,
    /// How often these records were written.
    pub seq: u64,
    /// In this boot the operator answers for this disk, this once.
    pub trusted: Option<BootId>,
    pub proven_in: Option<BootId>,
    /// This disk is known to lack something, until it is proven.
    pub refuted: bool,
    /// Not all that should know the present incarnation were asked when it began: each start tells it to all.
    pub untold: bool,
    /// Made from nothing: it says nothing about what was signed.
    pub lost: bool,
}

/// The one writer of these records in a running node. Every write counts up, so that a disk that went
/// back is seen by the boot record.
#[derive(Debug)]
pub struct IncarnationStore {
    store: Store,
    seq: u64,
}

impl IncarnationStore {
    /// Goes on after what [`read_incarnations`] has found.
    pub const fn new(store: Store, incarnations: &StoredIncarnations) -> Self {
        Self { store, seq: incarnations.seq }
    }

    /// How often the records were written.
    pub const fn seq(&self) -> u64 {
        self.seq
    }

    /// A new incarnation of this member, for a state recovery; durable when it returns. What was a proof until now is
    /// none any more: opening the watermarks writes them once, and that may lift a disk that went back over
    /// what the boot record remembers. Nor does the operator answer for what a state recovery was begun for.
    pub fn begin(&mut self, own: Incarnation) -> Result<(), StoreError> {
        let batch = put_incarnation(Batch::new(), own).delete(NAMESPACE, TAG);
        self.write(batch.delete(NAMESPACE, TRUSTED).delete(NAMESPACE, UNTOLD))
    }

    /// The same for a disk that the operator answers for and no boot record of this boot knows: its proof stays as a mark that
    /// nothing has spoken against it, also if this start is cut short.
    pub fn begin_operator_trusted(&mut self, own: Incarnation) -> Result<(), StoreError> {
        let batch = put_incarnation(Batch::new(), own).put(NAMESPACE, UNTOLD, &[1]);
        self.write(batch.delete(NAMESPACE, TRUSTED))
    }

    /// Incarnations of other members; durable when it returns.
    pub fn record(&mut self, incarnations: &[SignedIncarnation]) -> Result<(), StoreError> {
        self.write(incarnations.iter().fold(Batch::new(), put_recorded))
    }

    /// Forgets those of members that have left, or that have the number of one: another one may begin at 1.
    pub fn forget(&mut self, members: &BTreeSet<MemberId>) -> Result<(), StoreError> {
        let without = |batch: Batch, member: &MemberId| batch.delete(NAMESPACE, &recorded(*member));
        self.write(members.iter().fold(Batch::new(), without))
    }

    /// This disk is proven: a new tag, and neither lost nor merely trusted any more. Durable when it
    /// returns, and only then to be written into the boot record.
    pub fn prove(&mut self, tag: &Tag) -> Result<(), StoreError> {
        let batch = Batch::new().put(NAMESPACE, TAG, &tag.0).put(NAMESPACE, TAG_COPY, &tag.0);
        let batch = match BootId::present() {
            Ok(boot) => put_proven_in(batch, boot),
            // Then no later start can tell that it is the first of a boot.
            Err(_) => batch.delete(NAMESPACE, PROVEN_IN),
        };
        let batch = batch.delete(NAMESPACE, WENT_BACK);
        self.write(batch.delete(NAMESPACE, TRUSTED).delete(NAMESPACE, LOST))
    }

    /// The boot record refutes this disk, or a later incarnation than it knows. What a start writes next wipes both signs out.
    pub fn refute(&mut self) -> Result<(), StoreError> {
        self.write(put_refuted(Batch::new()))
    }

    /// Another process of this member has begun: the boot record of this boot proves this disk no more, and the
    /// next start asks.
    pub fn give_up(&mut self) -> Result<(), StoreError> {
        self.write(put_refuted(put_unproven(Batch::new())))
    }

    fn write(&mut self, batch: Batch) -> Result<(), StoreError> {
        let seq = self.seq.saturating_add(1);
        self.store.commit_blocking(batch.put(NAMESPACE, SEQ, &seq.to_be_bytes()))?;
        self.seq = seq;
        Ok(())
    }
}

/// Adds to a batch that no boot record proves this disk any more, because a command is about to write its
/// watermarks: that raises the numbers by which a disk that went back is known.
pub fn put_unproven(batch: Batch) -> Batch {
    batch.delete(NAMESPACE, TAG)
}

/// Adds to a batch that this disk is known to have gone back, until a state recovery has ended.
pub fn put_refuted(batch: Batch) -> Batch {
    batch.put(NAMESPACE, WENT_BACK, &[1])
}

/// Adds to a batch that a watermark is about to be made by the operator's word: no boot has proven that.
pub fn put_made_anew(batch: Batch) -> Batch {
    batch.delete(NAMESPACE, PROVEN_IN)
}

/// Adds to a batch that the operator answers for this disk at the next start of this boot: an image that was
/// taken before that start is put back in another one.
pub fn put_trusted(batch: Batch, boot: BootId) -> Batch {
    batch.put(NAMESPACE, TRUSTED, &boot.0)
}

pub fn put_proven_in(batch: Batch, boot: BootId) -> Batch {
    batch.put(NAMESPACE, PROVEN_IN, &boot.0)
}

/// Adds to a batch that this state was made from nothing.
pub fn put_lost(batch: Batch) -> Batch {
    batch.put(NAMESPACE, LOST, &[1])
}

/// Why a state is not this node's, or not whole. All of these are about safety: exit code 3.
#[derive(Debug, thiserror::Error)]
pub enum IncarnationError {
    #[error(transparent)]
    Store(#[from] StoreError),
    /// An incarnation that its member did not sign, or under a certificate that is not known as that member's.
    #[error("{0}{damaged}", damaged = if matches!(.0, SignedIncarnationError::OtherCertificate { .. }) { "" } else { ": the record is damaged" })]
    SignedIncarnation(#[from] SignedIncarnationError),
    #[error("the state is incomplete: it has no record of {what}")]
    Missing { what: &'static str },
    #[error("the record of {what} is damaged: it has {found} bytes instead of {expected}")]
    Damaged {
        what: &'static str,
        found: usize,
        /// Length of a whole one, in bytes.
        expected: usize,
    },
    /// Another member's, or from another split.
    #[error("{0}")]
    Foreign(String),
}

const A_RECORD: &str = "another cosigner's incarnation";
const THE_INCARNATION: &str = "this cosigner's incarnation";
const THE_OWNER: &str = "the state's owner";

impl IncarnationError {
    /// Whether the state is lost; else another file of this home does not fit it.
    pub const fn is_lost_state(&self) -> bool {
        !matches!(
            self,
            Self::Foreign(_)
                | Self::SignedIncarnation(SignedIncarnationError::OtherCertificate { .. })
        )
    }
}

/// Adds whose state this is to a batch, once, when the state is made.
pub fn put_owner(batch: Batch, me: MemberId, certificate: CertificatePin) -> Batch {
    batch.put(NAMESPACE, OWNER, &[&me.get().to_be_bytes()[..], &certificate.0].concat())
}

/// Refuses the state of anybody but this member with this certificate.
/// The error says whose it is.
pub fn check_owner(
    state: &Store,
    me: MemberId,
    certificate: CertificatePin,
) -> Result<(), IncarnationError> {
    let missing = IncarnationError::Missing { what: THE_OWNER };
    let bytes = state.get(NAMESPACE, OWNER)?.ok_or(missing)?;
    let damaged =
        || IncarnationError::Damaged { what: THE_OWNER, found: bytes.len(), expected: 2 + 32 };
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

/// Keeps only the incarnations of the members with these certificates: another one may have the number of a member that
/// has left.
pub fn forget_incarnations(state: &Store, certificates: &Certificates) -> Result<(), StoreError> {
    let mut batch = Batch::new();
    for (key, bytes) in state.scan(NAMESPACE, RECORDED..)? {
        let Some(member) = key.strip_prefix(RECORDED) else { continue };
        let number = <[u8; 2]>::try_from(member).map(u16::from_be_bytes);
        let member = number.ok().and_then(|number| MemberId::new(number.into()).ok());
        let is_known = member.is_some_and(|member| {
            let signed = decode_signed_incarnation(member, &bytes);
            let known = certificates.of(member).zip(signed.ok());
            known.is_some_and(|(known, signed)| signed.check(known).is_ok())
        });
        if is_known {
            continue;
        }
        batch = batch.delete(NAMESPACE, &key);
        // I8: older files may have brought back the certificate of a machine that was replaced. The others know.
        if member.is_some_and(|member| certificates.of(member).is_some()) {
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
    batch.put(NAMESPACE, &recorded(member), &value)
}

fn recorded(member: MemberId) -> Vec<u8> {
    [RECORDED, &member.get().to_be_bytes()].concat()
}

/// Reads this node's incarnation, of which there is always one, written with the home, and those
/// recorded of others.
pub fn read_incarnations(
    state: &Store,
    certificates: &Certificates,
) -> Result<StoredIncarnations, IncarnationError> {
    let missing = IncarnationError::Missing { what: THE_INCARNATION };
    let bytes = state.get(NAMESPACE, OWN)?.ok_or(missing)?;
    let own = decode(THE_INCARNATION, &bytes)?;
    let mut recorded = BTreeMap::new();
    for (key, bytes) in state.scan(NAMESPACE, RECORDED..)? {
        let Some(member) = key.strip_prefix(RECORDED) else { continue };
        let damaged = IncarnationError::Damaged { what: A_RECORD, found: key.len(), expected: 2 };
        let number = <[u8; 2]>::try_from(member).map(u16::from_be_bytes);
        let member = number.ok().and_then(|number| MemberId::new(number.into()).ok());
        let member = member.ok_or(damaged)?;
        // Of a member that the list no longer has, nothing is asked.
        let Some(known) = certificates.of(member) else { continue };
        recorded.insert(member, decode_signed_incarnation(member, &bytes)?.check(known)?);
    }
    let tag_copy = fixed(state, TAG_COPY, "this disk's tag")?;
    let tag = fixed(state, TAG, "this disk's tag")?;
    let tag = tag.filter(|tag| Some(*tag) == tag_copy).map(Tag);
    let seq = fixed(state, SEQ, "the incarnation write counter")?;
    let seq = seq.map_or(0, u64::from_be_bytes);
    let boot = |name| fixed(state, name, "the boot in which this disk was trusted");
    let (trusted, proven_in) = (boot(TRUSTED)?.map(BootId), boot(PROVEN_IN)?.map(BootId));
    let is_there = |name| state.get(NAMESPACE, name).map(|found| found.is_some());
    let (untold, lost, refuted) = (is_there(UNTOLD)?, is_there(LOST)?, is_there(WENT_BACK)?);
    Ok(StoredIncarnations { own, recorded, tag, seq, trusted, proven_in, refuted, untold, lost })
}

/// A record that always has the same length.
fn fixed<const N: usize>(
    state: &Store,
    name: &[u8],
    what: &'static str,
) -> Result<Option<[u8; N]>, IncarnationError> {
    let Some(bytes) = state.get(NAMESPACE, name)? else { return Ok(None) };
    let damaged =
        |bytes: Vec<u8>| IncarnationError::Damaged { what, found: bytes.len(), expected: N };
    bytes.try_into().map(Some).map_err(damaged)
}

/// Incarnation, length of the certificate (2 bytes, big-endian), certificate, signature.
fn decode_signed_incarnation(
    member: MemberId,
    bytes: &[u8],
) -> Result<UncheckedIncarnation, IncarnationError> {
    let expected = BYTES + 2;
    let damaged = || IncarnationError::Damaged { what: A_RECORD, found: bytes.len(), expected };
    let (incarnation, rest) = bytes.split_at_checked(BYTES).ok_or_else(damaged)?;
    let incarnation = decode(A_RECORD, incarnation)?;
    let (length, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
    let length = usize::from(u16::from_be_bytes(*length));
    let (certificate, signature) = rest.split_at_checked(length).ok_or_else(damaged)?;
    let (certificate, signature) = (certificate.to_vec(), signature.to_vec());
    Ok(UncheckedIncarnation { member, incarnation, certificate, signature })
}

fn encode(incarnation: Incarnation) -> Vec<u8> {
    [&incarnation.number.to_be_bytes()[..], &incarnation.id].concat()
}

fn decode(what: &'static str, bytes: &[u8]) -> Result<Incarnation, IncarnationError> {
    let damaged = || IncarnationError::Damaged { what, found: bytes.len(), expected: BYTES };
    let (number, id) = bytes.split_first_chunk().ok_or_else(damaged)?;
    let id = id.try_into().map_err(|_| damaged())?;
    Ok(Incarnation { number: u64::from_be_bytes(*number), id })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::Identity;
    use crate::types::{Cluster, Member};

    #[test]
    fn what_is_written_is_read_and_nothing_else() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::create(&directory.path().join("db")).unwrap();
        let [one, two, three] = [1, 2, 3].map(|id| MemberId::new(id).unwrap());
        let (ours, theirs) = (Identity::generate().unwrap(), Identity::generate().unwrap());
        let member = |id, identity: &Identity| Member {
            id,
            address: format!("10.0.0.{id}:2222"),
            certificate: identity.pin(),
        };
        let members = vec![member(one, &ours), member(two, &theirs)];
        let cluster = Cluster::new(1, members, Vec::new()).unwrap();
        let certificates = Certificates::first(&cluster);
        let read = || read_incarnations(&store, &certificates);
        assert!(matches!(read(), Err(IncarnationError::Missing { .. })));
        let own = Incarnation { number: 7, id: [3; 16] };
        let (boot, batch) = (BootId([9; 16]), put_incarnation(Batch::new(), own));
        store.commit_blocking(put_trusted(batch, boot)).unwrap();
        let (recorded, trusted) = (BTreeMap::new(), Some(boot));
        let incarnations = StoredIncarnations {
            own,
            recorded,
            tag: None,
            seq: 0,
            trusted,
            proven_in: None,
            refuted: false,
            untold: false,
            lost: false,
        };
        assert_eq!(read().unwrap(), incarnations);

        let mut book = IncarnationStore::new(store.clone(), &incarnations);
        let later = Incarnation { number: 8, id: [4; 16] };
        let signed_incarnation = SignedIncarnation::begin(&theirs, two, later).unwrap();
        // Of no member: passed over.
        let strangers = SignedIncarnation::begin(&theirs, three, later).unwrap();
        book.record(&[signed_incarnation.clone(), strangers]).unwrap();
        book.prove(&Tag([6; 16])).unwrap();
        assert_eq!(read().unwrap().trusted, None, "for one start");
        store.commit_blocking(put_trusted(Batch::new(), boot)).unwrap();
        book.begin_operator_trusted(later).unwrap();
        assert!(read().unwrap().untold);
        store.commit_blocking(put_trusted(Batch::new(), boot)).unwrap();
        book.begin(later).unwrap();
        let begun = read().unwrap();
        assert_eq!((begun.tag, begun.trusted), (None, None), "what proved it does so no more");
        book.prove(&Tag([5; 16])).unwrap();
        let recorded = BTreeMap::from([(two, signed_incarnation)]);
        let (tag, proven_in) = (Some(Tag([5; 16])), BootId::present().ok());
        let incarnations = StoredIncarnations {
            own: later,
            recorded,
            tag,
            seq: 5,
            trusted: None,
            proven_in,
            refuted: false,
            untold: false,
            lost: false,
        };
        assert_eq!((read().unwrap(), book.seq()), (incarnations, 5));

        book.give_up().unwrap();
        assert_eq!(read().map(|it| (it.tag, it.refuted)).unwrap(), (None, true));

        // An incarnation that somebody wrote into the record of another member.
        let forged = SignedIncarnation::begin(&ours, two, later).unwrap();
        book.record(&[forged]).unwrap();
        assert!(matches!(read(), Err(IncarnationError::SignedIncarnation(_))));
        book.forget(&BTreeSet::from([two])).unwrap();
        assert_eq!(read().unwrap().recorded, BTreeMap::new(), "another one has its number");
        store.commit_blocking(Batch::new().put(NAMESPACE, OWN, &[0; 23])).unwrap();
        assert!(matches!(read(), Err(IncarnationError::Damaged { found: 23, .. })));
    }

    #[test]
    fn the_tag_of_an_earlier_release_proves_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::create(&directory.path().join("db")).unwrap();
        let members = [1, 2].map(|id| Member {
            id: MemberId::new(id).unwrap(),
            address: format!("10.0.0.{id}:2222"),
            certificate: Identity::generate().unwrap().pin(),
        });
        let certificates =
            Certificates::first(&Cluster::new(1, members.into(), Vec::new()).unwrap());
        let incarnation = Incarnation { number: 7, id: [3; 16] };
        store.commit_blocking(put_incarnation(Batch::new(), incarnation)).unwrap();
        let read = || read_incarnations(&store, &certificates).unwrap();
        let earlier_release_starts = |tag: u8| {
            store.commit_blocking(Batch::new().put(NAMESPACE, TAG, &[tag; 16])).unwrap();
        };

        earlier_release_starts(5);
        assert_eq!(read().tag, None, "after an upgrade");

        IncarnationStore::new(store.clone(), &read()).prove(&Tag([6; 16])).unwrap();
        assert_eq!(read().tag, Some(Tag([6; 16])));

        earlier_release_starts(7);
        assert_eq!(read().tag, None, "after a downgrade and another upgrade");
    }

    #[test]
    fn a_disk_that_forgets_a_listed_member_has_to_be_proven_again() {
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
            Certificates::first(&Cluster::new(1, members.into(), Vec::new()).unwrap());
        let incarnation = Incarnation { number: 7, id: [3; 16] };
        store.commit_blocking(put_incarnation(Batch::new(), incarnation)).unwrap();
        let read = || read_incarnations(&store, &certificates).unwrap();
        let mut book = IncarnationStore::new(store.clone(), &read());
        book.prove(&Tag([6; 16])).unwrap();
        for (member, is_proven) in [(left, true), (two, false)] {
            book.record(&[SignedIncarnation::begin(&unknown, member, incarnation).unwrap()])
                .unwrap();
            forget_incarnations(&store, &certificates).unwrap();
            assert_eq!((read().recorded.len(), read().tag.is_some()), (0, is_proven));
        }
    }

    #[test]
    fn a_state_belongs_to_one_member_of_one_split() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::create(&directory.path().join("db")).unwrap();
        let [one, two] = [1, 2].map(|id| MemberId::new(id).unwrap());
        let (ours, theirs) = (CertificatePin([5; 32]), CertificatePin([6; 32]));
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
