//! The connection to a validator: dial, handshake, answer requests, redial.
//!
//! A validator (the CometBFT process) listens and uses one signer at a time. Every cosigner dials
//! it; all but one wait in its backlog as hot standbys. Requests on a connection are answered
//! strictly in order. [`Sign`] decides what is signed.

mod address;
mod connection_log;
mod control;
mod dial;
mod loss;
mod rate_limiter;
mod run;
mod serve;
mod sign;

pub use address::{Address, AddressError};
pub use control::{Connection, ConnectionState, Control};
pub use run::run;
pub use sign::Sign;
