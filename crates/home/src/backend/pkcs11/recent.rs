//! Remembers a token's recent answers, to spare it needless signatures. A hardware token may make
//! only a few signatures a second, and the votes of all its keys wait behind them.

use std::time::{Duration, Instant};

use cosigner_engine::signing::KeyFault;

use crate::backend::ToSign;

/// How often an idle key signs a test message, if its token refuses to generate random numbers.
const TEST_SIGNATURE_INTERVAL: Duration = Duration::from_secs(60);

/// How long a refused message is kept from the token. This outlasts a node's retries, but must end,
/// because the token's error may have had a cause other than the length.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct RecentAnswers {
    signed_at: Option<Instant>,
    random_error: Option<KeyFault>,
    refusal: Option<Refusal>,
}

struct Refusal {
    message: Vec<u8>,
    fault: KeyFault,
    at: Instant,
}

impl RecentAnswers {
    pub(super) fn record_signature(&mut self, now: Instant) {
        self.signed_at = Some(now);
    }

    pub(super) fn record_refusal(&mut self, message: &[u8], fault: &KeyFault, now: Instant) {
        self.refusal = Some(Refusal { message: message.to_vec(), fault: fault.clone(), at: now });
    }

    /// Fails as the token did, if it has just refused this message.
    pub(super) fn check_not_refused(
        &self,
        to_sign: ToSign<'_>,
        now: Instant,
    ) -> Result<(), KeyFault> {
        match (&self.refusal, to_sign) {
            (Some(refusal), ToSign::Message(message))
                if refusal.message == message && now < refusal.at + REFUSAL_TIMEOUT =>
            {
                Err(refusal.fault.clone())
            }
            _ => Ok(()),
        }
    }

    /// Records the result of a request for random numbers, and returns whether only a signature can
    /// show that the token works. A repeated error is a missing permission, but a new one may be
    /// an outage.
    pub(super) fn needs_test_signature(
        &mut self,
        random: Result<(), KeyFault>,
        now: Instant,
    ) -> bool {
        let previous_error = std::mem::replace(&mut self.random_error, random.err());
        let is_due = self.signed_at.is_none_or(|at| now >= at + TEST_SIGNATURE_INTERVAL);
        self.random_error.is_some() && (is_due || self.random_error != previous_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_signature_is_needed_after_a_new_error_and_then_once_a_minute() {
        let error = |text: &str| Err(KeyFault::Other(text.to_owned()));
        let (mut recent, now) = (RecentAnswers::default(), Instant::now());
        let later = now + TEST_SIGNATURE_INTERVAL;
        recent.record_signature(now);

        assert!(recent.needs_test_signature(error("denied"), now));
        assert!(!recent.needs_test_signature(error("denied"), now));
        assert!(recent.needs_test_signature(error("denied"), later));
        assert!(!recent.needs_test_signature(Ok(()), later));
    }

    #[test]
    fn refusal_covers_only_its_message_and_expires() {
        let (mut recent, now) = (RecentAnswers::default(), Instant::now());
        let fault = KeyFault::TooLong { length: 3, limit: 2 };
        recent.record_refusal(b"one", &fault, now);

        assert_eq!(recent.check_not_refused(ToSign::Message(b"one"), now), Err(fault));
        assert_eq!(recent.check_not_refused(ToSign::Message(b"two"), now), Ok(()));
        assert_eq!(
            recent.check_not_refused(ToSign::Message(b"one"), now + REFUSAL_TIMEOUT),
            Ok(())
        );
    }
}
