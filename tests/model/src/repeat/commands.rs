//! What `begin` and `resume` check and do on one cosigner.
//!
//! Both commands lift a `Stop`, such as a pause or a handover. A repeated command line must not
//! lift a stop that was set after its first run. `StopBinding` says how the command is tied to its
//! stop.
//!
//! `online` lists the cosigners that answer, including the one at `index` that runs the command.

use cosigner_core::watermark::{FileCondition, KeyEvent, PeerReport};

use super::state::{Member, State, Stop};
use super::{Condition, Repeat, StopBinding, THRESHOLD, Verb};
use crate::key::{Height, Key, height};

impl Repeat {
    /// Runs the command line. A refused command changes nothing but the memory of its first use.
    pub(super) fn execute(&self, state: &mut State, index: usize, online: &[usize]) {
        let above = match self.binding {
            StopBinding::State(above) => above,
            _ if self.is_for_this_stop(state, index, online) => state.fresh_height(),
            _ => return,
        };

        match self.verb {
            Verb::Begin => self.approve_begin(state, index, online, above),
            Verb::Resume | Verb::ResumeNoOtherSigner => self.resume(state, index, online, above),
        }
    }

    /// The stop that the command would lift, or `None` if the answers do not identify one.
    pub(super) fn shown_stop(&self, state: &State, index: usize, online: &[usize]) -> Option<Stop> {
        if online.len() < THRESHOLD {
            return None;
        }

        let stops = state.select(online).map(Member::stop);
        let suspension = stops.clone().filter(|stop| matches!(stop, Stop::Suspended(_))).max();
        let (stop, is_ambiguous) = if self.verb == Verb::Begin {
            let handover = self.shown_handover(state, index, online);
            let inactive = stops.clone().find(|stop| *stop == Stop::Inactive);
            (suspension.or(handover).or(inactive), suspension.and(handover).is_some())
        } else {
            let pauses = stops.filter(|stop| matches!(stop, Stop::Paused(_)));
            let lowest = pauses.clone().min();
            (suspension.or(lowest), suspension.is_none() && pauses.max() != lowest)
        };
        (!is_ambiguous || !self.enforces(Condition::RefusesAmbiguousStop))
            .then(|| stop.unwrap_or(Stop::None))
    }

    fn shown_handover(&self, state: &State, index: usize, online: &[usize]) -> Option<Stop> {
        let own = &state.members[index];
        if !self.enforces(Condition::HandoverHeightFromAllHolders) {
            return own.is_handed_over().then(|| own.stop());
        }

        let handed_over = state.select(online).filter(|member| member.is_handed_over());
        let epoch = handed_over.map(|member| member.handover_epoch).max()?;
        let earlier = state.select(online).filter(|member| !member.is_activated_after(epoch));
        earlier.map(|member| member.key.watermark).max().map(Stop::HandedOver)
    }

    /// Whether a command that names no state is meant for the current stop. With `--stopped-at`,
    /// the heights must match. Otherwise, no answering cosigner may remember the command's first
    /// use for another stop, and this cosigner remembers the current one.
    fn is_for_this_stop(&self, state: &mut State, index: usize, online: &[usize]) -> bool {
        let Some(stop) = self.shown_stop(state, index, online) else { return false };

        // The height of a handover falls when the holder of the highest watermark is activated.
        let own = state.members[index];
        let is_partly_lifted = own.is_handed_over()
            && matches!(stop, Stop::HandedOver(_))
            && state.select(online).any(|peer| peer.is_activated_after(own.handover_epoch));
        let is_at =
            |named| stop.height().is_some_and(|at| at == named || (at < named && is_partly_lifted));
        if let StopBinding::StoppedAt(named) = self.binding {
            return is_at(named) || !self.enforces(Condition::MatchesStoppedAt);
        }

        let is_other = |first: Stop| match (first, stop) {
            (Stop::HandedOver(named), Stop::HandedOver(_)) => !is_at(named),
            _ => first != stop,
        };
        let asked = if self.enforces(Condition::PeersRememberFirstUse) { online } else { &[index] };
        let is_used = state.select(asked).filter_map(|member| member.first_use).any(is_other);
        if is_used && stop != Stop::None && self.enforces(Condition::BoundToFirstStop) {
            return false;
        }

        state.members[index].first_use.get_or_insert(stop);
        true
    }

    /// Approves `last` as the previous signer's last height, unless it is stale. If the watermark
    /// already covers `last`, the command may be a repetition, so `may_be_equal` requires enough
    /// peers that are already active.
    fn approve_begin(&self, state: &mut State, index: usize, online: &[usize], last: Height) {
        let own = state.members[index];
        if own.key.is_active() {
            // A late state file raises the watermark, and changes no limit.
            if matches!(self.binding, StopBinding::State(_)) {
                state.members[index].apply(KeyEvent::Raise(height(last), FileCondition::Current));
                state.members[index].has_taken_effect = true;
            }
            return;
        }

        let active = state.select(online).filter(|peer| peer.key.is_active()).count();
        let is_stale = own.key.watermark > last
            || state.select(online).any(|member| member.approved > Some(last))
            || (active == 0 && state.select(online).any(|peer| peer.key.watermark > last));

        let needed = |condition| if self.enforces(condition) { THRESHOLD } else { 1 };
        let may_be_equal = match own.stop() {
            _ if !self.enforces(Condition::BeginAboveWatermark) => true,
            Stop::HandedOver(_) => {
                let is_later = |peer: &&Member| peer.is_activated_after(own.handover_epoch);
                state.select(online).filter(is_later).count()
                    >= needed(Condition::EqualHandedOverNeedsThreshold)
            }
            Stop::Inactive => active >= needed(Condition::EqualLeftOutNeedsThreshold),
            _ => true,
        };

        if !is_stale && (may_be_equal || !own.covers(last)) {
            state.members[index].approved = Some(last);
        }
    }

    /// Activates the key if enough cosigners have approved the same state or are signing.
    pub(super) fn activate(&self, state: &mut State, index: usize, online: &[usize]) {
        let own = state.members[index];
        let Some(last) = own.approved.filter(|_| self.verb == Verb::Begin) else { return };

        let is_stale = |peer: &Member| {
            own.is_handed_over()
                && peer.covers(last)
                && !peer.is_activated_after(own.handover_epoch)
                && self.enforces(Condition::NoStaleSupporter)
        };
        let supports = |member: &&Member| {
            (member.key.is_active() || member.approved == Some(last)) && !is_stale(member)
        };
        let peers: Vec<usize> = online.iter().copied().filter(|peer| *peer != index).collect();
        if state.select(&peers).filter(supports).count() + 1 < THRESHOLD
            || state.select(online).any(|peer| peer.approved > Some(last))
        {
            return;
        }

        let active = state.select(online).filter(|peer| peer.key.is_active());
        let active: Vec<PeerReport> = active.map(|peer| peer.record().into()).collect();
        let floor = Key::above(last).record();
        let own = &mut state.members[index];
        own.has_taken_effect |=
            own.apply(KeyEvent::Activate { last: floor.mark().unwrap(), active: &active });
        own.approved = None;
    }

    fn resume(&self, state: &mut State, index: usize, online: &[usize], above: Height) {
        let stops = state.select(online).map(Member::stop);
        let is_paused = stops.clone().any(|stop| matches!(stop, Stop::Paused(_)));
        let suspension = stops.filter(|stop| matches!(stop, Stop::Suspended(_))).max();

        // One cosigner's request lifts a suspension on all that answer.
        if let Some(suspended_at) = suspension.and_then(Stop::height) {
            let is_above = above > suspended_at || !self.enforces(Condition::ResumeAboveSuspension);
            for &peer in online.iter().filter(|_| is_above && self.verb == Verb::Resume) {
                let peer = &mut state.members[peer];
                peer.has_taken_effect |= peer.apply(KeyEvent::Resume(height(above)));
            }
            return;
        }

        let is_covered = state.select(online).any(|member| member.covers(above));
        if !is_paused
            || online.len() < THRESHOLD
            || (is_covered && self.enforces(Condition::ResumeAboveWatermark))
        {
            return;
        }

        state.members[index].approved = Some(above);
        if state.select(online).filter(|member| member.approved.is_some()).count() < THRESHOLD {
            return;
        }
        for &peer in online {
            let peer = &mut state.members[peer];
            peer.approved = None;
            if peer.key.is_active() {
                if self.verb == Verb::Resume {
                    peer.apply(KeyEvent::Raise(height(above), FileCondition::Current));
                }
                peer.has_taken_effect |= peer.apply(KeyEvent::SetCeiling(None));
            }
        }
    }
}
