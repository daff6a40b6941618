//! The interface through which the HTTP routes and the status page query the running cosigner.

use std::future::Future;

use cosigner_core::types::ChainId;
use cosigner_engine::history::{Explanation, MissedVotes};

use super::metrics::Sample;
use super::status::Status;
use super::view::View;

pub trait Source: Clone + Send + Sync + 'static {
    /// The current status, or `None` if the signing engine has stopped.
    fn status(&self) -> impl Future<Output = Option<Status>> + Send;

    /// The current metrics, or `None` if the signing engine has stopped.
    fn sample(&self) -> impl Future<Output = Option<Sample>> + Send;

    fn chains(&self) -> Vec<ChainId>;

    /// Explains why the vote at a height was signed, late or missed, from all cosigners' histories.
    fn explain(
        &self,
        chain: &ChainId,
        height: i64,
        round: Option<i32>,
    ) -> impl Future<Output = Explanation> + Send;

    /// The heights without a vote, according to all cosigners' histories.
    fn missed(&self, chain: &ChainId) -> impl Future<Output = MissedVotes> + Send;

    /// The current status of all cosigners, and the recent votes.
    fn view(&self) -> impl Future<Output = View> + Send;
}
