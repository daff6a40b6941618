//! Follows the blocks of a chain, and reports how the validator voted in each commit.

use std::pin::pin;
use std::time::SystemTime;

use futures_util::StreamExt as _;

use super::answers::Commit;
use super::client::RpcError;
use super::reader::ChainReader;
use crate::history::{HeightRange, InBlock};

/// One step reads this many commits at most, so that their votes are checked soon.
const MAX_STEP_BLOCKS: usize = 32;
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
    /// The commits that were read. While there is a backlog, the newest one is among them.
    pub commits: Vec<(i64, Commit)>,
    /// How many final commits are still to be compared.
    pub backlog: u64,
    /// Why the step ended early, or why the node is unusable.
    pub error: Option<RpcError>,
}

#[derive(Default)]
pub struct Comparison {
    /// The hash of the last validator set that was read, and whether the validator is in it.
    set: Option<(String, bool)>,
}

impl Comparison {
    /// Reads the next final commits above `compared`. `signed` is the last height that the cluster
    /// has signed.
    pub async fn step(
        &mut self,
        reader: &ChainReader,
        compared: Option<i64>,
        signed: Option<i64>,
    ) -> ComparisonStep {
        let mut result = ComparisonStep::default();
        result.error = self.read(reader, compared, signed, &mut result).await.err();
        result
    }

    async fn read(
        &mut self,
        reader: &ChainReader,
        compared: Option<i64>,
        signed: Option<i64>,
        result: &mut ComparisonStep,
    ) -> Result<(), RpcError> {
        let status = reader.status().await?;
        let latest = status.latest;
        // A commit is final only once the next block exists.
        let last = latest - 1;

        let is_far_below = |height: i64| Some(height.saturating_add(RESTART_GAP_BLOCKS)) < compared;
        let has_restarted = is_far_below(latest) && signed.is_some_and(is_far_below);
        let next = match compared {
            Some(height) if !has_restarted => height.saturating_add(1).max(1),
            _ => last.max(1),
        };
        let first = next.max(status.earliest).max(last.saturating_sub(MAX_BACKLOG_BLOCKS));
        if first > next && compared.is_some() {
            result.heights.push((HeightRange { from: next, to: first - 1 }, InBlock::Unknown));
        }

        let mut commits = pin!(reader.commits((first..=last).take(MAX_STEP_BLOCKS)));
        while let Some((height, commit)) = commits.next().await {
            let commit = commit?;
            result.commits.extend(commit.clone().map(|commit| (height, commit)));

            let vote = match commit {
                Some(commit) if !commit.is_canonical => break,
                Some(commit) => self.in_block(reader, height, &commit).await?,
                None => InBlock::Unknown,
            };
            result.heights.push((HeightRange { from: height, to: height }, vote));
            result.backlog = last.abs_diff(height);
        }
        // A backlog must not delay the discovery of another signer.
        if result.backlog > 0 {
            result.commits.extend(reader.commit(last).await?.map(|commit| (last, commit)));
        }

        let ahead = signed.filter(|signed| *signed > latest.saturating_add(MAX_NODE_LAG_BLOCKS));
        if ahead.is_some() || status.stuck_for(SystemTime::now()).is_some() {
            reader.client.fail_over();
        }
        ahead.map_or(Ok(()), |signed| {
            Err(RpcError::Failed(format!(
                "the node is lagging: it is at height {latest}, but votes are being signed at \
                 height {signed}"
            )))
        })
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
        let found = Comparison::default().step(&mock.reader(), compared, Some(signed)).await;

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
        let (summary, found, asked) = compare("cc?cnaaa--ca", Some(0), 12).await;
        assert_eq!((summary.as_str(), found.error), ("1:?c?cnaaa--c", None));
        assert!(!asked.contains(&"/commit?height=12".to_owned()), "{asked:?}");
        let sets = asked.iter().filter(|path| path.starts_with("/validators"));
        assert_eq!(sets.count(), 6, "three pages of each of two sets");

        assert_eq!(compare("ccc!cc", Some(2), 6).await.0, "3:c");
        assert_eq!(compare("ccaac", None, 5).await.0, "4:a", "the past is not this cluster's");
        assert_eq!(compare("ccaac", Some(4), 5).await.0, "");
    }

    #[tokio::test]
    async fn a_backlog_is_reported_and_the_newest_commit_is_read_anyway() {
        let (_, found, _) = compare(&"c".repeat(101), Some(1), 101).await;
        assert_eq!((found.heights.len(), found.backlog), (MAX_STEP_BLOCKS, 67));
        assert_eq!(found.commits.last().unwrap().0, 100);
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
