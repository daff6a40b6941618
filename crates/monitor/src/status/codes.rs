//! The names in `/status` that programs and peers rely on.

use cosigner_engine::code_enum;

code_enum! {
    /// What a finding is about, or why a cosigner is not ready. Findings of equal severity are
    /// listed in this order, and a cause comes before everything that it can explain.
    ///
    /// The doc comments become the rows of docs/reference/codes.md. `Alert:` is needed where
    /// neither `CosignerNotReady` nor `CosignerFinding` covers the code.
    pub enum Code {
        /// The signing loop is not responding.
        ///
        /// Remedy: Read the log, and restart the cosigner.
        NotAlive,
        /// This cosigner was removed from the cluster.
        ///
        /// Remedy: Disable it, and destroy its home directory.
        Removed,

        /// The chain has permanently removed the validator.
        ///
        /// Remedy: [Start again](../validator.md#a-tombstoned-validator).
        Tombstoned,

        // Another signer may be using the key.
        /// A block has evidence that the key double-signed.
        ///
        /// Remedy: Stop every signer, and keep their logs and state.
        ///
        /// Alert: `CosignerForeignVote`
        DoubleSignEvidence,
        /// A block has a vote that the cosigners did not make, and they are still signing.
        ///
        /// Remedy: Stop the node, then find the other signer.
        ///
        /// Alert: `CosignerForeignVote`
        ForeignVote,
        /// A foreign vote has suspended the key.
        ///
        /// Remedy: [Stop the other signer, and resume](../chain-check.md#when-a-key-is-suspended).
        ///
        /// Alert: `CosignerForeignVote`
        KeySuspended,
        /// Too few cosigners have said whether they signed a vote.
        ///
        /// Remedy: Stop any other signer, then start the missing cosigners.
        ///
        /// Alert: `CosignerChainCheckBlind`
        VoteUnexplained,
        /// The RPC shows an unknown vote at the open height.
        ///
        /// Remedy: [Stop any other signer](../chain-halts.md#a-height-is-held-back).
        HeightHeld,

        // Cosigners and their connections.
        /// A cosigner is offline or unreachable.
        ///
        /// Remedy: Start it, check the network, or [restore it](../recovery.md).
        ///
        /// Alert: `CosignerDown`
        MemberAway,
        /// A home directory predates a change of the cluster.
        ///
        /// Remedy: See [An obsolete backup](../recovery.md#an-obsolete-backup).
        HomeObsolete,
        /// A cosigner has an outdated member list.
        ///
        /// Remedy: Run the command that the status prints.
        EarlierList,
        /// A cosigner is answering at another's address.
        ///
        /// Remedy: Correct the address, or swap the home directories.
        WrongAddress,
        /// A cosigner rejects another's certificate, member list or release.
        ///
        /// Remedy: Follow the status on either side.
        LinkRefused,
        /// A cosigner has misbehaved in the last ten minutes.
        ///
        /// Remedy: [Stop it](../troubleshooting.md#a-cosigner-misbehaves).
        ///
        /// Alert: `CosignerMemberMisbehaves`
        MemberMisbehaves,
        /// Two running cosigners are not connected.
        ///
        /// Remedy: Check their addresses and the firewall.
        ///
        /// Alert: `CosignerLinkDown`
        MembersApart,
        /// A membership change is unfinished.
        ///
        /// Remedy: [Approve it](../membership.md#approve-a-change) everywhere, or withdraw it.
        ChangeWaits,
        /// A watermark could not be written.
        ///
        /// Remedy: Repair the disk, and restart the cosigner.
        StateFailed,
        /// State recovery is waiting for other cosigners.
        ///
        /// Remedy: [Start them](../recovery.md#when-the-other-cosigners-are-offline).
        StateFenced,
        /// The whole key is unusable here.
        ///
        /// Remedy: [Look up the cause](../whole-keys.md#troubleshooting).
        KeyUnavailable,
        /// The cosigner has no key yet.
        ///
        /// Remedy: [Generate or add one](../members-first.md#2-generate-the-key).
        NoKey,
        /// The share is stale, or a required `rpc` is a placeholder.
        ///
        /// Remedy: Run `cosigner reshare` on another cosigner, or set `rpc`, as the status says.
        FormerShare,
        /// The peers serve a chain whose key this cosigner lacks.
        ///
        /// Remedy: See [An obsolete backup](../recovery.md#an-obsolete-backup).
        ShareMissing,
        /// A running cosigner cannot sign for a chain.
        ///
        /// Remedy: Check that cosigner's status and `cosigner.toml`.
        MemberUnable,
        /// A watermark is above the chain's height.
        ///
        /// Remedy: Wait for the chain to pass it.
        WatermarkAhead,
        /// Too few cosigners can sign. This also appears briefly after a start.
        ///
        /// Remedy: Start the named cosigners.
        BelowThreshold,
        /// Raft has stopped on a cosigner. Signing continues.
        ///
        /// Remedy: Restart that cosigner.
        RaftStopped,
        /// No leader is known. Signing continues if a threshold is online.
        ///
        /// Remedy: Start the named cosigners.
        NoQuorum,
        /// A cosigner reports a code that this release does not know.
        ///
        /// Remedy: Check that cosigner's status.
        NotReady,

        // Nodes and their requests.
        /// A node's requests contradict the chain ID or a setting.
        ///
        /// Remedy: Correct the address or the setting.
        ValidatorMismatch,
        /// The validator is jailed or not bonded.
        ///
        /// Remedy: Check its [standing](../monitoring.md#the-validators-standing).
        NotInSet,
        /// A node's vote names another validator.
        ///
        /// Remedy: Connect the node to the signer of the right key.
        OtherValidator,
        /// Cosigners dial one node with different identities.
        ///
        /// Remedy: Give them the same `identity.json`.
        IdentityDiffers,
        /// A relay is stopped or unreachable.
        ///
        /// Remedy: Start it, or open its port.
        RelayAway,
        /// A relay or node and the cosigner reject each other's peer ID.
        ///
        /// Remedy: Correct the relay's `--signer`, or the address.
        HandshakeRefused,
        /// A relay cannot reach its node.
        ///
        /// Remedy: Start the node, and compare `priv_validator_laddr` with `--node`.
        RelayWithoutNode,
        /// No node of an active chain is reachable.
        ///
        /// Remedy: Repair the network, or start the node with `priv_validator_laddr` set.
        NoValidator,
        /// One chain's node is unreachable or not configured.
        ///
        /// Remedy: Repair the network, or start the node with `priv_validator_laddr` set.
        ///
        /// Alert: `CosignerValidatorAway`
        ValidatorAway,
        /// A node has accepted no cosigner for 30 s.
        ///
        /// Remedy: Stop the other signer or relay that has its connection.
        NodeOccupied,
        /// A request has exceeded the height limit.
        ///
        /// Remedy: [Check the clocks and the height](../nodes.md#the-height-limit).
        HeightJump,
        /// A request for raw bytes was refused.
        ///
        /// Remedy: Set [`raw_bytes`](raw-bytes.md) if the chain needs it.
        RawBytesRefused,

        // The chain check.
        /// The RPC is failing or lagging.
        ///
        /// Remedy: Repair it, or add another to `rpc`.
        RpcSilent,
        /// More than 50 blocks remain to be fetched.
        ///
        /// Remedy: Wait, or use a faster RPC.
        RpcBehind,
        /// The first chain check has not succeeded.
        ///
        /// Remedy: Repair the RPC.
        ChainUnchecked,
        /// The chain check cannot read the blocks or judge a vote.
        ///
        /// Remedy: Repair the RPC, or start the named cosigners.
        ///
        /// Alert: `CosignerChainCheckBlind`
        ChainCheckBlind,
        /// A block lists an unknown vote that cannot be verified.
        ///
        /// Remedy: Look for another signer.
        VoteUnverified,
        /// The cosigners could not confirm a recent vote.
        ///
        /// Remedy: Wait ten minutes. This is normal after several crashes.
        ///
        /// Alert: none
        VoteUnconfirmed,

        // Maintenance.
        /// Half of the allowed misses are used up.
        ///
        /// Remedy: Fix their cause, and postpone maintenance.
        ///
        /// Alert: `CosignerJailNear`
        JailNear,
        /// The standing cannot be read, so nothing warns of jail.
        ///
        /// Remedy: Use an RPC that answers `/abci_query`.
        StandingUnreadable,
        /// A cosigner has less than 100 MiB free.
        ///
        /// Remedy: Free up space.
        DiskSpace,
        /// Clocks differ by more than 2 s.
        ///
        /// Remedy: Run NTP.
        ClockDiffers,
        /// Cosigners differ in a chain's settings or ceiling.
        ///
        /// Remedy: Make them equal, and reload.
        SettingsDiffer,
        /// A cutover, `chain` command, import or reload is unfinished.
        ///
        /// Remedy: Complete it on the other cosigners, or withdraw it.
        ActionPending,
        /// A chain is paused, or its key was handed over.
        ///
        /// Remedy: [Resume, re-add or remove it](../chains.md).
        ///
        /// Alert: `CosignerPauseForgotten`
        CeilingReached,
        /// A cluster recovery has stopped a key.
        ///
        /// Remedy: [Run `begin --recovery`](../recovery.md#recover-the-cluster).
        KeyRecovered,
        /// A key is staged.
        ///
        /// Remedy: [Cut over](../setup.md#7-cut-over).
        ///
        /// Alert: none
        KeyStaged,
        /// A backup is outdated or missing.
        ///
        /// Remedy: [Back up](../recovery.md#make-a-backup).
        BackupObsolete,
        /// A link, a disk or a starved cosigner keeps votes slow.
        ///
        /// Remedy: Repair what the status names.
        SlowRoute,
        /// A faster cosigner cannot safely take over a node.
        ///
        /// Remedy: Start the offline cosigner, or restart the node when convenient.
        Placement,

        // Symptoms of almost anything above.
        /// A node is more than ten blocks behind.
        ///
        /// Remedy: Check its peers, disk and CPU.
        NodeBehind,
        /// No vote was requested for five block times, or nobody votes for a stopped key.
        ///
        /// Remedy: Read the node's log. The [chain may have halted](../chain-halts.md).
        ///
        /// Alert: `CosignerVotesStopped`
        VotesStopped,
        /// More than 5% of the last 100 votes were missed.
        ///
        /// Remedy: [Find out why](../troubleshooting.md#the-validator-is-missing-blocks).
        ///
        /// Alert: `CosignerVotesMissed`
        VotesMissed,
    }
}

impl Code {
    /// The codes that `/readyz` can report, in its order.
    pub const REASONS: [Self; 13] = [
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
        Self::ShareMissing,
        Self::WatermarkAhead,
    ];

    /// Whether this says that a peer is offline or cannot be connected to.
    pub const fn is_connection_issue(&self) -> bool {
        matches!(self, Self::MemberAway | Self::LinkRefused | Self::WrongAddress)
    }
}

code_enum! {
    /// The stop that keeps the cluster from signing for a chain. If the cosigners differ, the
    /// variant that is listed last applies.
    pub enum Stop {
        /// The chain has reached its ceiling.
        Paused,
        /// The chain has reached a ceiling that lacks the approval of a threshold of operators.
        UnapprovedPause,
        Staged,
        HandedOver,
        Suspended,
        Recovered,
        /// Too few cosigners serve the chain, and the key is inactive on those that do.
        Removed,
    }
}

code_enum! {
    /// Whether the validator is voting, whoever signs for it.
    pub enum VoteOutcome {
        /// New blocks have its vote. Without new blocks, the cosigners are signing its votes.
        Voting,
        /// It is in the set and missing from the blocks, or its node's requests are not signed.
        NotVoting,
        /// The cosigners have stopped, and the blocks that showed another signer's votes have ended.
        /// A key that was left out instead of exported is not known to have another signer at all.
        Unseen,
        OutsideSet,
        Unknown,
    }
}

code_enum! {
    /// What a block shows of the validator's precommit. A nil precommit is present.
    pub enum BlockVote {
        Present,
        Absent,
        NotInSet,
    }
}

code_enum! {
    /// The state of a key on one cosigner.
    pub enum KeyStateCode {
        Staged,
        Active,
        HandedOver,
        Suspended,
        Recovered,
    }
}

code_enum! {
    /// The state of the connection to a node.
    pub enum NodeState {
        Dialling,
        /// The connection is in the node's listen backlog.
        Waiting,
        Connected,
    }
}

code_enum! {
    /// The reasons for a denial that findings depend on.
    pub enum DenialCode {
        HeightJump,
        CeilingReached,
    }
}

code_enum! {
    /// The values of the setting `chain_check`.
    pub enum CheckMode {
        Off,
        Warn,
        On,
        Required,
    }
}
