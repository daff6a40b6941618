//! The rules of the reshare model: when a cosigner stores, uses and wipes shares, and which answers
//! complete a state recovery.
//!
//! A cosigner stores a new generation of shares, activates it, and wipes the previous one. If the
//! members have changed, it then settles the change: it merges its peers' watermarks, and so learns
//! what the previous shares have signed.
//!
//! Only member 0 reboots. Its disk may have been rolled back, so it counts as proven again only
//! when enough peers have answered its state recovery.

use std::time::Instant;

use super::state::{
    Answer, Cosigner, Disk, GENERATIONS, Generation, Generations, Member, State, Watermark,
    WatermarkSet,
};

/// A condition that can be removed from the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// Any signing set of one generation overlaps any signing set of the next.
    QuorumsOverlap,
    /// At least a threshold of the current members stays in the next generation.
    ThresholdOfMembersStays,
    /// The membership changes only after all remaining members have settled the previous change.
    OneChangeAtATime,
    /// A cosigner that joins, or that settles a change, continues from the highest watermark of all
    /// its peers.
    AdoptsHighestWatermark,
    /// Only a proven cosigner takes part in a membership change.
    NoChangeDuringRecovery,
    /// Only a proven cosigner reports its watermark for a membership change.
    NoReportDuringRecovery,
    /// A generation is activated only when all its members hold it.
    ActivateAfterAllStore,
    /// Previous shares are wiped only when all members have activated the new ones.
    WipeAfterAllActivate,
    /// If the membership is unchanged, n − ⌊n/2⌋ peers must confirm that in a state recovery.
    RecoveryQuorum,
    /// If the membership has changed or is changing, every member that may have signed must answer
    /// a state recovery.
    AllAnswerDuringChange,
    /// Until a change is settled, the members from before the change must answer too.
    AsksPreviousMembers,
    /// An answer that names no members does not confirm the membership.
    EmptyAnswerNotCounted,
    /// A cosigner that has joined answers with its current state, even before it serves the chain.
    NewMemberReportsCurrentState,
    /// A state recovery discards retired shares.
    DiscardsRetiredShares,
    /// Shares count as retired once more peers report it than may be malicious, or n − t + 1 do.
    /// Without this condition, one more report is required.
    ReportQuorumIsReachable,
    /// A single report does not retire shares if that peer could be malicious.
    ReportsOutnumberMalicious,
}

/// The members that hold the shares of a generation, and its threshold.
#[derive(Clone, Copy, Debug)]
pub struct MemberList {
    pub members: &'static [Member],
    pub threshold: usize,
}

impl MemberList {
    /// The members as a bit mask.
    fn member_mask(&self) -> u8 {
        self.members.iter().fold(0, |all, member| all | 1 << member)
    }

    /// How many peers must report that shares are retired: one more than may be malicious, but no
    /// more than n − t + 1.
    fn required_retirement_reports(&self) -> usize {
        let count = self.members.len();
        (2 * self.threshold - count).min(count - self.threshold + 1)
    }
}

/// The files of a disk that are rolled back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolledBackFiles {
    All,
    /// Only the watermark.
    Watermark,
}

/// The model, with the member lists and faults of one case.
#[derive(Clone, Copy, Debug)]
pub struct Reshare {
    /// One list for each generation.
    pub member_lists: &'static [MemberList],
    /// How often member 0 may reboot.
    pub reboots: u8,
    /// The files that are rolled back in the first reboot, possibly to their current state.
    pub rollback: Option<RolledBackFiles>,
    /// Whether another cosigner may stop permanently.
    pub peer_may_stop: bool,
    /// A malicious cosigner, which reports and signs anything.
    pub malicious: Option<Member>,
    /// Each change is one atomic step, and a member that leaves never learns of it.
    pub is_atomic: bool,
    /// A cosigner that has just joined, and serves the chain only from its next start.
    pub joined: Option<Member>,
    /// The joined cosigner runs an older release, which answers with the state from its last start.
    pub is_older_release: bool,
    /// The safety rule that this search removes, to show that it is necessary.
    pub without: Option<Condition>,
    /// The deadline of the search.
    pub deadline: Option<Instant>,
}

/// In the masks of `Cosigner::released`, the bit for signing sessions that do not include member 0.
/// Each lower bit stands for the sessions with one incarnation of member 0.
const WITHOUT_MEMBER_0: u8 = 1 << 7;

impl Reshare {
    pub const fn with_deadline(self, deadline: Option<Instant>) -> Self {
        Self { deadline, ..self }
    }

    pub fn enforces(&self, condition: Condition) -> bool {
        self.without != Some(condition)
    }

    pub fn members(&self) -> usize {
        let all = self.member_lists.iter().flat_map(|list| list.members);
        all.max().map_or(0, |highest| highest + 1)
    }

    /// Whether every member of a generation has it in the set that `reported` selects.
    pub fn all_reported(
        &self,
        state: &State,
        generation: Generation,
        reported: impl Fn(&Cosigner) -> Generations,
    ) -> bool {
        let mut members = self.member_lists[generation].members.iter();
        members.all(|member| reported(&state.cosigners[*member]).has(generation))
    }

    /// Whether this generation has different members than the previous one.
    pub fn is_change(&self, generation: Generation) -> bool {
        generation > 0
            && self.member_lists[generation].member_mask()
                != self.member_lists[generation - 1].member_mask()
    }

    /// Whether any cosigner will continue from the watermarks reported for this generation.
    fn asks_watermarks(&self, generation: Generation) -> bool {
        let members = |generation: Generation| {
            self.member_lists.get(generation).map_or(0, MemberList::member_mask)
        };
        self.is_change(generation) || members(generation + 1) & !members(generation) != 0
    }

    /// Whether a cosigner would now release partial signatures with its share of a generation.
    pub fn releases(&self, state: &State, member: Member, generation: Generation) -> bool {
        let cosigner = &state.cosigners[member];
        let is_used = generation == 0
            || self.all_reported(state, generation, |cosigner| cosigner.has_held)
            || !self.enforces(Condition::ActivateAfterAllStore);
        cosigner.disk.held.has(generation)
            && !cosigner.has_stopped
            && !cosigner.is_not_serving
            && is_used
            && (member != 0 || state.is_state_current)
    }

    /// Whether a cosigner may take part in a change now.
    pub fn takes_part(&self, state: &State, member: Member) -> bool {
        member != 0 || state.is_state_current || !self.enforces(Condition::NoChangeDuringRecovery)
    }

    /// Applies the immediate consequences of a step: each cosigner sends its reports, and releases
    /// every share that its watermark permits.
    pub fn propagate(&self, state: &mut State) {
        for member in 0..state.cosigners.len() {
            let takes_part = self.takes_part(state, member);
            let reports_watermark = takes_part || !self.enforces(Condition::NoReportDuringRecovery);
            self.report(&mut state.cosigners[member], takes_part, reports_watermark);
        }

        for generation in 0..self.member_lists.len() {
            let next = generation + 1;
            let is_over = next == self.member_lists.len()
                || self.all_reported(state, next, |cosigner| cosigner.has_held);
            if is_over && self.all_reported(state, generation, |cosigner| cosigner.has_settled) {
                // No cosigner needs these watermarks any more.
                state
                    .cosigners
                    .iter_mut()
                    .for_each(|cosigner| cosigner.reported[generation] = WatermarkSet::default());
            }

            let releases = |member: &Member| self.releases(state, *member, generation);
            let contributors: Vec<Member> = (0..state.cosigners.len()).filter(releases).collect();
            contributors.into_iter().for_each(|member| release_share(state, member, generation));
        }

        for content in 0..2 {
            state.signed[content] |= (0..self.member_lists.len())
                .any(|generation| self.signs(state, generation, content));
        }
        drop_irrelevant_shares(state);
    }

    fn report(&self, cosigner: &mut Cosigner, takes_part: bool, reports_watermark: bool) {
        let Cosigner { disk, reported, has_held, has_activated, has_settled, has_stopped, .. } =
            cosigner;
        if *has_stopped {
            return;
        }

        for generation in (1..self.member_lists.len()).filter(|candidate| disk.held.has(*candidate))
        {
            *has_held = has_held.and(generation);
            if disk.active >= generation {
                *has_activated = has_activated.and(generation);
            }
        }

        let current = disk.active;
        if disk.held == Generations::only(current) {
            if reports_watermark && self.asks_watermarks(current) {
                reported[current] = reported[current].and(disk.watermark);
            }
            if takes_part && disk.is_settled {
                *has_settled = has_settled.and(current);
            }
        }
    }

    /// Whether one signing session has a threshold of partial signatures for this content. A
    /// session either excludes member 0 (`first`), or includes exactly one of its incarnations. The
    /// malicious cosigner contributes to every session.
    fn signs(&self, state: &State, generation: Generation, content: usize) -> bool {
        let [first, others @ ..] = state.cosigners.as_slice() else { return false };
        let MemberList { members, threshold } = self.member_lists[generation];
        let malicious_count =
            usize::from(self.malicious.is_some_and(|malicious| members.contains(&malicious)));
        let count = |mask: u8| {
            let releases =
                |cosigner: &&Cosigner| cosigner.released[generation][content] & mask != 0;
            others.iter().filter(releases).count() + malicious_count
        };

        let own = first.released[generation][content];
        let mut with_first = (0..7).filter(|incarnation| own & 1 << incarnation != 0);
        count(WITHOUT_MEMBER_0) >= threshold
            || with_first.any(|incarnation| count(1 << incarnation) + 1 >= threshold)
    }

    /// The watermarks with which a cosigner may store its share of a generation. Empty if it may
    /// not.
    pub fn watermarks_for_storing(
        &self,
        state: &State,
        member: Member,
        generation: Generation,
    ) -> WatermarkSet {
        let own = state.cosigners[member].disk;
        let [last, next] = [generation - 1, generation].map(|index| self.member_lists[index]);
        // A threshold of cosigners deals the new shares from the active ones.
        let deals = |dealer: &&Member| {
            let stays =
                next.members.contains(dealer) || !self.enforces(Condition::ThresholdOfMembersStays);
            stays && state.cosigners[**dealer].has_activated.has(generation - 1)
        };
        if last.members.iter().filter(deals).count() < last.threshold {
            return WatermarkSet::default();
        }

        // A reshare among the same members that does not lower the threshold can start at once. Any
        // other must wait until the remaining members have settled the previous generation.
        let needs_no_settling = !self.is_change(generation) && next.threshold >= last.threshold;
        if needs_no_settling || !self.enforces(Condition::OneChangeAtATime) {
            return WatermarkSet::one(own.watermark);
        }

        let is_settled = |peer: &Member| {
            !last.members.contains(peer) || state.cosigners[*peer].has_settled.has(generation - 1)
        };
        let joins = !last.members.contains(&member);
        let is_ready = if joins {
            own.held.is_empty()
        } else {
            own.is_settled && own.held == Generations::only(generation - 1)
        };
        let mut others = next.members.iter().filter(|other| **other != member);
        if !is_ready || !self.takes_part(state, member) || !others.all(is_settled) {
            return WatermarkSet::default();
        }

        if joins {
            self.merged_watermarks(state, member, generation - 1)
        } else {
            WatermarkSet::one(own.watermark)
        }
    }

    /// The watermarks from which a cosigner may continue, once all its peers in a generation have
    /// reported theirs while holding no other generation.
    pub fn merged_watermarks(
        &self,
        state: &State,
        member: Member,
        generation: Generation,
    ) -> WatermarkSet {
        let own = WatermarkSet::one(state.cosigners[member].disk.watermark);
        let others = self.member_lists[generation].members.iter().filter(|other| **other != member);
        let reports = others.map(|other| state.cosigners[*other].reported[generation]);
        let merged = reports.fold(own, WatermarkSet::with);
        // The merged set is empty while any peer has not reported yet.
        let nothing = merged == WatermarkSet::default();
        if nothing || self.enforces(Condition::AdoptsHighestWatermark) { merged } else { own }
    }

    /// The watermark from which all cosigners continue after an atomic change, or `None` if the
    /// change is not possible.
    pub fn watermark_after_change(
        &self,
        state: &State,
        generation: Generation,
    ) -> Option<Watermark> {
        let [last, next] = [generation - 1, generation].map(|index| self.member_lists[index]);
        let joins = next.member_mask() & !last.member_mask() != 0;
        let reporters = last.members.iter().filter(|member| joins || next.members.contains(member));
        let holds = |member: &&Member| {
            state.cosigners[**member].disk.held == Generations::only(generation - 1)
        };
        if !state.is_state_current || !reporters.clone().all(|member| holds(&member)) {
            return None;
        }
        Some(reporters.fold(Watermark::Nothing, |watermark, member| {
            watermark.with(state.cosigners[*member].disk.watermark)
        }))
    }

    /// A cosigner's answer to a state recovery.
    pub fn answer(&self, cosigner: &Cosigner) -> Answer {
        let Cosigner { disk, is_not_serving, .. } = cosigner;
        let nothing = Answer {
            watermark: Watermark::Nothing,
            known: Generations::default(),
            is_changing: false,
            min_generation: 0,
        };
        if *is_not_serving
            && (self.is_older_release || !self.enforces(Condition::NewMemberReportsCurrentState))
        {
            return nothing;
        }

        let has_no_share = disk.held.is_empty();
        let mut known = if has_no_share { disk.held } else { disk.held.and(disk.active) };
        // Until the latest membership change is settled, the members from before it also count as
        // possible signers.
        let changes = (0..=disk.active).rev().find(|generation| self.is_change(*generation));
        if let Some(change) =
            changes.filter(|_| !disk.is_settled && self.enforces(Condition::AsksPreviousMembers))
        {
            known = known.and(change - 1);
        }

        // The known generations do not all have the same members.
        let has_others = (0..self.member_lists.len()).any(|generation| {
            known.has(generation)
                && self.member_lists[generation].member_mask() != self.signers(known)
        });
        let is_changing = has_no_share && disk.active > 0 || has_others || !disk.is_settled;
        let min_generation = if is_changing { disk.active } else { changes.unwrap_or(0) };
        Answer { watermark: disk.watermark, known, is_changing, min_generation }
    }

    /// The members of these generations, as a bit mask.
    fn signers(&self, known: Generations) -> u8 {
        let known = (0..self.member_lists.len()).filter(|generation| known.has(*generation));
        known.fold(0, |all, generation| all | self.member_lists[generation].member_mask())
    }

    /// The possible results of a state recovery of member 0, for each set of answers that proves
    /// its disk: a watermark, and the generation before which its shares are retired.
    pub fn recovery_results(&self, state: &State) -> Vec<(Watermark, Generation)> {
        let own = self.answer(&state.cosigners[0]);
        let forged =
            Answer { watermark: Watermark::Nothing, is_changing: false, min_generation: 0, ..own };

        // Build every combination of at most one answer from each peer. The malicious peer reports
        // no watermark, and claims either that no shares are retired or that all are.
        let mut all: Vec<Vec<(Member, Answer)>> = vec![Vec::new()];
        for (member, cosigner) in state.cosigners.iter().enumerate().skip(1) {
            let forged_answers =
                [forged, Answer { min_generation: self.member_lists.len(), ..forged }];
            let is_malicious = self.malicious == Some(member);
            let answers = forged_answers.iter().filter(|_| is_malicious).chain(&cosigner.answer);
            let with = |answer: &Answer| {
                let answer = *answer;
                all.iter().map(move |chosen| [chosen.as_slice(), &[(member, answer)]].concat())
            };
            let more: Vec<_> = answers.flat_map(with).collect();
            all.extend(more);
        }

        all.retain(|chosen| self.is_enough(&own, chosen));
        let mut recovery_results: Vec<_> =
            all.iter().map(|chosen| self.adopt(&state.cosigners[0].disk, chosen)).collect();
        recovery_results.sort_unstable();
        recovery_results.dedup();
        recovery_results
    }

    /// Whether these answers complete a state recovery: either enough peers confirm an unchanged
    /// membership, or every member that may have signed has answered.
    fn is_enough(&self, own: &Answer, answers: &[(Member, Answer)]) -> bool {
        let signers = self.signers(own.known);
        let count = signers.count_ones() as usize;
        let agrees = |(member, answer): &&(Member, Answer)| {
            let named = self.signers(answer.known);
            let is_same = named == signers
                || (named == 0 && !self.enforces(Condition::EmptyAnswerNotCounted));
            is_same && !answer.is_changing && signers & 1 << member != 0
        };

        let required = count - count / 2 - usize::from(!self.enforces(Condition::RecoveryQuorum));
        if !own.is_changing && answers.iter().filter(agrees).count() >= required {
            return true;
        }

        if !self.enforces(Condition::AllAnswerDuringChange) {
            return answers.len() >= required;
        }

        let known =
            answers.iter().fold(signers, |all, (_, answer)| all | self.signers(answer.known));
        let responders = answers.iter().fold(1, |all, (member, _)| all | 1 << member);
        known != 0 && known & !responders == 0
    }

    /// The merged watermark, and the highest `min_generation` that enough answers support.
    fn adopt(&self, own: &Disk, answers: &[(Member, Answer)]) -> (Watermark, Generation) {
        let watermark = answers
            .iter()
            .fold(own.watermark, |watermark, (_, answer)| watermark.with(answer.watermark));

        let mut reported: Vec<Generation> =
            answers.iter().map(|(_, answer)| answer.min_generation).collect();
        reported.sort_unstable_by(|one, other| other.cmp(one));
        let held = (0..self.member_lists.len()).filter(|generation| own.held.has(*generation));
        let required = held
            .map(|generation| self.member_lists[generation].required_retirement_reports())
            .min()
            .unwrap_or(1);
        let required = match self.without {
            Some(Condition::DiscardsRetiredShares) => usize::MAX,
            Some(Condition::ReportQuorumIsReachable) => required + 1,
            Some(Condition::ReportsOutnumberMalicious) => 1,
            _ => required,
        };
        (watermark, reported.get(required - 1).copied().unwrap_or(0))
    }
}

/// Releases the cosigner's share for the content of its watermark, in every session that it
/// accepts. Member 0 accepts only sessions that name its own incarnation. A peer accepts those that
/// name the incarnation that it has recorded, or a higher one.
fn release_share(state: &mut State, member: Member, generation: Generation) {
    let State { cosigners, incarnations, signed, .. } = state;
    let Cosigner {
        disk: Disk { watermark: Watermark::Content(content), incarnation, .. },
        released,
        ..
    } = &mut cosigners[member]
    else {
        return;
    };
    let content = usize::from(*content);
    if signed[content] {
        return;
    }

    for (position, named) in incarnations.iter().enumerate() {
        let is_accepted = if member == 0 { named == incarnation } else { named >= incarnation };
        if is_accepted {
            released[generation][content] |= 1 << position | WITHOUT_MEMBER_0;
        }
    }
}

/// Drops shares that can no longer make a difference, to reduce the number of states.
fn drop_irrelevant_shares(state: &mut State) {
    let State { cosigners, incarnations, signed, .. } = state;
    let Some((first, others)) = cosigners.split_first_mut() else { return };
    let current = 1 << (incarnations.len() - 1);

    for generation in 0..GENERATIONS {
        for (content, is_signed) in signed.iter().enumerate() {
            let own = &mut first.released[generation][content];
            *own = if *is_signed { 0 } else { *own };
            for other in &mut *others {
                // A superseded incarnation releases no more shares.
                let released = &mut other.released[generation][content];
                *released =
                    if *is_signed { 0 } else { *released & (*own | current | WITHOUT_MEMBER_0) };
            }
        }
    }
}
