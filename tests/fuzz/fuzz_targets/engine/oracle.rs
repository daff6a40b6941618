//! What must hold at every moment.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Once;

use cosigner::frost::RawCommitment;
use cosigner::privval::{Extension, Fields, RawAllowed, RawMessage, parse_sign_bytes, sign_bytes};
use cosigner::protocol::{AnswerBody, LinkId, Message, RawAnswerBody, Signed, SigningSet};
use cosigner::raft::Settled;
use cosigner::signing::{RawVerdict, Verdict};
use cosigner::types::{Hrs, MemberId, Signature, Timestamp};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::keys::{CHAIN, DIALECT, id, key};

/// What a validator has asked for.
pub enum Asked {
    Vote { fields: Fields, extension: Option<Extension> },
    Raw(RawMessage),
}

#[derive(Default)]
pub struct Oracle {
    /// What each member has given shares for, as it noted itself.
    given: BTreeMap<(MemberId, String), String>,
    signed: BTreeMap<Hrs, Fields>,
    /// Nonces that each link has carried, those that orders have named on it, and shares that it got.
    sent: BTreeMap<LinkId, BTreeSet<[u8; 64]>>,
    named: BTreeMap<LinkId, BTreeSet<[u8; 64]>>,
    shares: BTreeMap<LinkId, usize>,
}

impl Oracle {
    /// A share has left the rule of a member; this is on its disk.
    pub fn gave(&mut self, member: MemberId, gave: &Gave, durable: Option<Hrs>) {
        if gave.kind == "raw" {
            return;
        }
        let hrs = durable.map(|hrs| place(&hrs.to_string()));
        assert!(Some(place(&gave.hrs)) <= hrs, "{member} gives before its write: {gave:?}");
        let known = self.given.entry((member, gave.hrs.clone()));
        let known = known.or_insert_with(|| gave.content.clone());
        assert_eq!(*known, gave.content, "{member} gives for two contents at {}", gave.hrs);
    }

    /// The cheat's order names nonces.
    pub fn ordered(&mut self, link: LinkId, message: &Message) {
        let named = self.named.entry(link).or_default();
        let mut note = |sets: &[SigningSet]| {
            let signers = sets.iter().flat_map(|set| set.signers.values());
            named.extend(signers.map(|signer| signer.commitment.0));
        };
        match message {
            Message::ShareRequest(order) => note(&order.sets),
            Message::RawShareRequest(order) => note(&order.sets),
            _ => {}
        }
    }

    /// The cheat gets a message: no more shares than there are nonces for them.
    pub fn told(&mut self, link: LinkId, message: &Message) {
        let given = match message {
            Message::Commitments(list) => {
                let list = list.iter().map(|RawCommitment(pair)| *pair);
                self.sent.entry(link).or_default().extend(list);
                0
            }
            Message::Answer(answer) => match &answer.body {
                AnswerBody::Shares(shares) => shares.len(),
                AnswerBody::Approval(_) => panic!("an approval where the key is split"),
                _ => 0,
            },
            Message::RawAnswer(answer) => match &answer.body {
                RawAnswerBody::Shares(shares) => shares.len(),
                _ => 0,
            },
            _ => 0,
        };
        if given > 0 {
            let shares = self.shares.entry(link).or_default();
            *shares += given;
            let (sent, named) = (self.sent.get(&link), self.named.get(&link));
            let usable =
                sent.zip(named).map_or(0, |(sent, named)| sent.intersection(named).count());
            assert!(*shares <= usable, "{shares} shares of {usable} nonces");
        }
    }

    /// Ends a validator's request.
    pub fn replied(&mut self, asked: &Asked, verdict: &Verdict) {
        let Asked::Vote { fields, extension } = asked else { panic!("asked for raw bytes") };
        let (Verdict::Signed(signed) | Verdict::Repeated(signed)) = verdict else { return };
        let Signed { signature, timestamp, extension_signature } = signed;
        let fields = fields.with_timestamp(*timestamp);
        self.signed(&fields, signature);
        match (extension, extension_signature) {
            (None, None) => {}
            (Some(extension), Some(signature)) => {
                let bytes = extension.sign_bytes(&CHAIN, fields.hrs());
                assert!(verifies(&bytes, &signature.replay_protected));
                assert_eq!(signature.non_rp, None);
            }
            _ => panic!("an extension is signed exactly if it was asked for"),
        }
    }

    pub fn raw_replied(&mut self, asked: &Asked, verdict: &RawVerdict) {
        let Asked::Raw(message) = asked else { panic!("asked for a vote") };
        if let RawVerdict::Signed(signature) = verdict {
            let allowed = RawAllowed::new(&CHAIN, &DIALECT, message).unwrap();
            assert!(verifies(allowed.as_bytes(), signature));
        }
    }

    pub fn settled(&mut self, settled: &Settled) {
        let (chain, fields) = parse_sign_bytes(&settled.sign_bytes).unwrap();
        assert_eq!(chain, *CHAIN);
        self.signed(&fields, &settled.signature);
    }

    /// The cheat's own share is in no signature, so all of them are of the two others.
    fn signed(&mut self, fields: &Fields, signature: &Signature) {
        assert!(verifies(&sign_bytes(&CHAIN, fields), signature), "no signature of {fields:?}");
        let content = fields.with_timestamp(Timestamp::GO_ZERO);
        let known = self.signed.entry(fields.hrs()).or_insert_with(|| content.clone());
        assert_eq!(*known, content, "two contents are signed");
    }
}

fn verifies(bytes: &[u8], signature: &Signature) -> bool {
    key(id(1)).verifier.accepts(bytes, signature)
}

/// Height, round and step.
fn place(hrs: &str) -> Vec<i64> {
    hrs.split('/').map(|part| part.parse().unwrap()).collect()
}

/// One share, as the member notes it.
#[derive(Debug, Default)]
pub struct Gave {
    hrs: String,
    content: String,
    kind: String,
}

thread_local! {
    static GAVE: RefCell<Vec<Gave>> = RefCell::default();
}

struct Ear;

/// From here on it is heard what members note.
pub fn listen() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| tracing::subscriber::set_global_default(Ear).unwrap());
    take_gave();
}

/// What was given since the last call.
pub fn take_gave() -> Vec<Gave> {
    GAVE.with_borrow_mut(std::mem::take)
}

impl Subscriber for Ear {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "cosigner::gave"
    }

    fn event(&self, event: &Event<'_>) {
        let mut gave = Gave::default();
        event.record(&mut gave);
        GAVE.with_borrow_mut(|all| all.push(gave));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

impl Gave {
    fn put(&mut self, name: &str, text: String) {
        match name {
            "hrs" => self.hrs = text,
            "content" => self.content = text,
            "kind" => self.kind = text,
            _ => {}
        }
    }
}

impl Visit for Gave {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field.name(), format!("{value:?}"));
    }
}
