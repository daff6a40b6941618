//! The check that `drain` and `reload` make before they take away a path to a node.

use std::collections::BTreeMap;
use std::sync::Arc;

use cosigner_core::types::MemberId;
use cosigner_monitor::{ConnectionStatus, PathProofs, Source as _, View};
use futures_util::future::join_all;
use tokio::sync::watch;

use crate::status::explainer::Explainer;
use crate::status::peer_status::parse_status;
use crate::status::responder::combine_recent_votes;
use crate::status::source::StatusSource;

#[derive(Clone, Default)]
pub(crate) struct PathCheck(watch::Sender<PathProofs>);

impl PathCheck {
    pub(crate) fn observe(&self, view: &View) {
        self.0.send_modify(|proofs| proofs.observe(view));
    }

    /// Returns a chain's last working path, if `removal` takes it from this cosigner.
    pub(super) async fn last_path(
        &self,
        source: &StatusSource,
        removal: impl Fn(&ConnectionStatus) -> bool,
    ) -> Option<ConnectionStatus> {
        let mut view = source.view().await;
        view.paths_at_risk(&removal).next()?;

        self.observe(&view);
        refresh_peers(source, &mut view).await;
        let proofs = self.0.borrow().clone();
        proofs.last_path(&view, &removal).cloned()
    }
}

/// Replaces the peers' reports and the votes, which may predate a reload that has removed their
/// own paths.
async fn refresh_peers(source: &StatusSource, view: &mut View) {
    let (Some(channels), Some(own)) = (&source.explainer.others, view.own()) else { return };
    let is_connected =
        |id: &MemberId| own.members.iter().any(|peer| peer.id == id.get() && peer.connected);
    let ask = |member| async move {
        let report = Explainer::fetch_report(channels, member, true).await;
        (member, report.map_err(|error| error.to_string()))
    };
    let reports = join_all(channels.others().into_iter().filter(is_connected).map(ask)).await;
    let reports = BTreeMap::from_iter(reports);

    let history = source.explainer.memory.history();
    view.votes = Arc::new(combine_recent_votes(source.me, history, &reports));
    view.members.retain(|member, _| *member == source.me);
    view.members.extend(reports.into_iter().map(|(member, report)| {
        (member, report.and_then(|report| parse_status(member, &report.status)))
    }));
}
