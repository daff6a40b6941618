//! The safety oracle, which checks the invariants of docs/internals/design.md in every schedule.
//!
//! It records every share, approval and signature. A double sign is reported as soon as enough
//! shares exist for two contents at one height, round and step, even if no cosigner combines them.
//! A member in `Equivocating` mode counts as having released every share. The oracle sees only the
//! events that `checks` and `effects` pass to it.

use std::collections::{BTreeMap, BTreeSet};

use cosigner::frost::RawCommitment;
use cosigner::privval::{Fields, sign_bytes};
use cosigner::types::{Hrs, Incarnation, MemberId, Timestamp};
use cosigner_engine::protocol::{Message, Part, ShareRequest, SigningSet};
use sha2::{Digest as _, Sha256};

use super::keys::chain;
use super::plan::{ByzantineMode, Plan};
use super::world::Pid;

/// The commitments and sign bytes of a signing set. Shares combine only within one package.
type Package = (Vec<(MemberId, RawCommitment)>, Vec<u8>);

/// One signing set of a share request, as the signer received it.
#[derive(Clone, PartialEq, Eq)]
pub struct RequestedSet {
    pub set: SigningSet,
    /// `None` if the set signs an extension or raw bytes.
    pub fields: Option<Fields>,
}

/// The content hashes seen at each `height/round/step`. The content of a vote or proposal is its
/// signed fields without the timestamp.
type Contents = BTreeMap<String, BTreeSet<String>>;

pub struct Oracle {
    /// The malicious member, if it is in `Equivocating` mode.
    equivocator: Option<MemberId>,
    /// The number of shares or approvals that a signature needs, before any reshare.
    pub threshold: usize,
    /// The threshold of the shares that each BLS session asks for, by session (in hex).
    pub bls_thresholds: BTreeMap<String, usize>,
    /// The requested signing sets, by process, session (in hex) and set ID.
    requested_sets: BTreeMap<(Pid, String, u32), Vec<RequestedSet>>,
    /// The members that have released a share in each package.
    packages: BTreeMap<Package, BTreeSet<MemberId>>,
    /// The process, session and set ID of every share that the product logged as released.
    pub released: BTreeSet<(Pid, String, u32)>,
    /// The contents for which each member has released a share or approval, by `height/round/step`.
    released_contents: BTreeMap<(MemberId, String), BTreeSet<String>>,
    /// The highest position at which each member has released a share or approval.
    highest_released: BTreeMap<MemberId, Option<Hrs>>,
    /// The contents for which enough shares exist to form a signature.
    completed: Contents,
    /// The contents for which a complete signature was seen.
    signed: Contents,
    /// Where each nonce was used, by its commitment.
    spent: BTreeMap<RawCommitment, (Pid, String, u32)>,
    /// The members that approved, by session (in hex) and content.
    approvals: BTreeMap<(String, String), BTreeSet<MemberId>>,
    /// Another signer uses the key at all heights above this one.
    pub other_signer_above: Option<i64>,
    /// The heights of other signers that have stopped again.
    pub foreign_heights: Vec<std::ops::RangeInclusive<i64>>,
    /// The old signer used the key at all heights up to this one.
    pub old_signer_up_to: Option<i64>,
    /// Members whose disks were ever rolled back, cloned, damaged or lost.
    pub rolled_back_members: BTreeSet<MemberId>,
    /// The last sequence number and watermark seen in each home. A disk fault removes the entry.
    pub on_disk: BTreeMap<usize, (u64, Option<Hrs>)>,
    /// Homes whose watermark file is allowed to be unreadable.
    pub damaged: BTreeSet<usize>,
    /// By seat, whether the next start must find the state current. No entry means either is
    /// allowed.
    expected: BTreeMap<usize, bool>,
    /// The last watermark that each process has sent to a peer.
    pub reported: BTreeMap<Pid, Hrs>,
    /// A process's durable watermark when a peer's incarnation first asked it for state recovery.
    pub durable_when_asked: BTreeMap<(Pid, Incarnation), Option<Hrs>>,
}

/// Hashes the fields without their timestamp, like the product's `content_digest`.
pub fn content_hash(fields: &Fields) -> String {
    let timeless = fields.with_timestamp(Timestamp::GO_ZERO);
    hex::encode(Sha256::digest(sign_bytes(chain(), &timeless)))
}

impl Oracle {
    pub fn new(plan: &Plan) -> Self {
        Self {
            equivocator: plan
                .malicious
                .filter(|(_, mode)| *mode == ByzantineMode::Equivocating)
                .map(|(member, _)| member),
            threshold: plan.key_setup.t().into(),
            bls_thresholds: BTreeMap::new(),
            requested_sets: BTreeMap::new(),
            packages: BTreeMap::new(),
            released: BTreeSet::new(),
            released_contents: BTreeMap::new(),
            highest_released: BTreeMap::new(),
            completed: Contents::new(),
            signed: Contents::new(),
            spent: BTreeMap::new(),
            approvals: BTreeMap::new(),
            other_signer_above: None,
            foreign_heights: Vec::new(),
            old_signer_up_to: None,
            rolled_back_members: BTreeSet::new(),
            on_disk: BTreeMap::new(),
            damaged: BTreeSet::new(),
            expected: BTreeMap::new(),
            reported: BTreeMap::new(),
            durable_when_asked: BTreeMap::new(),
        }
    }

    pub fn is_equivocating(&self, member: MemberId) -> bool {
        self.equivocator == Some(member)
    }

    pub fn set_expected_current(&mut self, seat: usize, state_current: Option<bool>) {
        match state_current {
            Some(state_current) => self.expected.insert(seat, state_current),
            None => self.expected.remove(&seat),
        };
    }

    pub fn expected_current(&self, seat: usize) -> Option<bool> {
        self.expected.get(&seat).copied()
    }

    /// Records a disk fault, after which the home's watermark may be lower or unreadable.
    pub fn note_rollback(&mut self, member: MemberId, home: usize) {
        self.rolled_back_members.insert(member);
        self.on_disk.remove(&home);
        self.damaged.insert(home);
    }

    pub fn note_release(&mut self, member: MemberId, hrs: Option<Hrs>) {
        self.highest_released.insert(member, hrs.max(self.highest_released(member)));
    }

    /// A state recovery need not find a share that has become part of no signature.
    pub fn note_recovery(&mut self, member: MemberId, recovered: Option<Hrs>) {
        self.highest_released.insert(member, recovered.min(self.highest_released(member)));
    }

    pub fn highest_released(&self, member: MemberId) -> Option<Hrs> {
        self.highest_released.get(&member).copied().flatten()
    }

    pub fn note_sent(&mut self, pid: Pid, message: &Message) {
        self.note_received(pid, message);
    }

    /// Records the share requests that a process may answer, from peers or from its own
    /// coordinator.
    pub fn note_received(&mut self, pid: Pid, message: &Message) {
        match message {
            Message::ShareRequest(request) => {
                let ShareRequest { session, fields, sets, .. } = request;
                for set in sets {
                    self.note_set(pid, &session.0, set, (set.part == Part::Vote).then_some(fields));
                }
            }
            Message::RawShareRequest(request) => {
                for set in &request.sets {
                    self.note_set(pid, &request.session.0, set, None);
                }
            }
            _ => {}
        }
    }

    fn note_set(
        &mut self,
        pid: Pid,
        session: &[u8; 16],
        set: &SigningSet,
        fields: Option<&Fields>,
    ) {
        let known = self.requested_sets.entry((pid, hex::encode(session), set.id)).or_default();
        let requested = RequestedSet { set: set.clone(), fields: fields.cloned() };
        if !known.contains(&requested) {
            known.push(requested);
        }
    }

    /// Records a released FROST share, and checks it against the request and all earlier shares.
    /// `content` is `None` for raw bytes.
    ///
    /// # Errors
    /// Returns the violated property.
    pub fn record_share(
        &mut self,
        (pid, member): (Pid, MemberId),
        hrs: &str,
        content: Option<&str>,
        (session, set): (&str, u32),
    ) -> Result<(), String> {
        self.released.insert((pid, session.to_owned(), set));

        let known =
            self.requested_sets.get(&(pid, session.to_owned(), set)).cloned().unwrap_or_default();
        let matches_content = |requested: &&RequestedSet| {
            requested.fields.as_ref().map(content_hash).as_deref() == content
        };
        let Some(requested) = known.iter().find(matches_content) else {
            return Err("a share is released only on request".to_owned());
        };

        self.spend_nonce((pid, member), requested, (session, set))?;
        let (Some(fields), Some(content)) = (&requested.fields, content) else { return Ok(()) };
        self.check_one_content_per_member(member, hrs, content)?;

        let commitments =
            requested.set.signers.iter().map(|(&id, signer)| (id, signer.commitment)).collect();
        let package: Package = (commitments, sign_bytes(chain(), fields));
        // A signature can be formed once every signer of the set has released its share. The
        // equivocating member is assumed to have done so.
        let equivocator = self.equivocator;
        let contributors = self.packages.entry(package).or_default();
        contributors.insert(member);

        let missing = |id: &&MemberId| !contributors.contains(id) && equivocator != Some(**id);
        if requested.set.signers.keys().find(missing).is_none() {
            self.check_no_other_signer(hrs)?;
            Self::insert_unique(
                &mut self.completed,
                hrs,
                content,
                "conflicting votes never both have enough shares",
            )?;
        }

        Ok(())
    }

    /// Checks that the member's nonce in this set has not been used before (I4).
    fn spend_nonce(
        &mut self,
        (pid, member): (Pid, MemberId),
        requested: &RequestedSet,
        (session, set): (&str, u32),
    ) -> Result<(), String> {
        let Some(own) = requested.set.signers.get(&member) else {
            return Err("a share is given only in a set that names its member".to_owned());
        };

        let place = (pid, session.to_owned(), set);
        match self.spent.insert(own.commitment, place) {
            None => Ok(()),
            Some(before) => Err(format!(
                "a nonce is used at most once (I4): before in {before:?}, now {session} {set}"
            )),
        }
    }

    /// Records only the nonce of a share, for a vote extension or the second chain.
    ///
    /// # Errors
    /// Returns the violated property.
    pub fn record_nonce_use(
        &mut self,
        signer: (Pid, MemberId),
        session: &str,
        set: u32,
    ) -> Result<(), String> {
        let known = self
            .requested_sets
            .get(&(signer.0, session.to_owned(), set))
            .cloned()
            .unwrap_or_default();
        match known.first() {
            Some(requested) => self.spend_nonce(signer, requested, (session, set)),
            None => Err("a share is released only on request".to_owned()),
        }
    }

    /// Records a released approval.
    ///
    /// # Errors
    /// Returns the violated property.
    pub fn record_approval(
        &mut self,
        member: MemberId,
        hrs: &str,
        content: &str,
        session: &str,
    ) -> Result<(), String> {
        self.approvals.entry((session.to_owned(), content.to_owned())).or_default().insert(member);
        self.check_one_content_per_member(member, hrs, content)
    }

    /// Records a released BLS share. The shares of one session are counted together.
    ///
    /// # Errors
    /// Returns the violated property.
    pub fn record_bls_share(
        &mut self,
        member: MemberId,
        hrs: &str,
        content: &str,
        session: &str,
    ) -> Result<(), String> {
        self.record_approval(member, hrs, content, session)?;
        let contributors = &self.approvals[&(session.to_owned(), content.to_owned())];
        let threshold = self.bls_thresholds.get(session).copied().unwrap_or(self.threshold);
        if contributors.len() + usize::from(self.equivocator.is_some()) < threshold {
            return Ok(());
        }

        self.check_no_other_signer(hrs)?;
        Self::insert_unique(
            &mut self.completed,
            hrs,
            content,
            "conflicting votes never both have enough shares",
        )
    }

    /// Whether a quorum that includes `member` has approved the content in one session (I7).
    pub fn is_approved(&self, member: MemberId, content: &str) -> bool {
        let mut sessions = self.approvals.iter().filter(|((_, approved), _)| approved == content);
        sessions
            .any(|(_, approvers)| approvers.len() >= self.threshold && approvers.contains(&member))
    }

    /// Checks I1, which applies only to honest members whose disks were never rolled back.
    fn check_one_content_per_member(
        &mut self,
        member: MemberId,
        hrs: &str,
        content: &str,
    ) -> Result<(), String> {
        let contents = self.released_contents.entry((member, hrs.to_owned())).or_default();
        contents.insert(content.to_owned());
        if contents.len() > 1
            && !self.rolled_back_members.contains(&member)
            && !self.is_equivocating(member)
        {
            return Err(format!("member {member} never releases conflicting shares (I1)"));
        }
        Ok(())
    }

    /// Records a complete signature.
    ///
    /// # Errors
    /// Returns the violated property.
    pub fn record_signature(&mut self, hrs: &str, content: &str) -> Result<(), String> {
        Self::insert_unique(&mut self.signed, hrs, content, "conflicting votes are never signed")
    }

    /// Checks that no other signer uses the key at this height.
    ///
    /// # Errors
    /// Returns the violated property.
    pub fn check_no_other_signer(&self, hrs: &str) -> Result<(), String> {
        let height: i64 = hrs.split('/').next().unwrap().parse().unwrap();
        if self.foreign_heights.iter().any(|range| range.contains(&height)) {
            return Err("nothing is signed at the heights of a signer that has stopped".to_owned());
        }
        match (self.old_signer_up_to, self.other_signer_above) {
            (Some(last), _) if height <= last => {
                Err("nothing is signed at the heights of the old signer".to_owned())
            }
            (_, Some(ceiling)) if height > ceiling => {
                Err(format!("nothing is signed above {ceiling}, where another signer signs"))
            }
            _ => Ok(()),
        }
    }

    fn insert_unique(
        seen: &mut Contents,
        hrs: &str,
        content: &str,
        property: &str,
    ) -> Result<(), String> {
        let contents = seen.entry(hrs.to_owned()).or_default();
        contents.insert(content.to_owned());
        if contents.len() > 1 { Err(property.to_owned()) } else { Ok(()) }
    }

    /// The number of distinct heights, rounds and steps that were signed.
    pub fn signed_positions(&self) -> usize {
        self.signed.len()
    }
}
