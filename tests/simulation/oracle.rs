//! What must hold whatever happens (DESIGN §3 and §12).

use std::collections::{BTreeMap, BTreeSet};

use cosigner::frost::RawCommitment;
use cosigner::privval::{Fields, sign_bytes};
use cosigner::protocol::{Message, Part, ShareRequest, SigningSet};
use cosigner::types::{Hrs, Incarnation, MemberId, Timestamp};
use sha2::{Digest as _, Sha256};

use super::keys::chain;
use super::plan::{Cheat, Plan};
use super::world::Pid;

/// What a set signs, and with which nonces: shares of one of these, and of no two, make a signature.
type Package = (Vec<(MemberId, RawCommitment)>, Vec<u8>);

/// One set of an order, as whoever gives a share for it knows it.
#[derive(Clone, PartialEq, Eq)]
pub struct Ordered {
    pub set: SigningSet,
    /// `None` where the set is over an extension or raw bytes.
    pub fields: Option<Fields>,
}

/// Height, round and step with the content at it.
type Contents = BTreeMap<String, BTreeSet<String>>;

pub struct Oracle {
    lawless: Option<MemberId>,
    /// Shares or approvals that a signature takes.
    pub needed: usize,
    /// By process, session in hex and set.
    orders: BTreeMap<(Pid, String, u32), Vec<Ordered>>,
    packages: BTreeMap<Package, BTreeSet<MemberId>>,
    pub given: BTreeSet<(Pid, String, u32)>,
    given_contents: BTreeMap<(MemberId, String), BTreeSet<String>>,
    completed: Contents,
    signed: Contents,
    spent: BTreeMap<RawCommitment, (Pid, String, u32)>,
    /// By session in hex and content.
    approvals: BTreeMap<(String, String), BTreeSet<MemberId>>,
    /// Another signer has the key, too: for all heights above this.
    pub elsewhere_above: Option<i64>,
    /// Another signer has had it for all heights up to this.
    pub elsewhere_up_to: Option<i64>,
    /// Members whose disks went back at some time.
    pub rolled: BTreeSet<MemberId>,
    /// What was last on each home's disk; nothing where it may be anything.
    pub on_disk: BTreeMap<usize, (u64, Option<Hrs>)>,
    pub damaged: BTreeSet<usize>,
    expected: BTreeMap<usize, bool>,
    pub reported: BTreeMap<Pid, Hrs>,
    /// What was on a process' disk when it was first asked by an incarnation of another member.
    pub asked: BTreeMap<(Pid, Incarnation), Option<Hrs>>,
}

/// As the product's `content_digest`: what does not differ by its time alone.
pub fn content_of(fields: &Fields) -> String {
    let timeless = fields.with_timestamp(Timestamp::GO_ZERO);
    hex::encode(Sha256::digest(sign_bytes(chain(), &timeless)))
}

impl Oracle {
    pub fn new(plan: &Plan) -> Self {
        Self {
            lawless: plan.cheat.filter(|it| it.1 == Cheat::Lawless).map(|(member, _)| member),
            needed: plan.shape.t().into(),
            orders: BTreeMap::new(),
            packages: BTreeMap::new(),
            given: BTreeSet::new(),
            given_contents: BTreeMap::new(),
            completed: Contents::new(),
            signed: Contents::new(),
            spent: BTreeMap::new(),
            approvals: BTreeMap::new(),
            elsewhere_above: None,
            elsewhere_up_to: None,
            rolled: BTreeSet::new(),
            on_disk: BTreeMap::new(),
            damaged: BTreeSet::new(),
            expected: BTreeMap::new(),
            reported: BTreeMap::new(),
            asked: BTreeMap::new(),
        }
    }

    pub fn is_lawless(&self, member: MemberId) -> bool {
        self.lawless == Some(member)
    }

    pub fn expect(&mut self, seat: usize, state_current: Option<bool>) {
        match state_current {
            Some(state_current) => self.expected.insert(seat, state_current),
            None => self.expected.remove(&seat),
        };
    }

    pub fn expected(&self, seat: usize) -> Option<bool> {
        self.expected.get(&seat).copied()
    }

    /// The disk goes back: what it says now may be lower, or unreadable.
    pub fn rolled_back(&mut self, member: MemberId, home: usize) {
        self.rolled.insert(member);
        self.on_disk.remove(&home);
        self.damaged.insert(home);
    }

    pub fn note_sent(&mut self, pid: Pid, message: &Message) {
        self.note_received(pid, message);
    }

    /// Every order that a process may give shares for: others', and those of its own coordinator.
    pub fn note_received(&mut self, pid: Pid, message: &Message) {
        match message {
            Message::ShareRequest(order) => {
                let ShareRequest { session, fields, sets, .. } = order;
                for set in sets {
                    self.note(pid, &session.0, set, (set.part == Part::Vote).then_some(fields));
                }
            }
            Message::RawShareRequest(order) => {
                for set in &order.sets {
                    self.note(pid, &order.session.0, set, None);
                }
            }
            _ => {}
        }
    }

    fn note(&mut self, pid: Pid, session: &[u8; 16], set: &SigningSet, fields: Option<&Fields>) {
        let known = self.orders.entry((pid, hex::encode(session), set.id)).or_default();
        let ordered = Ordered { set: set.clone(), fields: fields.cloned() };
        if !known.contains(&ordered) {
            known.push(ordered);
        }
    }

    /// A share is given.
    ///
    /// # Errors
    /// The promise that it breaks.
    pub fn give_share(
        &mut self,
        (pid, member): (Pid, MemberId),
        hrs: &str,
        content: Option<&str>,
        (session, set): (&str, u32),
    ) -> Result<(), String> {
        self.given.insert((pid, session.to_owned(), set));
        let known = self.orders.get(&(pid, session.to_owned(), set)).cloned().unwrap_or_default();
        let fits = |it: &&Ordered| it.fields.as_ref().map(content_of).as_deref() == content;
        let Some(ordered) = known.iter().find(fits) else {
            return Err("a share is given only for what was ordered".to_owned());
        };
        self.spend((pid, member), ordered, (session, set))?;
        let (Some(fields), Some(content)) = (&ordered.fields, content) else { return Ok(()) };
        self.one_content(member, hrs, content)?;
        let commitments = ordered.set.signers.iter().map(|(&id, it)| (id, it.commitment)).collect();
        let package: Package = (commitments, sign_bytes(chain(), fields));
        let lawless = self.lawless;
        let givers = self.packages.entry(package).or_default();
        givers.insert(member);
        let missing = |id: &&MemberId| !givers.contains(id) && lawless != Some(**id);
        if ordered.set.signers.keys().find(missing).is_none() {
            self.is_ours(hrs)?;
            Self::one(&mut self.completed, hrs, content, "two contents are never complete")?;
        }
        Ok(())
    }

    /// I4.
    fn spend(
        &mut self,
        (pid, member): (Pid, MemberId),
        ordered: &Ordered,
        (session, set): (&str, u32),
    ) -> Result<(), String> {
        let Some(own) = ordered.set.signers.get(&member) else {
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

    /// The shares of extensions, seen only where they leave.
    ///
    /// # Errors
    /// The promise that it breaks.
    pub fn give_extension(
        &mut self,
        of: (Pid, MemberId),
        session: &str,
        set: u32,
    ) -> Result<(), String> {
        let known = self.orders.get(&(of.0, session.to_owned(), set)).cloned().unwrap_or_default();
        match known.first() {
            Some(ordered) => self.spend(of, ordered, (session, set)),
            None => Err("a share of an extension is given only for what was ordered".to_owned()),
        }
    }

    /// An approval is given.
    ///
    /// # Errors
    /// The promise that it breaks.
    pub fn give_approval(
        &mut self,
        member: MemberId,
        hrs: &str,
        content: &str,
        session: &str,
    ) -> Result<(), String> {
        self.approvals.entry((session.to_owned(), content.to_owned())).or_default().insert(member);
        self.one_content(member, hrs, content)
    }

    /// A share of a BLS signature is given. Those of one session are added up.
    ///
    /// # Errors
    /// The promise that it breaks.
    pub fn give_bls_share(
        &mut self,
        member: MemberId,
        hrs: &str,
        content: &str,
        session: &str,
    ) -> Result<(), String> {
        self.give_approval(member, hrs, content, session)?;
        let givers = &self.approvals[&(session.to_owned(), content.to_owned())];
        if givers.len() + usize::from(self.lawless.is_some()) < self.needed {
            return Ok(());
        }
        self.is_ours(hrs)?;
        Self::one(&mut self.completed, hrs, content, "two contents are never complete")
    }

    /// I7: whether enough have approved this, in one session, the user included.
    pub fn is_approved(&self, member: MemberId, content: &str) -> bool {
        let mut sessions = self.approvals.iter().filter(|((_, approved), _)| approved == content);
        sessions.any(|(_, givers)| givers.len() >= self.needed && givers.contains(&member))
    }

    /// I1, where no disk went back.
    fn one_content(&mut self, member: MemberId, hrs: &str, content: &str) -> Result<(), String> {
        let contents = self.given_contents.entry((member, hrs.to_owned())).or_default();
        contents.insert(content.to_owned());
        if contents.len() > 1 && !self.rolled.contains(&member) && !self.is_lawless(member) {
            return Err(format!("member {member} gives for one content at each height (I1)"));
        }
        Ok(())
    }

    /// A signature is there.
    ///
    /// # Errors
    /// The promise that it breaks.
    pub fn sign(&mut self, hrs: &str, content: &str) -> Result<(), String> {
        Self::one(&mut self.signed, hrs, content, "two contents are never signed")
    }

    /// Nothing that another signer signs, too.
    ///
    /// # Errors
    /// The promise that it breaks.
    pub fn is_ours(&self, hrs: &str) -> Result<(), String> {
        let height: i64 = hrs.split('/').next().unwrap().parse().unwrap();
        match (self.elsewhere_up_to, self.elsewhere_above) {
            (Some(last), _) if height <= last => {
                Err("nothing is signed at the heights of the old signer".to_owned())
            }
            (_, Some(ceiling)) if height > ceiling => {
                Err(format!("nothing is signed above {ceiling}, where another signer signs"))
            }
            _ => Ok(()),
        }
    }

    fn one(of: &mut Contents, hrs: &str, content: &str, promise: &str) -> Result<(), String> {
        let contents = of.entry(hrs.to_owned()).or_default();
        contents.insert(content.to_owned());
        if contents.len() > 1 { Err(promise.to_owned()) } else { Ok(()) }
    }

    /// Heights, rounds and steps of which something is signed.
    pub fn signed_places(&self) -> usize {
        self.signed.len()
    }
}
