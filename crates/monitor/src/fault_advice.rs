//! Explains the faults between a cosigner and a `noise://` address, for `status` and `doctor`.

use cosigner_core::fs::shell_quote;
use cosigner_net::node::NodeFault;

use super::status::Code;

pub struct FaultAdvice {
    pub code: Code,
    /// Completes a sentence whose subject is the relay.
    pub cause: &'static str,
    pub remedy: String,
}

impl FaultAdvice {
    /// `signer` is the cosigner's peer ID. Returns `None` for a fault that lies beyond the relay.
    pub fn new(fault: &NodeFault, chain: &str, signer: &str) -> Option<Self> {
        let init = format!("cosigner relay init --chain-id {}", shell_quote(chain));
        let compare = format!(
            "compare the address in cosigner.toml with the one that `{init}` prints on the node's \
             machine"
        );

        let (code, cause, remedy) = match fault {
            NodeFault::NotListening => (
                Code::RelayAway,
                "is not listening",
                format!("start the relay, or if it is running, check the firewall, and {compare}"),
            ),
            NodeFault::Unreachable => (
                Code::RelayAway,
                "is unreachable",
                format!("check the firewall and the relay's machine, and {compare}"),
            ),
            NodeFault::OtherProtocol => (
                Code::HandshakeRefused,
                "does not speak Noise, so the port is probably wrong",
                compare,
            ),
            NodeFault::OtherIdentity => (
                Code::HandshakeRefused,
                "has another peer ID than its address pins",
                format!("{compare}. Without a relay, see docs/nodes.md#noise"),
            ),
            NodeFault::IdentityRefused => (
                Code::HandshakeRefused,
                "refuses the cosigner's identity",
                format!(
                    "if the chain expects this cosigner's key, run `{init} --signer {signer}` on \
                     the node's machine and restart the relay, or without one put that ID into \
                     the node's priv_validator_laddr. In a key rotation, the unused key must stay \
                     disconnected"
                ),
            ),
            NodeFault::RelayWithoutNode | NodeFault::OtherChain | NodeFault::Other(_) => {
                return None;
            }
        };
        Some(Self { code, cause, remedy })
    }
}
