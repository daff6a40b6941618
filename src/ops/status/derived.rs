//! Determines whether a cosigner is ready, the reason codes if it is not, and which members can
//! sign for each chain.

use std::fmt;

use super::{
    ChainStatus, CheckMode, Code, KeyStateCode, MemberStatus, MissingStatus, NO_KEY_REMEDY,
    NodeState, RecoveryStatus, Status,
};
use crate::types::Height;
use crate::watermark::KeyState;

/// A reason for `503` on `/readyz`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NotReady {
    /// There is no leader, and too few members can sign. A missing leader alone is only a finding.
    NoQuorum,
    /// Fewer than t members can sign. The others are offline or in state recovery.
    BelowThreshold,
    /// This cosigner cannot use a whole key. Another cosigner may be able to.
    KeyUnavailable,
    /// A watermark could not be written, so this cosigner has stopped signing for that chain.
    StateFailed,
    /// This cosigner's disk may have been rolled back. It releases no signature shares until enough
    /// peers have responded (I8).
    StateFenced,
    /// A chain's watermark has reached its ceiling (`state ceiling`), so nothing above it is
    /// signed.
    CeilingReached,
    /// No node is connected, and no connection is waiting in a node's listen backlog.
    NoValidator,
    /// A node's request conflicts with the settings: it is for another chain, or for a disabled
    /// feature.
    ValidatorMismatch,
    /// This cosigner belongs to a cluster but has no chain yet, and therefore no key.
    NoKey,
    /// This cosigner's share for a chain does not match the shares of its peers.
    FormerShare,
    /// The chain has a vote that the cosigners did not make.
    KeySuspended,
}

impl NotReady {
    /// All reasons, in the order in which `/readyz` lists them.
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

    /// The reason code in `/readyz`.
    pub const fn code(self) -> Code {
        match self {
            Self::NoQuorum => Code::NoQuorum,
            Self::BelowThreshold => Code::BelowThreshold,
            Self::KeyUnavailable => Code::KeyUnavailable,
            Self::StateFailed => Code::StateFailed,
            Self::StateFenced => Code::StateFenced,
            Self::CeilingReached => Code::CeilingReached,
            Self::NoValidator => Code::NoValidator,
            Self::ValidatorMismatch => Code::ValidatorMismatch,
            Self::NoKey => Code::NoKey,
            Self::FormerShare => Code::FormerShare,
            Self::KeySuspended => Code::KeySuspended,
        }
    }

    pub(in crate::ops) fn from_code(code: &Code) -> Option<Self> {
        Self::ALL.into_iter().find(|reason| reason.code() == *code)
    }

    /// Whether this reason applies to the cosigner.
    ///
    /// Being a follower is not a reason. Neither is a failing key of the gRPC service: nodes do not
    /// need it, and a supervisor would restart a cosigner that reports itself as not ready.
    fn applies(self, status: &Status) -> bool {
        let Status { members, chains, validators, .. } = status;
        let is_recovering = status.recovery.is_some();

        match self {
            // Raft starts only after state recovery, so a missing leader is expected until then.
            Self::NoQuorum => {
                status.leader_id.is_none() && !is_recovering && status.cannot_sign.is_some()
            }
            // During state recovery, `state_fenced` already reports the missing responses.
            Self::BelowThreshold if is_recovering => {
                let connected = members.iter().filter(|member| member.connected).count();
                chains.iter().any(|chain| connected < chain.threshold.into())
            }
            Self::BelowThreshold => status.cannot_sign.is_some(),
            Self::StateFenced => is_recovering,
            Self::NoValidator => {
                !validators.is_empty()
                    && validators.iter().all(|node| node.state == NodeState::Dialling)
            }
            // A standalone signer without chains only serves gRPC callers.
            Self::NoKey => !members.is_empty() && chains.is_empty(),
            _ => chains.iter().any(|chain| self.applies_to_chain(status, chain)),
        }
    }

    /// Whether this is a per-chain reason that applies to `chain`.
    fn applies_to_chain(self, status: &Status, chain: &ChainStatus) -> bool {
        match self {
            Self::KeyUnavailable => chain.key_fault.is_some(),
            Self::StateFailed => chain.state_failed,
            Self::KeySuspended => chain.suspended_height.is_some(),
            Self::CeilingReached if chain.suspended_height.is_some() => false,
            // A cutover that is planned for later does not keep the other chains from signing.
            Self::CeilingReached if chain.is_staged() => !status.has_active_key(),
            // At the ceiling's height, only later rounds can still be signed.
            Self::CeilingReached => {
                let height = chain.watermark.map(|mark| mark.height);
                !chain.state().is_active()
                    || chain.ceiling.is_some_and(|ceiling| height >= Some(ceiling))
            }
            Self::ValidatorMismatch => chain.mismatch.is_some(),
            Self::FormerShare => {
                chain.unable.is_some() && !chain.state_failed && chain.state().is_active()
            }
            _ => false,
        }
    }
}

impl ChainStatus {
    /// The state of the key. A status does not distinguish an unconfigured key from one that was
    /// handed over.
    pub fn state(&self) -> KeyState {
        if let Some(height) = self.suspended_height.and_then(|height| Height::new(height).ok()) {
            return KeyState::Suspended(height);
        }

        // Older releases report an inactive key only as a ceiling of 1.
        let is_active = match &self.key_state {
            Some(code) => *code == KeyStateCode::Active,
            None => self.ceiling != Some(1),
        };
        if is_active {
            let ceiling = self.ceiling.and_then(|ceiling| Height::new(ceiling).ok());
            return ceiling.map_or(KeyState::Active, KeyState::ActiveUpTo);
        }

        let is_staged = match &self.key_state {
            Some(code) => *code == KeyStateCode::Staged,
            None => self.watermark.is_some_and(|mark| mark.height == 1 && mark.round == i32::MAX),
        };
        if is_staged { KeyState::Staged } else { KeyState::HandedOver }
    }

    /// The `chain_check` setting. Releases without the check have none.
    pub fn chain_check_mode(&self) -> Option<CheckMode> {
        // Settings are reported in serialized form, so a string includes its quotes.
        self.settings.get("chain_check").map(|mode| mode.trim_matches('"').into())
    }

    /// Whether the cosigner searches blocks for other signers when it is its turn.
    pub fn checks_blocks(&self) -> bool {
        self.rpc.is_some() && self.chain_check_mode().is_some_and(|mode| mode != CheckMode::Off)
    }

    /// Whether the key is staged. The old signer is still signing, so the nodes are not dialled.
    pub fn is_staged(&self) -> bool {
        self.state() == KeyState::Staged
    }
}

/// Fills in the derived fields of a status: which members can sign for each chain, and whether this
/// cosigner is ready.
pub fn assess(status: &mut Status) {
    let is_standalone = status.members.is_empty();
    for chain in &mut status.chains {
        let is_able = |member: &MemberStatus| {
            let is_unable = if member.id == status.node_id {
                chain.unable.is_some()
            } else {
                member.unable.contains_key(&chain.id)
            };
            member.connected && member.proven != Some(false) && !is_unable
        };

        let able = status.members.iter().filter(|member| is_able(member)).map(|member| member.id);
        let standalone = (is_standalone && chain.unable.is_none()).then_some(status.node_id);
        chain.able = able.chain(standalone).filter(|id| chain.holders.contains(id)).collect();
    }

    // If a peer is running but a connection is being rejected, the default remedy is wrong. The
    // operator must neither start that peer nor skip its response in state recovery.
    status.cannot_sign =
        status.cannot_sign.take().map(|reason| status.describe_refusals().unwrap_or(reason));

    let reasons = NotReady::ALL.into_iter().filter(|reason| reason.applies(status));
    status.not_ready = reasons.map(NotReady::code).collect();
    status.ready = status.not_ready.is_empty();
}

/// One line of the `/readyz` response.
#[derive(Debug)]
pub struct ReadinessLine<'s> {
    pub code: &'s Code,
    pub chain: Option<&'s ChainStatus>,
    pub explanation: Option<String>,
}

impl Status {
    /// The `/readyz` response when the cosigner is not ready. Each reason has a line that starts
    /// with its code. Unusable keys have one line for each chain, with the cause.
    pub fn why_not_ready(&self) -> String {
        self.not_ready_lines().iter().map(|line| format!("{line}\n")).collect()
    }

    /// The lines of [`Self::why_not_ready`].
    pub fn not_ready_lines(&self) -> Vec<ReadinessLine<'_>> {
        let mut lines = self.lines();
        lines.dedup_by_key(|line| line.to_string());
        lines
    }

    pub(in crate::ops) fn has_active_key(&self) -> bool {
        self.chains.iter().any(|chain| chain.state().is_active())
    }

    /// How many more cosigners the cluster can lose, on the chain with the least redundancy. `None`
    /// if there are no chains or one of them cannot be signed for.
    pub fn spare_cosigners(&self) -> Option<usize> {
        let spare =
            self.chains.iter().map(|chain| chain.able.len().checked_sub(chain.threshold.into()));
        spare.min().flatten()
    }

    /// Describes [`Self::spare_cosigners`] for operators.
    pub fn margin(&self) -> Option<String> {
        Some(match self.spare_cosigners()? {
            _ if self.members.is_empty() => {
                "this is a standalone signer, with no failover".to_owned()
            }
            0 => "no redundancy left".to_owned(),
            1 => "the cluster can lose 1 cosigner".to_owned(),
            spare => format!("the cluster can lose {spare} cosigners"),
        })
    }

    pub(in crate::ops) fn lines(&self) -> Vec<ReadinessLine<'_>> {
        // Two reasons can have the same cause. Explain it only once.
        let mut cannot_sign = self.cannot_sign.clone();
        let mut lines = Vec::new();

        for code in &self.not_ready {
            let reason = NotReady::from_code(code);
            let chains = self
                .chains
                .iter()
                .filter(|chain| reason.is_some_and(|reason| reason.applies_to_chain(self, chain)));
            let chains: Vec<Option<&ChainStatus>> = chains.map(Some).collect();

            for chain in if chains.is_empty() { vec![None] } else { chains } {
                let with_chain = |detail: &str| Some(format!("chain {}: {detail}", chain?.id));
                let explanation = match reason {
                    Some(NotReady::NoQuorum | NotReady::BelowThreshold) => cannot_sign.take(),
                    Some(NotReady::StateFenced) => {
                        self.recovery.as_ref().map(|recovery| self.describe_recovery(recovery))
                    }
                    Some(NotReady::NoKey) => {
                        Some(self.get_key.as_deref().unwrap_or(NO_KEY_REMEDY).to_owned())
                    }
                    Some(NotReady::ValidatorMismatch) => {
                        chain.and_then(|chain| chain.mismatch.clone())
                    }
                    Some(NotReady::FormerShare | NotReady::CeilingReached) => {
                        chain.and_then(|chain| with_chain(chain.unable.as_ref()?))
                    }
                    Some(NotReady::KeyUnavailable) => {
                        chain.and_then(|chain| with_chain(&chain.key_fault.as_ref()?.text))
                    }
                    _ => None,
                };
                lines.push(ReadinessLine { code, chain, explanation });
            }
        }

        lines
    }

    /// Names the peers that state recovery is waiting for, with the reason if a response does not
    /// count.
    fn describe_recovery(&self, recovery: &RecoveryStatus) -> String {
        let RecoveryStatus { needed, answered, missing, failed } = recovery;
        if *failed {
            return "the recovered state could not be written. Check the log".to_owned();
        }
        if missing.is_empty() {
            return "enough cosigners have responded, and the recovered state is being written. If \
                    this persists, check the log".to_owned();
        }

        let describe = |missing: &MissingStatus| match &missing.why {
            Some(reason) => format!("cosigner {} ({reason})", missing.id),
            None => format!("cosigner {}", missing.id),
        };
        let names: Vec<String> = missing.iter().map(describe).collect();
        let remedy = self
            .describe_refusals()
            .unwrap_or_else(|| "start any cosigner that is offline".to_owned());

        // While the holders are changing or responses disagree, every listed peer must respond.
        let needed =
            if answered.len() < *needed { *needed } else { answered.len() + missing.len() };

        format!(
            "{} of {needed} responses received, waiting for {}; {remedy}",
            answered.len(),
            names.join(", ")
        )
    }

    /// Explains why each disconnected peer is disconnected. `None` unless at least one of them is
    /// running and its connection is being rejected.
    fn describe_refusals(&self) -> Option<String> {
        let disconnected = self.members.iter().filter(|member| !member.connected);
        let describe = |member: &MemberStatus| match &member.refusal {
            Some(refusal) => format!("{}: {}", refusal.text, refusal.remedy),
            None => format!("cosigner {} is offline or unreachable: start it", member.id),
        };

        let all = || disconnected.clone().map(describe).collect::<Vec<_>>().join("; ");
        disconnected.clone().any(|member| member.refusal.is_some()).then(all)
    }
}

impl ReadinessLine<'_> {
    /// `None` for a reason code from a newer release.
    pub fn reason(&self) -> Option<NotReady> {
        NotReady::from_code(self.code)
    }

    /// The reason code, followed by the cause if a key cannot be used.
    pub(in crate::ops) fn heading(&self) -> String {
        let is_key_fault = *self.code == Code::KeyUnavailable;
        match self.chain.and_then(|chain| chain.key_fault.as_ref()) {
            Some(fault) if is_key_fault => format!("{} {}", self.code, fault.cause),
            _ => self.code.to_string(),
        }
    }
}

impl fmt::Display for ReadinessLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.heading())?;
        self.explanation.iter().try_for_each(|explanation| write!(f, ": {explanation}"))
    }
}
