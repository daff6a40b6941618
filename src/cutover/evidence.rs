//! Decides whether the staged key and the state file belong to the validator that is voting.

use std::time::Duration;

use cosigner_monitor::{BlockVote, LatestBlocks};

use super::Result;

/// An RPC's node may lag this far on a fast chain. Another chain's state is much further away.
const MAX_DISTANCE_BLOCKS: u64 = 100;
/// An older block does not show that the RPC is working, unless the watch is longer.
const MAX_BLOCK_AGE: Duration = Duration::from_secs(30);

pub(super) struct Evidence {
    pub(super) has_rpc: bool,
    /// What the cosigners have read from that RPC.
    pub(super) blocks: Option<LatestBlocks>,
    /// The height of a node that has caught up.
    pub(super) node_height: Option<i64>,
    /// Whether a node has the key, or has got it from its signer.
    pub(super) is_confirmed_by_node: bool,
    pub(super) state_height: i64,
}

impl Evidence {
    pub(super) fn check(&self, address: &str, watch: Duration) -> Result<()> {
        let max_age = watch.max(MAX_BLOCK_AGE).as_secs();
        let blocks =
            self.blocks.as_ref().filter(|it| !it.is_from_history && it.age_seconds <= max_age);
        if self.has_rpc && blocks.is_none() {
            return Err("the cosigners' `rpc` shows no new blocks. See `cosigner status`".into());
        }

        if !self.is_confirmed_by_node {
            let reason = match blocks.map(|blocks| &blocks.vote) {
                Some(BlockVote::Present) => None,
                Some(BlockVote::NotInSet) => {
                    Some("it is not in the validator set. Check which key you have staged")
                }
                Some(_) => Some("new blocks lack its vote. Check which key you have staged"),
                None => Some("the cosigners have no `rpc`. Set one, or turn the node's RPC on"),
            };
            if let Some(reason) = reason {
                return Err(format!(
                    "nothing confirms that the validator uses the cosigners' key, {address}: the \
                     node's RPC does not answer, and {reason}"
                ));
            }
        }

        let mut heights = blocks.map(|blocks| blocks.height).into_iter().chain(self.node_height);
        match heights.find(|height| height.abs_diff(self.state_height) > MAX_DISTANCE_BLOCKS) {
            Some(height) => Err(format!(
                "the old signer's state is at height {}, but the chain is at {height}. Check the \
                 state file's path, and whether the RPC has caught up",
                self.state_height
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::blocks;
    use super::*;

    fn error(evidence: Evidence) -> String {
        evidence.check("AB", Duration::from_secs(12)).err().unwrap_or_default()
    }

    fn from_chain(blocks: Option<LatestBlocks>) -> Evidence {
        Evidence {
            has_rpc: true,
            blocks,
            node_height: None,
            is_confirmed_by_node: false,
            state_height: 500,
        }
    }

    fn from_node(height: i64) -> Evidence {
        Evidence {
            has_rpc: false,
            node_height: Some(height),
            is_confirmed_by_node: true,
            ..from_chain(None)
        }
    }

    #[test]
    fn the_node_or_a_new_block_must_confirm_the_key() {
        assert_eq!(error(from_node(500)), "");
        assert_eq!(error(from_chain(blocks(BlockVote::Present, 498, 1))), "");

        assert!(
            error(from_chain(blocks(BlockVote::NotInSet, 498, 1)))
                .contains("not in the validator set")
        );
        assert!(error(from_chain(blocks(BlockVote::Absent, 498, 1))).contains("lack its vote"));
        assert!(
            error(Evidence { has_rpc: false, ..from_chain(None) }).contains("nothing confirms")
        );
    }

    #[test]
    fn configured_rpc_must_work_because_the_result_depends_on_it() {
        let old =
            blocks(BlockVote::Present, 498, 1).map(|it| LatestBlocks { age_seconds: 31, ..it });
        for blocks in [None, old] {
            assert!(
                error(Evidence { has_rpc: true, blocks, ..from_node(500) })
                    .contains("no new blocks")
            );
        }
    }

    #[test]
    fn state_must_be_near_the_chain() {
        for height in [399, 601] {
            assert!(error(from_node(height)).contains("state is at height 500"));
            assert!(
                error(from_chain(blocks(BlockVote::Present, height, 1))).contains("but the chain")
            );
        }
    }
}
