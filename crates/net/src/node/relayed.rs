//! What a relay tells a cosigner beyond what a node does. It affects the cosigner's status,
//! statistics, placement and timeouts, but never what may be signed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cosigner_core::types::MemberId;
use cosigner_engine::signing::SignVerdict;

/// A relay's signal to a cosigner, sent as a ping with an extra field that earlier releases ignore.
/// A relay begins every connection with a signal. A message that is not a signal means that the
/// relay is using this cosigner, unless it follows `SecondOpinion`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RelaySignal {
    /// The relay is using another cosigner, or its node another signer. This also withdraws an open
    /// request.
    Standby,
    /// The relay is not connected to its node.
    NoNode,
    /// Another cosigner has denied the request that follows, or is still working on it.
    SecondOpinion,
    /// The relay has stopped waiting for this cosigner. It goes only to the other share holders.
    Late(MemberId),
}

impl RelaySignal {
    /// `Late` is this number plus the member ID.
    const LATE_BASE: u8 = 16;

    /// Encodes `Message { ping_request: { 1000: self } }`, without a length prefix.
    pub fn encode(self) -> [u8; 5] {
        let number = match self {
            Self::Standby => 1,
            Self::NoNode => 2,
            Self::SecondOpinion => 3,
            Self::Late(member) => Self::LATE_BASE + u8::try_from(member.get()).unwrap_or_default(),
        };
        [0x3a, 3, 0xc0, 0x3e, number]
    }

    pub fn parse(message: &[u8]) -> Option<Self> {
        let &[0x3a, 3, 0xc0, 0x3e, number] = message else { return None };
        Some(match number {
            1 => Self::Standby,
            2 => Self::NoNode,
            3 => Self::SecondOpinion,
            _ => Self::Late(MemberId::new(number.checked_sub(Self::LATE_BASE)?.into()).ok()?),
        })
    }
}

/// Marks a request from a relay, which other cosigners may have received too.
#[derive(Clone, Debug)]
pub struct Relayed {
    is_second_opinion: bool,
    is_withdrawn: Arc<AtomicBool>,
}

impl Relayed {
    pub(super) fn new(is_second_opinion: bool) -> Self {
        Self { is_second_opinion, is_withdrawn: Arc::default() }
    }

    pub(super) fn withdraw(&self) {
        self.is_withdrawn.store(true, Ordering::Relaxed);
    }

    /// Whether this cosigner must leave the request out of its statistics and history, because
    /// another cosigner records it. That is so if the relay has withdrawn the request, or if it
    /// asked for a second opinion and got no signature.
    pub fn is_duplicate(&self, verdict: &SignVerdict) -> bool {
        let is_signed = matches!(verdict, SignVerdict::Signed(_) | SignVerdict::Repeated(_));
        self.is_withdrawn.load(Ordering::Relaxed) || (self.is_second_opinion && !is_signed)
    }
}

#[cfg(test)]
mod tests {
    use cosigner_core::privval::{Request, parse};

    use super::*;

    #[test]
    fn signals_are_pings_to_a_signer_that_does_not_know_them() {
        let late = RelaySignal::Late(MemberId::new(15).unwrap());
        for signal in [RelaySignal::Standby, RelaySignal::NoNode, RelaySignal::SecondOpinion, late]
        {
            assert!(matches!(parse(&signal.encode()), Ok(Request::Ping)));
            assert_eq!(RelaySignal::parse(&signal.encode()), Some(signal));
        }
        assert_eq!(RelaySignal::parse(&[0x3a, 0]), None);
    }
}
