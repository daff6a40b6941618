//! Decides when the cosigners are voting for the validator.

use cosigner_monitor::{BlockVote, LatestBlocks};

use super::cluster::Position;

pub(super) struct VoteWait {
    /// The cosigners' last vote before this run. It proves nothing about the present.
    before: Option<Position>,
    needs_block: bool,
    /// The height of the first new vote. A lower block could have the old signer's.
    first_height: Option<i64>,
}

impl VoteWait {
    pub(super) const fn new(before: Option<Position>, needs_block: bool) -> Self {
        Self { before, needs_block, first_height: None }
    }

    /// Returns a sentence that describes the evidence, once there is enough.
    pub(super) fn observe(
        &mut self,
        last_vote: Option<Position>,
        blocks: Option<&LatestBlocks>,
    ) -> Option<String> {
        let new = last_vote.filter(|_| last_vote > self.before).map(|(height, ..)| height);
        self.first_height = self.first_height.or(new);
        let signed = self.first_height?;

        match blocks {
            _ if !self.needs_block => Some(format!(
                "The cosigners have signed a vote at height {signed}. No RPC has shown whether a \
                 block contains it."
            )),
            Some(LatestBlocks { vote: BlockVote::Present, height, .. }) if *height >= signed => {
                Some(format!("Block {height} contains the cosigners' vote."))
            }
            _ => None,
        }
    }

    pub(super) const fn describe_failure(&self) -> &'static str {
        match self.first_height {
            Some(_) => "the cosigners are signing, but no block contains their vote",
            None => "the cosigners have signed no vote",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::blocks;
    use super::*;

    #[test]
    fn only_a_new_vote_counts() {
        let mut wait = VoteWait::new(Some((100, 0, 3)), false);
        assert_eq!(wait.observe(None, None), None);
        assert_eq!(
            wait.observe(Some((100, 0, 3)), blocks(BlockVote::Present, 101, 1).as_ref()),
            None
        );
        assert!(wait.observe(Some((101, 0, 2)), None).is_some());
    }

    #[test]
    fn with_an_rpc_a_block_must_contain_a_vote_of_the_cosigners() {
        let mut wait = VoteWait::new(None, true);
        for seen in [None, blocks(BlockVote::Present, 100, 9), blocks(BlockVote::Absent, 106, 6)] {
            assert_eq!(wait.observe(Some((105, 0, 3)), seen.as_ref()), None);
        }
        let evidence = wait.observe(Some((109, 0, 3)), blocks(BlockVote::Present, 107, 1).as_ref());
        assert_eq!(evidence.unwrap(), "Block 107 contains the cosigners' vote.");
    }
}
