//! What to tell the operator about a standing. The RPC could be lying, so advice that cannot be
//! undone asks for confirmation first.

use cosigner_core::fs::shell_quote;

use super::{Standing, StandingState, format_time};

/// The share of the allowed misses from which a warning appears.
const JAIL_WARNING_PERCENT: u64 = 50;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Advice {
    /// What is wrong, without the details that differ between chains.
    pub summary: &'static str,
    pub text: String,
    pub remedy: String,
}

impl Advice {
    fn new(summary: &'static str, remedy: impl Into<String>) -> Self {
        Self { summary, text: summary.to_owned(), remedy: remedy.into() }
    }

    /// The advice for a standing that cannot be read.
    pub fn unreadable(reason: &str) -> Self {
        let advice = Self::new(
            "the validator's standing cannot be read, so the jail warning is off",
            "if the chain uses the Cosmos SDK, add a node that answers /abci_query to `rpc` in \
             cosigner.toml",
        );
        Self { text: format!("{} ({reason})", advice.summary), ..advice }
    }
}

impl Standing {
    /// Why the validator may not vote. `None` if the chain gives no reason. `now` is in seconds
    /// since the Unix epoch.
    pub fn exclusion(&self, chain: &str, now: u64) -> Option<Advice> {
        Some(match self.state {
            StandingState::Active | StandingState::Unknown => return None,
            StandingState::Jailed => self.jail_advice(now),
            StandingState::Inactive => Advice::new(
                "the validator is registered and not jailed, but outside the active set",
                "increase its stake until it is among the active validators",
            ),
            StandingState::Tombstoned => Advice::new(
                "the validator is tombstoned for a double sign, and can never vote again",
                "confirm this on a second node, then stop every signer that uses this key, and keep \
                 their logs and state. To validate again, create a new validator with a new key. \
                 See docs/validator.md#a-tombstoned-validator",
            ),
            StandingState::NotRegistered => Advice::new(
                "no validator has this key, so it is not registered yet or was rotated away",
                format!(
                    "if the validator is new, register it as docs/validator.md describes. If it \
                     exists, compare its key on the chain with `cosigner address --chain-id {chain}`",
                    chain = shell_quote(&chain)
                ),
            ),
            StandingState::Rotated => Advice::new(
                "the validator has rotated to another key",
                "confirm that the new key is signing, then retire this one. See \
                 docs/chains.md#rotate-a-validator-key",
            ),
        })
    }

    fn jail_advice(&self, now: u64) -> Advice {
        const JAILED: &str = "the validator is jailed";
        const UNJAIL: &str = "unjail it. See docs/validator.md#unjail-the-validator";

        let Some(until) = self.jailed_until.and_then(format_time) else {
            // Only missed blocks and double signs come with a jail time.
            return Advice::new(
                "the validator is jailed, but not for missed blocks",
                format!("raise its self-delegation to the minimum, then {UNJAIL}"),
            );
        };

        let (text, wait) = if self.jailed_until > i64::try_from(now).ok() {
            (format!("{JAILED} until {until}"), "Once the jail time has ended,")
        } else {
            (format!("{JAILED}, and its jail time ended at {until}"), "Then")
        };
        let remedy = format!("make sure that its node is in sync and connected. {wait} {UNJAIL}");
        Advice { summary: JAILED, text, remedy }
    }

    /// Warns if the validator has used up much of its allowance.
    pub fn jail_warning(&self, chain: &str) -> Option<Advice> {
        let missed = self.counted_misses().filter(|missed| *missed > 0)?;
        let Self { allowed_missed_blocks: allowed, window, .. } = *self;
        let is_near = missed.saturating_mul(100) >= allowed.saturating_mul(JAIL_WARNING_PERCENT);

        (is_near && allowed < window).then(|| Advice {
            summary: "the validator is approaching jail",
            text: format!(
                "the validator is approaching jail, having missed {missed} of {allowed} allowed in \
                 the last {window} blocks"
            ),
            remedy: format!(
                "postpone maintenance until the count has fallen. If it is rising, run `cosigner \
                 explain --missed --chain-id {chain}` and fix the cause",
                chain = shell_quote(&chain)
            ),
        })
    }
}
