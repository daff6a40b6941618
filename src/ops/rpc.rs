//! Compares the blocks of a chain with this validator, by the RPC of a CometBFT node. What the node says never lets anything be
//! signed.

use std::time::{Duration, Instant};

use serde_json::Value;

use crate::history::{Heights, InBlock};
use crate::types::{Height, Hrs, Round, Step, printable};
use crate::watermark::is_floor;

/// After this long, a comparison leaves the rest to the next one.
const AT_A_TIME: Duration = Duration::from_secs(1);
/// Of a longer pause, only the newest heights are compared.
const MOST_BEHIND: i64 = 10_000;
/// A node that is further behind the votes does not follow the chain.
const NODE_BEHIND: i64 = 20;
/// Node and votes are both so far below what was compared only if the chain has begun anew.
const BEGUN_ANEW: i64 = 100;
/// Most blocks that are searched for a vote.
const MOST_SEARCHED: i64 = 1000;
/// CometBFT has at most 10 000 validators.
const MOST_PAGES: usize = 100;
/// Longest text of the node that is shown, in bytes.
const MOST_TEXT: usize = 200;
/// The values of `block_id_flag` for a nil precommit. Berachain's aggregated commits use 6 and 7
/// for nil, and 4 and 5 for the block.
const NIL_FLAGS: [i64; 3] = [3, 6, 7];
/// Parts of the errors for a height that a node does not have any more.
const PRUNED: [&str; 2] = ["is not available", "could not find validator set"];

/// What the blocks of a node say of the votes after a state.
pub enum LaterVote {
    Found(Hrs),
    /// There is none up to this height, the node's newest.
    NoneUpTo(i64),
    /// The block at this height could have one: the node has pruned it, or too many have come since.
    NotSearched(i64),
}

pub struct Comparison<G> {
    /// Gives the body at a path.
    get: G,
    chain: String,
    /// The validator's address, as the RPC writes it.
    address: String,
    /// The hash of the last validator set that was read, and whether the validator is in it.
    set: Option<(String, bool)>,
}

impl<G> Comparison<G>
where
    G: Fn(&str) -> Result<String, String>,
{
    /// `get` gives the body at a path of the RPC, or the status line and the body as an error.
    pub const fn new(get: G, chain: String, address: String) -> Self {
        Self { get, chain, address, set: None }
    }

    /// Tells `note` of the heights above `compared` whose commit is final, for a second at most. `signed` is the last height
    /// that the cluster has signed.
    /// The error says why the node does not tell. What was noted before stays.
    pub fn go_on(
        &mut self,
        compared: Option<i64>,
        signed: Option<i64>,
        mut note: impl FnMut(Heights, InBlock),
    ) -> Result<(), String> {
        let began = Instant::now();
        let (earliest, latest) = self.heights()?;
        // Until the next block has a commit, a node answers with the precommits that it has seen itself.
        let last = latest.saturating_sub(1);
        let is_far_below = |height: i64| Some(height.saturating_add(BEGUN_ANEW)) < compared;
        let has_begun_anew = is_far_below(latest) && signed.is_some_and(is_far_below);
        let next =
            compared.filter(|_| !has_begun_anew).map_or(last, |it| it.saturating_add(1)).max(1);
        let first = next.max(earliest).max(last.saturating_sub(MOST_BEHIND));
        if first > next && compared.is_some() {
            note(Heights { from: next, to: first - 1 }, InBlock::Unknown);
        }
        for height in (first..=last).take_while(|it| *it == first || began.elapsed() < AT_A_TIME) {
            let Some(vote) = self.vote_at(height)? else { break };
            note(Heights { from: height, to: height }, vote);
        }
        match signed.filter(|signed| *signed > latest.saturating_add(NODE_BEHIND)) {
            Some(signed) => {
                Err(format!("its node is at height {latest}, and the votes at {signed}"))
            }
            None => Ok(()),
        }
    }

    /// Searches the blocks for a precommit of the validator that is later than `last`, the newest first.
    /// The error says why the node does not tell.
    pub fn precommit_after(&self, last: Hrs) -> Result<LaterVote, String> {
        let (earliest, latest) = self.heights()?;
        let oldest = earliest.max(latest.saturating_sub(MOST_SEARCHED));
        // Nothing is later at the height of a floor.
        let first = last.height.get().saturating_add(is_floor(last).into()).max(1);
        for height in (first..=latest).rev() {
            let path = format!("/commit?height={height}");
            let answer = if height < oldest { None } else { self.result(&path)? };
            let Some(answer) = answer else { return Ok(LaterVote::NotSearched(height)) };
            // An absent precommit has no address.
            let signatures = list(&answer, "/signed_header/commit/signatures")?;
            if !signatures.iter().any(|it| self.is_own(it, "/validator_address")) {
                continue;
            }
            let round = i32::try_from(number(&answer, "/signed_header/commit/round")?).ok();
            let at = Height::new(height).ok().zip(round.and_then(|round| Round::new(round).ok()));
            let at = at.map(|(height, round)| Hrs { height, round, step: Step::Precommit });
            if let Some(later) = at.filter(|at| *at > last) {
                return Ok(LaterVote::Found(later));
            }
        }
        Ok(LaterVote::NoneUpTo(latest))
    }

    /// The height of the node's newest block.
    pub fn newest(&self) -> Result<i64, String> {
        Ok(self.heights()?.1)
    }

    /// Whether the node says that the chain has later blocks than its own.
    pub fn is_catching_up(&self) -> Result<bool, String> {
        let status = self.result("/status")?.unwrap_or_default();
        Ok(status.pointer("/sync_info/catching_up") == Some(&Value::Bool(true)))
    }

    /// The first and the last block that the node has.
    fn heights(&self) -> Result<(i64, i64), String> {
        let status = self.result("/status")?.unwrap_or_default();
        let latest = number(&status, "/sync_info/latest_block_height")?;
        let network = text(&status, "/node_info/network");
        if network != self.chain {
            return Err(format!("its node is one of chain {}", printable(network, MOST_TEXT)));
        }
        Ok((number(&status, "/sync_info/earliest_block_height").unwrap_or(1), latest))
    }

    /// `None` while the commit is not the chain's yet.
    fn vote_at(&mut self, height: i64) -> Result<Option<InBlock>, String> {
        let Some(answer) = self.result(&format!("/commit?height={height}"))? else {
            return Ok(Some(InBlock::Unknown));
        };
        let signatures = list(&answer, "/signed_header/commit/signatures")?;
        if answer.get("canonical") != Some(&Value::Bool(true)) {
            return Ok(None);
        }
        // An absent precommit has no address.
        let own = signatures.iter().find(|it| self.is_own(it, "/validator_address"));
        Ok(Some(match own.map(|own| number(own, "/block_id_flag")).transpose()? {
            Some(flag) if NIL_FLAGS.contains(&flag) => InBlock::Nil,
            Some(flag) if flag > 1 => InBlock::Commit,
            _ => match self
                .is_in_set(height, text(&answer, "/signed_header/header/validators_hash"))?
            {
                Some(true) => InBlock::Absent,
                Some(false) => InBlock::NotInSet,
                None => InBlock::Unknown,
            },
        }))
    }

    /// `None` if the node has pruned the set.
    fn is_in_set(&mut self, height: i64, hash: &str) -> Result<Option<bool>, String> {
        if let Some((_, is_in)) =
            self.set.as_ref().filter(|(known, _)| !hash.is_empty() && known == hash)
        {
            return Ok(Some(*is_in));
        }
        let mut read = 0;
        for page in 1..=MOST_PAGES {
            let path = format!("/validators?height={height}&per_page=100&page={page}");
            let Some(answer) = self.result(&path)? else { return Ok(None) };
            let validators = list(&answer, "/validators")?;
            read += validators.len();
            let is_in = validators.iter().any(|it| self.is_own(it, "/address"));
            if is_in || i64::try_from(read).unwrap_or(i64::MAX) >= number(&answer, "/total")? {
                self.set = Some((hash.to_owned(), is_in));
                return Ok(Some(is_in));
            }
        }
        Err("its list of validators has no end".to_owned())
    }

    fn is_own(&self, entry: &Value, field: &str) -> bool {
        text(entry, field).eq_ignore_ascii_case(&self.address)
    }

    /// The result of a call; `None` for a height that the node has pruned.
    fn result(&self, path: &str) -> Result<Option<Value>, String> {
        let result = (self.get)(path).and_then(|body| {
            let mut answer: Value = serde_json::from_str(&body)
                .map_err(|why| format!("its answer is no JSON: {why}"))?;
            match answer.get("error").filter(|error| !error.is_null()) {
                Some(error) => Err(error.to_string()),
                None => answer.get_mut("result").map(Value::take).ok_or_else(|| lacks("/result")),
            }
        });
        match result {
            Ok(result) => Ok(Some(result).filter(|result| !result.is_null())),
            Err(why) if PRUNED.iter().any(|part| why.contains(part)) => Ok(None),
            Err(why) => Err(printable(&why, MOST_TEXT)),
        }
    }
}

fn text<'v>(value: &'v Value, path: &str) -> &'v str {
    value.pointer(path).and_then(Value::as_str).unwrap_or_default()
}

/// Long numbers are written as text.
fn number(value: &Value, path: &str) -> Result<i64, String> {
    let found =
        value.pointer(path).and_then(|it| it.as_i64().or_else(|| it.as_str()?.parse().ok()));
    found.ok_or_else(|| lacks(path))
}

fn list<'v>(value: &'v Value, path: &str) -> Result<&'v Vec<Value>, String> {
    value.pointer(path).and_then(Value::as_array).ok_or_else(|| lacks(path))
}

fn lacks(path: &str) -> String {
    format!("its answer is not CometBFT's: it has no {path}")
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use serde_json::json;

    use super::*;

    /// A node with a letter for each height from 1: commit, nil, absent, not in the set (`-`), pruned (`?`). The set has 250
    /// validators, and ours is the last.
    fn node(letters: &str, path: &str) -> Result<String, String> {
        let number = |name: &str| -> usize {
            path.split(['?', '&']).find_map(|it| it.strip_prefix(name)).unwrap().parse().unwrap()
        };
        let letter = || letters.as_bytes()[number("height=") - 1];
        let result = match path.split('?').next().unwrap() {
            "/status" => json!({ "node_info": { "network": "c" }, "sync_info": {
                "latest_block_height": letters.len().to_string(), "earliest_block_height": "2" } }),
            _ if letter() == b'?' => {
                return Err(
                    "HTTP/1.0 500: height 3 is not available, lowest height is 4".to_owned()
                );
            }
            "/commit" => {
                let own = match letter() {
                    b'c' => json!({ "block_id_flag": 2, "validator_address": "AB" }),
                    b'n' => json!({ "block_id_flag": 3, "validator_address": "AB" }),
                    _ => json!({ "block_id_flag": 1, "validator_address": "" }),
                };
                let signatures = [json!({ "block_id_flag": 2, "validator_address": "00" }), own];
                let header = json!({ "validators_hash": if letter() == b'-' { "1" } else { "2" } });
                json!({ "canonical": letter() != b'!',
                        "signed_header": { "header": header, "commit": { "signatures": signatures } } })
            }
            _ => {
                let address = |at| if at == 249 && letter() != b'-' { "AB" } else { "00" };
                let page = (0..250).skip(number("page=") * 100 - 100).take(100);
                let page: Vec<_> = page.map(|at| json!({ "address": address(at) })).collect();
                json!({ "validators": page, "total": "250" })
            }
        };
        Ok(json!({ "result": result }).to_string())
    }

    /// What is noted, as letters from the first height on, how it ends, and what was asked.
    fn compare(
        letters: &str,
        compared: Option<i64>,
        signed: i64,
    ) -> (String, Result<(), String>, Vec<String>) {
        let (asked, mut noted) = (RefCell::new(Vec::new()), String::new());
        let get = |path: &str| {
            asked.borrow_mut().push(path.to_owned());
            node(letters, path)
        };
        let note = |Heights { from, to }, vote: InBlock| {
            if noted.is_empty() {
                noted = format!("{from}:");
            }
            (from..=to).for_each(|_| noted.push(char::from(b"?cna-"[vote as usize])));
        };
        let ended =
            Comparison::new(get, "c".into(), "ab".into()).go_on(compared, Some(signed), note);
        (noted, ended, asked.into_inner())
    }

    #[test]
    fn each_height_is_compared_once_its_commit_is_the_chains() {
        let (noted, ended, asked) = compare("cc?cnaaa--ca", Some(0), 12);
        assert_eq!((noted.as_str(), ended), ("1:?c?cnaaa--c", Ok(())));
        assert!(!asked.contains(&"/commit?height=12".to_owned()), "{asked:?}");
        let sets = asked.iter().filter(|path| path.starts_with("/validators"));
        assert_eq!(sets.count(), 6, "three pages of each of two sets");
        assert_eq!(compare("ccc!cc", Some(2), 6).0, "3:c");
        assert_eq!(compare("ccaac", None, 5).0, "4:a", "the past is not this cluster's");
        assert_eq!(compare("ccaac", Some(4), 5).0, "");
    }

    #[test]
    fn aggregated_commits_tell_precommits_for_the_block_from_nil_ones() {
        let recorded = include_str!("../../tests/fixtures/vectors/berachain-rpc.json");
        let recorded: Value = serde_json::from_str(recorded).unwrap();
        let mut flags = std::collections::BTreeSet::new();
        for block in recorded["heights"].as_array().unwrap() {
            let get = |path: &str| {
                let call = if path.starts_with("/commit") { "commit" } else { "validators" };
                Ok(block[call].to_string())
            };
            let signatures = list(&block["commit"], "/result/signed_header/commit/signatures");
            let validators = list(&block["validators"], "/result/validators");
            for (signature, validator) in signatures.unwrap().iter().zip(validators.unwrap()) {
                let flag = number(signature, "/block_id_flag").unwrap();
                let expected = match flag {
                    4 | 5 => InBlock::Commit,
                    6 | 7 => InBlock::Nil,
                    _ => InBlock::Absent,
                };
                let address = text(validator, "/address").to_owned();
                let mut comparison = Comparison::new(get, String::new(), address);
                assert_eq!(comparison.vote_at(1), Ok(Some(expected)), "flag {flag}");
                flags.insert(flag);
            }
        }
        assert_eq!(Vec::from_iter(flags), [1, 4, 5, 6, 7]);
    }

    #[test]
    fn a_node_that_is_behind_is_told_from_a_chain_that_has_begun_anew() {
        let (noted, ended, _) = compare("cccc", Some(900), 901);
        assert_eq!(
            (noted.as_str(), ended),
            ("", Err("its node is at height 4, and the votes at 901".into()))
        );
        assert_eq!(compare("cccc", Some(900), 4).0, "3:c");
    }

    #[test]
    fn what_is_no_node_of_this_chain_is_said() {
        let other =
            r#"{"result":{"node_info":{"network":"d"},"sync_info":{"latest_block_height":"9"}}}"#;
        for (body, says) in [
            ("<html>", "no JSON"),
            ("[]", "it has no /result"),
            (r#"{"result":{}}"#, "latest_block_height"),
            (r#"{"error":{"message":"busy"}}"#, "busy"),
            (other, "one of chain d"),
        ] {
            let mut comparison =
                Comparison::new(|_: &str| Ok(body.to_owned()), "c".into(), "AB".into());
            let why = comparison.go_on(None, None, |_, _| panic!("{body}")).unwrap_err();
            assert!(why.contains(says), "{why}");
        }
    }
}
