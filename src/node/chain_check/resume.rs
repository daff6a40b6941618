//! `cosigner resume` in the running process: resumes a suspended key on all its holders.
//!
//! One operator's word is enough, because it lifts only what this check has added. It activates no
//! key that is staged or handed over, and the check continues above the new watermark.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::inquiry::{CheckCall, CheckReply};
use super::{ChainChecker, WatchedChain};
use crate::node::control_socket::ControlReply;
use crate::node::event::Event;
use crate::signing::Input;
use crate::types::{ChainId, Height, MemberId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ResumeRequest {
    pub chain: ChainId,
    /// Without a height, nothing changes.
    pub above: Option<i64>,
}

/// The key of a chain on one cosigner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReport {
    pub is_active: bool,
    pub suspended_at: Option<i64>,
    /// The height of its watermark.
    pub height: Option<i64>,
}

/// The key of a chain on all its holders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReports {
    pub threshold: u16,
    /// `None` for a holder that has not answered.
    pub holders: Vec<(MemberId, Option<KeyReport>)>,
}

impl ChainChecker {
    pub(in crate::node) async fn request(&self, request: ResumeRequest) -> ControlReply {
        let ResumeRequest { chain: id, above } = request;
        let Some((chain, (_, own))) = self.chains.get(&id).zip(self.snapshot(&id).await) else {
            return ControlReply::Unfit { why: format!("this cosigner does not serve chain {id}") };
        };

        let mut holders = BTreeMap::from([(self.me, self.resume(chain, above).await)]);
        let call = CheckCall::Resume(id, above);
        let mut replies = self.ask_holders(chain, &call).await;
        while let Some((member, reply)) = replies.next().await {
            let report =
                if let Some(CheckReply::Key(report)) = reply { Some(report) } else { None };
            holders.insert(member, report);
        }

        let threshold = own.threshold.map_or(u16::MAX, |threshold| threshold.t());
        ControlReply::Keys(KeyReports { threshold, holders: holders.into_iter().collect() })
    }

    /// Resumes the key here if a height is given, and reports its state afterwards.
    pub(super) async fn resume(
        &self,
        chain: &WatchedChain,
        above: Option<i64>,
    ) -> Option<KeyReport> {
        let before = self.report(chain).await?;
        let Some(above) = above.and_then(|above| Height::new(above).ok()) else {
            return Some(before);
        };
        self.events.send(Event::Input(Input::Resume(chain.id.clone(), above))).ok()?;

        let after = self.report(chain).await?;
        if after.is_active {
            chain.found().foreign.take_if(|(height, _)| *height <= above);
        }
        if after.is_active && !before.is_active {
            warn!(chain = %chain.id, %above, "resumed the suspended key");
        }
        Some(after)
    }

    /// `None` while the disk is not proven.
    pub(super) async fn report(&self, chain: &WatchedChain) -> Option<KeyReport> {
        let (engine, own) = self.snapshot(&chain.id).await?;
        let record = own.record.filter(|_| engine.recovery.is_none())?;
        Some(KeyReport {
            is_active: record.state().is_active(),
            suspended_at: record.suspended_at().map(Height::get),
            height: record.hrs().map(|hrs| hrs.height.get()),
        })
    }
}
