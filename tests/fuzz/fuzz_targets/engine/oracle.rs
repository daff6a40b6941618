//! The invariants that the engine fuzzer checks throughout an execution.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Once;

use cosigner::frost::RawCommitment;
use cosigner::privval::{Extension, Fields, RawAllowed, RawMessage, parse_sign_bytes, sign_bytes};
use cosigner::types::{Hrs, MemberId, Signature, Timestamp};
use cosigner_engine::protocol::{
    AnswerBody, LinkId, Message, RawAnswerBody, SettledSignature, Signed, SigningSet,
};
use cosigner_engine::signing::{RawVerdict, SignVerdict};
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

use super::keys::{CHAIN, DIALECT, key};
use crate::support::driver::id;

/// A node's request.
pub enum NodeRequest {
    Vote { fields: Fields, extension: Option<Extension> },
    Raw(RawMessage),
}

#[derive(Default)]
pub struct Oracle {
    /// The content for which each cosigner has released shares at each step, according to its log.
    given: BTreeMap<(MemberId, String), String>,
    signed: BTreeMap<Hrs, Fields>,
    /// For each link: the commitments sent on it, the commitments that share requests have named,
    /// and the number of shares released.
    sent: BTreeMap<LinkId, BTreeSet<[u8; 64]>>,
    named: BTreeMap<LinkId, BTreeSet<[u8; 64]>>,
    shares: BTreeMap<LinkId, usize>,
}

impl Oracle {
    /// Checks a released share against earlier ones, and against `durable`, the watermark on disk.
    pub fn check_released_share(
        &mut self,
        member: MemberId,
        share: &ReleasedShare,
        durable: Option<Hrs>,
    ) {
        if share.kind == "raw" {
            return;
        }

        let hrs = durable.map(|hrs| parse_hrs(&hrs.to_string()));
        assert!(Some(parse_hrs(&share.hrs)) <= hrs, "{member} gives before its write: {share:?}");
        let known = self.given.entry((member, share.hrs.clone()));
        let known = known.or_insert_with(|| share.content.clone());
        assert_eq!(*known, share.content, "{member} gives for two contents at {}", share.hrs);
    }

    /// Records the commitments that a share request from the malicious cosigner names.
    pub fn record_share_request(&mut self, link: LinkId, message: &Message) {
        let named = self.named.entry(link).or_default();
        let mut note = |sets: &[SigningSet]| {
            let signers = sets.iter().flat_map(|set| set.signers.values());
            named.extend(signers.map(|signer| signer.commitment.0));
        };
        match message {
            Message::ShareRequest(request) => note(&request.sets),
            Message::RawShareRequest(request) => note(&request.sets),
            _ => {}
        }
    }

    /// Checks a message to the malicious cosigner. It must not receive more shares than there are
    /// nonces for them.
    pub fn check_message(&mut self, link: LinkId, message: &Message) {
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
            let sent = self.sent.get(&link);
            let named = self.named.get(&link);
            let usable =
                sent.zip(named).map_or(0, |(sent, named)| sent.intersection(named).count());
            assert!(*shares <= usable, "{shares} shares of {usable} nonces");
        }
    }

    /// Checks the reply to a node's request.
    pub fn check_reply(&mut self, asked: &NodeRequest, verdict: &SignVerdict) {
        let NodeRequest::Vote { fields, extension } = asked else { panic!("asked for raw bytes") };
        let (SignVerdict::Signed(signed) | SignVerdict::Repeated(signed)) = verdict else { return };
        let Signed { signature, timestamp, extension_signature } = signed;
        let fields = fields.with_timestamp(*timestamp);
        self.check_signature(&fields, signature);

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

    pub fn check_raw_reply(&mut self, asked: &NodeRequest, verdict: &RawVerdict) {
        let NodeRequest::Raw(message) = asked else { panic!("asked for a vote") };
        if let RawVerdict::Signed(signature) = verdict {
            let allowed = RawAllowed::new(&CHAIN, &DIALECT, message).unwrap();
            assert!(verifies(allowed.as_bytes(), signature));
        }
    }

    pub fn check_settled(&mut self, settled: &SettledSignature) {
        let (chain, fields) = parse_sign_bytes(&settled.sign_bytes).unwrap();
        assert_eq!(chain, *CHAIN);
        self.check_signature(&fields, &settled.signature);
    }

    /// Checks that a signature is valid, and that no other content was signed at its step. The
    /// attacker cannot compute valid shares, so every signature comes from the two honest
    /// cosigners.
    fn check_signature(&mut self, fields: &Fields, signature: &Signature) {
        assert!(verifies(&sign_bytes(&CHAIN, fields), signature), "no signature of {fields:?}");
        let content = fields.with_timestamp(Timestamp::GO_ZERO);
        let known = self.signed.entry(fields.hrs()).or_insert_with(|| content.clone());
        assert_eq!(*known, content, "two contents are signed");
    }
}

fn verifies(bytes: &[u8], signature: &Signature) -> bool {
    key(id(1)).verifier.accepts(bytes, signature)
}

/// Parses `height/round/step` into numbers that compare in order.
fn parse_hrs(hrs: &str) -> Vec<i64> {
    hrs.split('/').map(|part| part.parse().unwrap()).collect()
}

/// A released share, as the cosigner logs it.
#[derive(Debug, Default)]
pub struct ReleasedShare {
    hrs: String,
    content: String,
    kind: String,
}

thread_local! {
    static RELEASED: RefCell<Vec<ReleasedShare>> = RefCell::default();
}

struct ShareSubscriber;

/// Starts collecting the released shares that the cosigners log.
pub fn listen() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| tracing::subscriber::set_global_default(ShareSubscriber).unwrap());
    take_released_shares();
}

/// Returns the shares that were released since the last call.
pub fn take_released_shares() -> Vec<ReleasedShare> {
    RELEASED.with_borrow_mut(std::mem::take)
}

impl Subscriber for ShareSubscriber {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.target() == "cosigner::gave"
    }

    fn event(&self, event: &Event<'_>) {
        let mut share = ReleasedShare::default();
        event.record(&mut share);
        RELEASED.with_borrow_mut(|all| all.push(share));
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }
    fn record(&self, _: &Id, _: &Record<'_>) {}
    fn record_follows_from(&self, _: &Id, _: &Id) {}
    fn enter(&self, _: &Id) {}
    fn exit(&self, _: &Id) {}
}

impl ReleasedShare {
    fn put(&mut self, name: &str, text: String) {
        match name {
            "hrs" => self.hrs = text,
            "content" => self.content = text,
            "kind" => self.kind = text,
            _ => {}
        }
    }
}

impl Visit for ReleasedShare {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field.name(), value.to_owned());
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.put(field.name(), format!("{value:?}"));
    }
}
