//! What the routes and the live page ask a node.

use std::future::Future;

use super::metrics::Sample;
use super::status::Status;
use super::view::View;
use crate::history::{Explanation, Missed};
use crate::types::ChainId;

pub trait Source: Clone + Send + Sync + 'static {
    /// The current status; `None` if the signing engine has ended.
    fn status(&self) -> impl Future<Output = Option<Status>> + Send;

    /// The current metrics; `None` if the signing engine has ended.
    fn sample(&self) -> impl Future<Output = Option<Sample>> + Send;

    fn chains(&self) -> Vec<ChainId>;

    /// Why the vote of a height was signed, late or missing, as far as all members remember.
    fn explain(
        &self,
        chain: &ChainId,
        height: i64,
        round: Option<i32>,
    ) -> impl Future<Output = Explanation> + Send;

    /// The heights without a vote, as far as all members remember.
    fn missed(&self, chain: &ChainId) -> impl Future<Output = Missed> + Send;

    /// How all members are now, and the newest votes.
    fn view(&self) -> impl Future<Output = View> + Send;
}
