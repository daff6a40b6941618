//! The connection to a node: dial, handshake, answer requests, redial.
//!
//! The node (the CometBFT process, which the settings call `validator`) listens, and uses one
//! signer at a time. Every cosigner dials it, and all but one wait in its backlog as hot standbys.
//! Requests on a connection are answered strictly in order. [`Sign`] decides what is signed.
//!
//! A relay (`cosigner relay`) dials its node with the same code (`pass_on`). Towards the cosigners
//! it acts as a node, except that it also pings the cosigners that it is not using
//! ([`RelaySignal`]).

mod address;
mod connection_log;
mod control;
mod dial;
mod error;
mod fault;
mod give_way;
mod let_go;
mod messages;
mod origin;
mod pass_on;
mod probe;
pub mod relay_pong;
mod relayed;
mod run;
mod serve;

pub use address::{Address, AddressError};
pub use control::{Connection, ConnectionState, Control};
pub use fault::NodeFault;
pub use give_way::Doubt;
pub(crate) use give_way::bind_shared;
pub use let_go::Response;
pub use origin::{Origin, OtherValidator};
pub use pass_on::{NodeActivity, pass_on};
pub use probe::{ProbeResult, RelayDescription, probe};
pub use relayed::{RelaySignal, Relayed};
pub use run::run;
use std::future::Future;

use cosigner_core::privval::{
    Dialect, RawBytes, RawMessage, RawRefused, SignRequest, VoteEncoding,
};
use cosigner_core::types::{ChainId, MemberId, PublicKey};
use cosigner_engine::signing::{NodeEvent, RawVerdict, RouteReport, SignVerdict};

/// Answers the requests of nodes. It must be cheap to clone, because every connection holds one.
pub trait Sign: Clone + Send + Sync + 'static {
    /// The consensus public key of a chain. Keep it in memory: nodes ask for it at every height.
    fn public_key(&self, chain: &str) -> Option<PublicKey>;

    /// The privval dialect of a chain's nodes, from the settings.
    fn dialect(&self, _chain: &ChainId) -> Dialect {
        Dialect::default()
    }

    /// The vote encoding of a chain, from the settings.
    fn vote_encoding(&self, _chain: &ChainId) -> VoteEncoding {
        VoteEncoding::default()
    }

    /// Reports that a node's request contradicts this signer's settings, or `None` when they match
    /// again.
    fn report_mismatch(&self, _chain: &ChainId, _reason: Option<String>) {}

    /// Reports a change in the connection to a node.
    fn report_connection(&self, _chain: &ChainId, _address: &Address, _event: NodeEvent) {}

    /// Reports that a relay has stopped waiting for another cosigner.
    fn report_late(&self, _member: MemberId) {}

    /// What to tell a relay about the way from this signer to a signature.
    fn route_report(&self, _chain: &ChainId) -> impl Future<Output = Option<RouteReport>> + Send {
        std::future::ready(None)
    }

    /// Whether other cosigners can take over a node. If so, [`SignVerdict::NotNow`] closes the
    /// connection, and the node retries with the next signer in its backlog.
    fn has_peers(&self) -> bool {
        false
    }

    /// Decides on a request. The future is dropped if the node is no longer waiting. Dropping it
    /// must not stop anything that I1 to I5 depend on.
    fn sign(
        &self,
        chain: ChainId,
        request: SignRequest,
    ) -> impl Future<Output = SignVerdict> + Send;

    /// Like [`Self::sign`], with what the connection knows about the request.
    fn sign_from(
        &self,
        chain: ChainId,
        request: SignRequest,
        _origin: Origin,
    ) -> impl Future<Output = SignVerdict> + Send {
        self.sign(chain, request)
    }

    /// Decides on a request for raw bytes, under the same rules. By default raw bytes are not
    /// signed.
    fn sign_raw(
        &self,
        _chain: ChainId,
        _message: RawMessage,
    ) -> impl Future<Output = RawVerdict> + Send {
        let configured = RawBytes::Off;
        std::future::ready(RawVerdict::Refused(RawRefused::Off { configured }.to_string()))
    }
}
