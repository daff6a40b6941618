//! Whether a member is ready, with one word for each reason why not, and who can sign each of its chains.

use std::fmt;

use super::{ChainStatus, GET_KEY, MemberStatus, MissingStatus, RecoveryStatus, Status};
use crate::types::Height;
use crate::watermark::KeyState;

/// A reason for `503` on `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotReady {
    NoQuorum,
    /// Fewer than t members can sign. The others are away or in state recovery.
    BelowThreshold,
    /// This node cannot use a whole key. Another node may be able to.
    KeyUnavailable,
    /// A watermark could not be written, so its chain signs nothing any more.
    StateFailed,
    /// This node's disk may have gone back in time. It gives no shares until enough peers have
    /// answered (I8).
    StateFenced,
    /// A chain's watermark has reached its ceiling (`state ceiling`), so nothing above it is
    /// signed.
    CeilingReached,
    /// No validator is connected, and this node waits in no backlog.
    NoValidator,
    /// A validator's request contradicts the settings: it is for another chain, or for something
    /// that is turned off.
    ValidatorMismatch,
    /// This member of a cluster has no chain yet, and so no key.
    NoKey,
    /// This member's share of a chain does not fit those of the others.
    FormerShare,
    /// The chain has a vote that the cosigners did not make.
    KeySuspended,
}

impl NotReady {
    /// All reasons, in the order of the answer.
    pub const ALL: [Self; 11] = [
        Self::NoQuorum,
        Self::BelowThreshold,
        Self::KeyUnavailable,
        Self::StateFailed,
        Self::StateFenced,
        Self::CeilingReached,
        Self::NoValidator,
        Self::ValidatorMismatch,
        Self::NoKey,
        Self::FormerShare,
        Self::KeySuspended,
    ];

    /// Its word in `/readyz`.
    pub const fn word(self) -> &'static str {
        match self {
            Self::NoQuorum => "no_quorum",
            Self::BelowThreshold => "below_threshold",
            Self::KeyUnavailable => "key_unavailable",
            Self::StateFailed => "state_failed",
            Self::StateFenced => "state_fenced",
            Self::CeilingReached => "ceiling_reached",
            Self::NoValidator => "no_validator",
            Self::ValidatorMismatch => "validator_mismatch",
            Self::NoKey => "no_key",
            Self::FormerShare => "former_share",
            Self::KeySuspended => "key_suspended",
        }
    }

    pub(in crate::ops) fn of(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.word() == word)
    }

    /// A follower is ready. A failing key of the gRPC service is no reason: validators do not need it, and a supervisor would
    /// restart a node that reports itself as not ready.
    fn holds(self, status: &Status) -> bool {
        let Status { members, chains, validators, .. } = status;
        let is_recovering = status.fence.is_some();
        match self {
            // Raft starts only after state recovery. Until then a missing leader is no reason of its own.
            Self::NoQuorum => status.leader_id.is_none() && !is_recovering,
            // During state recovery `state_fenced` already says that members have not answered.
            Self::BelowThreshold if is_recovering => {
                let up = members.iter().filter(|member| member.connected).count();
                chains.iter().any(|chain| up < chain.threshold.into())
            }
            Self::BelowThreshold => status.cannot_sign.is_some(),
            Self::StateFenced => is_recovering,
            Self::NoValidator => {
                !validators.is_empty() && validators.iter().all(|it| it.state == "dialling")
            }
            // A node alone without chains serves callers over gRPC.
            Self::NoKey => !members.is_empty() && chains.is_empty(),
            _ => chains.iter().any(|chain| self.concerns(status, chain)),
        }
    }

    /// Whether it is a reason that single chains have, and this one has it.
    fn concerns(self, status: &Status, chain: &ChainStatus) -> bool {
        match self {
            Self::KeyUnavailable => chain.key_fault.is_some(),
            Self::StateFailed => chain.state_failed,
            Self::KeySuspended => chain.suspended_height.is_some(),
            Self::CeilingReached if chain.suspended_height.is_some() => false,
            // A cutover that is planned for later does not keep the other chains from signing.
            Self::CeilingReached if chain.awaits_begin() => !status.has_active_key(),
            // At most later rounds of that height are still signed.
            Self::CeilingReached => {
                let height = chain.watermark.map(|mark| mark.height);
                !chain.state().is_active()
                    || chain.ceiling.is_some_and(|ceiling| height >= Some(ceiling))
            }
            Self::ValidatorMismatch => chain.misfit.is_some(),
            Self::FormerShare => {
                chain.unable.is_some() && !chain.state_failed && chain.state().is_active()
            }
            _ => false,
        }
    }
}

impl ChainStatus {
    /// The state of the key. A status does not tell a key that was left out from one that was
    /// handed over.
    pub fn state(&self) -> KeyState {
        if let Some(height) = self.suspended_height.and_then(|height| Height::new(height).ok()) {
            return KeyState::Suspended(height);
        }
        // Earlier releases report an inactive key only as a ceiling of 1.
        let is_active = match &self.key_state {
            Some(code) => code == KeyState::Active.code(),
            None => self.ceiling != Some(1),
        };
        if is_active {
            let ceiling = self.ceiling.and_then(|ceiling| Height::new(ceiling).ok());
            return ceiling.map_or(KeyState::Active, KeyState::ActiveUpTo);
        }

        let is_staged =
            self.watermark.is_some_and(|mark| mark.height == 1 && mark.round == i32::MAX);
        if is_staged { KeyState::Staged } else { KeyState::HandedOver }
    }

    /// Its old signer still signs, so its validators are not dialled.
    pub fn awaits_begin(&self) -> bool {
        self.state() == KeyState::Staged
    }
}

impl fmt::Display for NotReady {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// Says in a status what follows from its facts: who can sign each chain, and whether this member is ready.
pub fn assess(status: &mut Status) {
    let is_alone = status.members.is_empty();
    for chain in &mut status.chains {
        let is_able = |member: &MemberStatus| {
            let is_unable = match member.id == status.node_id {
                true => chain.unable.is_some(),
                false => member.unable.contains_key(&chain.id),
            };
            member.connected && member.proven != Some(false) && !is_unable
        };
        let able = status.members.iter().filter(|member| is_able(member)).map(|member| member.id);
        let alone = (is_alone && chain.unable.is_none()).then_some(status.node_id);
        chain.able = able.chain(alone).filter(|id| chain.holders.contains(id)).collect();
    }
    // Those that run and refuse are not to be started, and their answers are not to be done without.
    status.cannot_sign = status.cannot_sign.take().map(|why| status.refusals().unwrap_or(why));
    let reasons = NotReady::ALL.into_iter().filter(|reason| reason.holds(status));
    status.not_ready = reasons.map(|reason| reason.to_string()).collect();
    status.ready = status.not_ready.is_empty();
}

/// One line of the answer of `/readyz`.
#[derive(Debug)]
pub struct Line<'s> {
    pub word: &'s str,
    pub chain: Option<&'s ChainStatus>,
    pub explanation: Option<String>,
}

impl Status {
    /// The answer of `/readyz` when the node is not ready. Each reason has a line that begins with
    /// its word. Unusable keys have a line for each chain, with the cause.
    pub fn why_not_ready(&self) -> String {
        self.not_ready_lines().iter().map(|line| format!("{line}\n")).collect()
    }

    /// The lines of [`Self::why_not_ready`].
    pub fn not_ready_lines(&self) -> Vec<Line<'_>> {
        let mut lines = self.lines();
        lines.dedup_by_key(|line| line.to_string());
        lines
    }

    pub(in crate::ops) fn has_active_key(&self) -> bool {
        self.chains.iter().any(|chain| chain.state().is_active())
    }

    /// How many more members the cluster can lose, of the chain where it is fewest; `None` if it cannot sign.
    pub fn can_lose(&self) -> Option<usize> {
        let spare = self.chains.iter().map(|it| it.able.len().checked_sub(it.threshold.into()));
        spare.min().flatten()
    }

    /// The same as a fact, for a cluster that signs.
    pub fn margin(&self) -> Option<String> {
        Some(match self.can_lose()? {
            _ if self.members.is_empty() => {
                "this is a standalone signer, with no failover".to_owned()
            }
            0 => "no redundancy left".to_owned(),
            1 => "the cluster can lose 1 cosigner".to_owned(),
            spare => format!("the cluster can lose {spare} cosigners"),
        })
    }

    pub(in crate::ops) fn lines(&self) -> Vec<Line<'_>> {
        // Two reasons can have the same cause. Explain it only once.
        let mut cannot_sign = self.cannot_sign.clone();
        let mut lines = Vec::new();
        for word in &self.not_ready {
            let reason = NotReady::of(word);
            let chains = self
                .chains
                .iter()
                .filter(|it| reason.is_some_and(|reason| reason.concerns(self, it)));
            let chains: Vec<Option<&ChainStatus>> = chains.map(Some).collect();
            for chain in if chains.is_empty() { vec![None] } else { chains } {
                let of_chain = |why: &str| Some(format!("chain {}: {why}", chain?.id));
                let explanation = match reason {
                    Some(NotReady::NoQuorum | NotReady::BelowThreshold) => cannot_sign.take(),
                    Some(NotReady::StateFenced) => self.fence.as_ref().map(|it| self.waits_for(it)),
                    Some(NotReady::NoKey) => {
                        Some(self.get_key.as_deref().unwrap_or(GET_KEY).to_owned())
                    }
                    Some(NotReady::ValidatorMismatch) => chain.and_then(|it| it.misfit.clone()),
                    Some(NotReady::FormerShare | NotReady::CeilingReached) => {
                        chain.and_then(|it| of_chain(it.unable.as_ref()?))
                    }
                    Some(NotReady::KeyUnavailable) => {
                        chain.and_then(|it| of_chain(&it.key_fault.as_ref()?.text))
                    }
                    _ => None,
                };
                lines.push(Line { word, chain, explanation });
            }
        }
        lines
    }

    /// Names the members whose answers are missing, with the reason if an answer does not count.
    fn waits_for(&self, fence: &RecoveryStatus) -> String {
        let RecoveryStatus { needed, answered, missing, failed } = fence;
        if *failed {
            return "the recovered state could not be written. Check the log".to_owned();
        }
        if missing.is_empty() {
            return "enough cosigners have responded, and the recovered state is being written. If \
                    this persists, check the log".to_owned();
        }
        let one = |missing: &MissingStatus| match &missing.why {
            Some(why) => format!("cosigner {} ({why})", missing.id),
            None => format!("cosigner {}", missing.id),
        };
        let names: Vec<String> = missing.iter().map(one).collect();
        let remedy =
            self.refusals().unwrap_or_else(|| "start any cosigner that is offline".to_owned());
        // While holders change, or answers disagree, all that are named must answer.
        let needed =
            if answered.len() < *needed { *needed } else { answered.len() + missing.len() };
        format!(
            "{} of {needed} responses received, waiting for {}; {remedy}",
            answered.len(),
            names.join(", ")
        )
    }

    /// Why members without a link have none, if one of them runs.
    fn refusals(&self) -> Option<String> {
        let away = self.members.iter().filter(|member| !member.connected);
        let why = |member: &MemberStatus| match &member.refusal {
            Some(refusal) => format!("{}: {}", refusal.text, refusal.remedy),
            None => format!("cosigner {} is offline or unreachable: start it", member.id),
        };
        let all = || away.clone().map(why).collect::<Vec<_>>().join("; ");
        away.clone().any(|member| member.refusal.is_some()).then(all)
    }
}

impl Line<'_> {
    /// `None` for a reason code of a later release.
    pub fn reason(&self) -> Option<NotReady> {
        NotReady::of(self.word)
    }

    /// Its word, and the cause where a key cannot be used.
    pub(in crate::ops) fn head(&self) -> String {
        let is_of_key = self.word == NotReady::KeyUnavailable.word();
        match self.chain.and_then(|chain| chain.key_fault.as_ref()).filter(|_| is_of_key) {
            Some(fault) => format!("{} {}", self.word, fault.cause),
            None => self.word.to_owned(),
        }
    }
}

impl fmt::Display for Line<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.head())?;
        self.explanation.iter().try_for_each(|explanation| write!(f, ": {explanation}"))
    }
}
