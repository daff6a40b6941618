//! Follows the blocks of a chain, and reports how the validator voted in each commit.
//!
//! Only a final commit shows that a vote is absent. A height whose commit cannot be read is
//! reported as unknown. It never blocks later heights, and is requested again while it is recent.

use std::pin::pin;
use std::time::{Duration, SystemTime};

use cosigner_engine::chain::{NodeStatus, RpcError};
use cosigner_engine::history::{Blocks, HeightRange, InBlock};
use futures_util::StreamExt as _;
use tokio::time::Instant;

use super::answers::Commit;
use super::reader::ChainReader;

/// One step reads this many commits at most, so that their votes are checked soon.
const MAX_STEP_BLOCKS: usize = 32;
/// A step ends after this many unreadable heights, because each may have taken seconds.
const MAX_STEP_FAILURES: usize = 4;
/// How often one of the unknown heights is requested again.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// After a longer gap, only this many of the newest heights are compared.
const MAX_BACKLOG_BLOCKS: i64 = 10_000;
/// A node that is further behind the signed votes than this is not following the chain.
const MAX_NODE_LAG_BLOCKS: i64 = 20;
/// If both the node and the signed votes are this far below the last compared height, the chain has
/// restarted.
const RESTART_GAP_BLOCKS: i64 = 100;

/// The result of one step.
#[derive(Debug, Default)]
pub struct ComparisonStep {
    /// The heights that were compared, in ascending order.
    pub heights: Vec<(HeightRange, InBlock)>,
    /// A height that was unknown, and has now been read.
    pub retried: Option<(i64, InBlock)>,
    /// The commits that were read, in ascending order. The last one may not be final.
    pub commits: Vec<(i64, Commit)>,
    /// The node's newest block.
    pub latest: Option<i64>,
    /// How many final commits are still to be compared.
    pub backlog: u64,
    /// Why the step ended early, or why the node is unusable.
    pub error: Option<RpcError>,
}

#[derive(Default)]
pub struct Comparison {
    /// The hash of the last validator set that was read, and whether the validator is in it.
    set: Option<(String, bool)>,
    /// The last height whose commit was read while it was the newest.
    newest_read: Option<i64>,
    /// The unknown height that was last requested again, and when.
    last_retry: Option<(i64, Instant)>,
}

impl Comparison {
    /// Reads the next final commits above those in `blocks`, and the newest commit. `signed` is the
    /// last height that the cluster has signed.
    pub async fn step(
        &mut self,
        reader: &ChainReader,
        blocks: &Blocks,
        signed: Option<i64>,
    ) -> ComparisonStep {
        let mut step = ComparisonStep::default();
        let status = match reader.status().await {
            Ok(status) => status,
            Err(error) => return ComparisonStep { error: Some(error), ..step },
        };
        let latest = status.latest;
        step.latest = Some(latest);

        // Also read the newest commit, although it is not final. It reveals another signer's vote
        // one block sooner, and does so even if the chain then halts.
        let is_new = latest > 0 && self.newest_read != Some(latest);
        let newest = async { if is_new { reader.newest_commit(latest).await.ok() } else { None } };
        let compared = blocks.compared().map(|heights| heights.to);
        let finals = self.read_final(reader, &status, compared, signed, &mut step);
        let (newest, result) = tokio::join!(newest, finals);

        if result.is_ok() {
            self.retry_unknown(reader, blocks, &mut step).await;
        }
        if let Some(commit) = newest {
            self.newest_read = Some(latest);
            step.commits.push((latest, commit));
        }
        step.commits.sort_by_key(|(height, _)| *height);
        step.error = result.and_then(|()| check_following(reader, &status, signed)).err();
        step
    }

    /// Adds the final commits above `compared`, the last height that was compared, to `step`. On
    /// the first step and after the chain has restarted, it begins at the newest final commit.
    async fn read_final(
        &mut self,
        reader: &ChainReader,
        status: &NodeStatus,
        compared: Option<i64>,
        signed: Option<i64>,
        step: &mut ComparisonStep,
    ) -> Result<(), RpcError> {
        let latest = status.latest;
        // A commit is final only once the next block exists.
        let last = latest - 1;

        let is_far_below = |height: i64| Some(height.saturating_add(RESTART_GAP_BLOCKS)) < compared;
        // A node at the height that is being signed is not lagging. If a higher block has already
        // been compared, the chain must therefore have restarted.
        let is_ahead = signed.is_some_and(|signed| {
            signed.abs_diff(latest) <= 1 && compared > Some(signed.max(latest))
        });
        let has_restarted = is_ahead || (is_far_below(latest) && signed.is_some_and(is_far_below));
        let next = match compared {
            Some(height) if !has_restarted => height.saturating_add(1).max(1),
            _ => last.max(1),
        };
        let first = next.max(status.earliest).max(last.saturating_sub(MAX_BACKLOG_BLOCKS));
        if first > next && compared.is_some() {
            step.heights.push((HeightRange { from: next, to: first - 1 }, InBlock::Unknown));
        }

        let mut failures = 0;
        let mut commits = pin!(reader.commits((first..=last).take(MAX_STEP_BLOCKS), latest));
        while failures < MAX_STEP_FAILURES
            && let Some((height, commit)) = commits.next().await
        {
            let vote = match self.classify(reader, height, commit, step).await {
                Ok(vote) => vote,
                Err(error) if height == last => return Err(error),
                Err(_) => {
                    // If no commit can be read, the RPC has failed, and not just this height.
                    if failures == 0 {
                        reader.final_commit(last).await?;
                    }
                    failures += 1;
                    InBlock::Unknown
                }
            };
            step.heights.push((HeightRange { from: height, to: height }, vote));
            step.backlog = last.abs_diff(height);
        }

        // A backlog must not delay the discovery of another signer.
        if step.backlog > 0 {
            let commit = reader.final_commit(last).await.unwrap_or_default();
            step.commits.extend(commit.map(|commit| (last, commit)));
        }
        Ok(())
    }

    /// Requests one of the recent unknown heights again, each in turn.
    async fn retry_unknown(
        &mut self,
        reader: &ChainReader,
        blocks: &Blocks,
        step: &mut ComparisonStep,
    ) {
        if self.last_retry.is_some_and(|(_, at)| at.elapsed() < RETRY_INTERVAL) {
            return;
        }

        let previous = self.last_retry.map(|(height, _)| height);
        let next = blocks.recent_unknown().find(|height| Some(*height) > previous);
        let Some(height) = next.or_else(|| blocks.recent_unknown().next()) else { return };

        let commit = reader.final_commit_once(height).await;
        let vote = self.classify(reader, height, commit, step).await.ok();
        step.retried = vote.filter(|vote| *vote != InBlock::Unknown).map(|vote| (height, vote));
        self.last_retry = Some((height, Instant::now()));
    }

    /// Adds a commit to the step, and determines how the validator voted in it.
    async fn classify(
        &mut self,
        reader: &ChainReader,
        height: i64,
        commit: Result<Option<Commit>, RpcError>,
        step: &mut ComparisonStep,
    ) -> Result<InBlock, RpcError> {
        let Some(commit) = commit? else { return Ok(InBlock::Unknown) };
        let vote = self.in_block(reader, height, &commit).await;
        step.commits.push((height, commit));
        vote
    }

    async fn in_block(
        &mut self,
        reader: &ChainReader,
        height: i64,
        commit: &Commit,
    ) -> Result<InBlock, RpcError> {
        if let Some(vote) = commit.in_block {
            return Ok(vote);
        }

        let hash = &commit.validators_hash;
        let is_in_set =
            match self.set.as_ref().filter(|(known, _)| !hash.is_empty() && known == hash) {
                Some((_, is_in_set)) => *is_in_set,
                None => {
                    let Some(is_in_set) = reader.is_in_set(height).await? else {
                        return Ok(InBlock::Unknown);
                    };
                    self.set = Some((hash.clone(), is_in_set));
                    is_in_set
                }
            };

        Ok(if is_in_set { InBlock::Absent } else { InBlock::NotInSet })
    }
}

/// Prefers another URL if the node is stuck, and fails if it is far behind the signed votes.
fn check_following(
    reader: &ChainReader,
    status: &NodeStatus,
    signed: Option<i64>,
) -> Result<(), RpcError> {
    let latest = status.latest;
    let ahead = signed.filter(|signed| *signed > latest.saturating_add(MAX_NODE_LAG_BLOCKS));
    if ahead.is_some() || status.stuck_for(SystemTime::now()).is_some() {
        reader.client.fail_over();
    }
    ahead.map_or(Ok(()), |signed| {
        Err(RpcError::Failed(format!(
            "the node is lagging: it is at height {latest}, but votes are being signed at height \
             {signed}"
        )))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::mock::{Mock, Reply, address};
    use super::*;

    /// A mock node with one letter for each height from 1: commit (`c`), nil (`n`), absent (`a`),
    /// not in the set (`-`), pruned (`?`) or not final (`!`). The set has 250 validators, and ours
    /// is the last.
    fn node(letters: &str, path: &str) -> Reply {
        let number = |name: &str| -> usize {
            path.split(['?', '&'])
                .find_map(|param| param.strip_prefix(name))
                .unwrap()
                .parse()
                .unwrap()
        };
        let letter = || letters.as_bytes()[number("height=") - 1];

        Reply::result(&match path.split('?').next().unwrap() {
            "/status" => json!({ "node_info": { "network": "c" }, "sync_info": {
                "latest_block_height": letters.len().to_string(), "earliest_block_height": "2" } }),
            _ if letter() == b'?' => {
                return Reply::error("height 3 is not available, lowest height is 4");
            }
            "/commit" => {
                let own = match letter() {
                    b'c' => json!({ "block_id_flag": 2, "validator_address": address() }),
                    b'n' => json!({ "block_id_flag": 3, "validator_address": address() }),
                    _ => json!({ "block_id_flag": 1, "validator_address": "" }),
                };
                let signatures = [json!({ "block_id_flag": 2, "validator_address": "00" }), own];
                let header = json!({ "validators_hash": if letter() == b'-' { "1" } else { "2" } });
                json!({ "canonical": letter() != b'!',
                        "signed_header": { "header": header, "commit": { "signatures": signatures } } })
            }
            _ => {
                let address_at = |index| {
                    if index == 249 && letter() != b'-' { address() } else { "00".to_owned() }
                };
                let page = (0..250).skip(number("page=") * 100 - 100).take(100);
                let page: Vec<_> =
                    page.map(|index| json!({ "address": address_at(index) })).collect();
                json!({ "validators": page, "total": "250" })
            }
        })
    }

    /// Runs one step. Returns a summary (the first height, then a letter for each compared height),
    /// the result, and the requested paths.
    async fn compare(
        letters: &str,
        compared: Option<i64>,
        signed: i64,
    ) -> (String, ComparisonStep, Vec<String>) {
        let letters = letters.to_owned();
        let mock = Mock::serve(move |path| node(&letters, path));
        let mut blocks = Blocks::default();
        if let Some(to) = compared {
            blocks.record(HeightRange { from: 1, to }, InBlock::Commit);
        }
        let found = Comparison::default().step(&mock.reader(), &blocks, Some(signed)).await;

        let mut summary = found
            .heights
            .first()
            .map(|(heights, _)| format!("{}:", heights.from))
            .unwrap_or_default();
        for &(HeightRange { from, to }, vote) in &found.heights {
            (from..=to).for_each(|_| summary.push(char::from(b"?cna-"[vote as usize])));
        }
        (summary, found, mock.paths())
    }

    #[tokio::test]
    async fn each_height_is_compared_once_its_commit_is_canonical() {
        let (summary, found, asked) = compare("ccc?cnaaa--ca", Some(1), 13).await;
        assert_eq!((summary.as_str(), found.error), ("2:cc?cnaaa--c", None));
        assert_eq!(found.commits.last().unwrap().0, 13, "the newest commit is only searched");
        let sets = asked.iter().filter(|path| path.starts_with("/validators"));
        assert_eq!(sets.count(), 6, "three pages of each of two sets");

        assert_eq!(compare("ccaac", None, 5).await.0, "4:a", "the past is not this cluster's");
        assert_eq!(compare("ccaac", Some(4), 5).await.0, "");
    }

    #[tokio::test]
    async fn comparison_returns_from_heights_that_the_chain_has_not_reached() {
        assert_eq!(compare("ccccc", Some(60), 6).await.0, "4:c");
        assert_eq!(compare("ccccc", Some(20), 21).await.0, "", "the node is lagging");
    }

    #[tokio::test]
    async fn a_backlog_is_reported_and_the_newest_commit_is_read_anyway() {
        let (_, found, _) = compare(&"c".repeat(101), Some(1), 101).await;
        assert_eq!((found.heights.len(), found.backlog), (MAX_STEP_BLOCKS, 67));
        let heights = found.commits.iter().rev().take(2).map(|(height, _)| *height);
        assert_eq!(heights.collect::<Vec<_>>(), [101, 100]);
    }

    #[tokio::test]
    async fn unreadable_height_is_unknown_and_blocks_no_later_one() {
        let (summary, found, _) = compare("ccc!acc", Some(2), 7).await;
        assert_eq!((summary.as_str(), found.error), ("3:c?ac", None));

        let (summary, found, _) = compare("cc!!!!", Some(2), 6).await;
        assert_eq!((summary.as_str(), found.error), ("", Some(RpcError::Unfinished(5))));
    }

    #[tokio::test]
    async fn unknown_height_is_requested_again() {
        let mock = Mock::serve(|path| node("ccacc", path));
        let mut blocks = Blocks::default();
        blocks.record(HeightRange { from: 3, to: 3 }, InBlock::Unknown);
        blocks.record(HeightRange { from: 4, to: 4 }, InBlock::Commit);

        let step = Comparison::default().step(&mock.reader(), &blocks, None).await;
        assert_eq!(step.retried, Some((3, InBlock::Absent)));
    }

    #[tokio::test]
    async fn lagging_node_is_distinguished_from_a_restarted_chain() {
        let (summary, found, _) = compare("cccc", Some(900), 901).await;
        assert_eq!(summary, "");
        assert_eq!(
            found.error.unwrap().to_string(),
            "the node is lagging: it is at height 4, but votes are being signed at height 901"
        );
        assert_eq!(compare("cccc", Some(900), 4).await.0, "3:c");
    }
}
