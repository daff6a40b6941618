//! Values for the unit tests and the fuzzer.

#![allow(clippy::unwrap_used, reason = "this is test code")]

use cosigner_monitor::{BlockVote, LatestBlocks};

use super::request::{Node, Program, Request, Signer};
use super::states::{StateFile, States};
use crate::types::{ChainId, Height, Hrs, Round, Step};

pub(super) fn request(program: Program) -> Request {
    let node = Node { host: "root@node".into(), directory: "my gaia".into() };
    let remote =
        |host: &str| Signer { host: host.into(), unit: "kms".into(), file: "s.json".into() };
    Request {
        chain: ChainId::new("c-1").unwrap(),
        cosigners: vec!["root@cosigner".into()],
        signers: match program {
            Program::Cometbft => vec![node.as_signer("gaiad".into())],
            _ => vec![remote("a"), remote("b")],
        },
        nodes: vec![node],
        program,
        keeps_key: false,
        watch_seconds: None,
        direct_laddr: None,
        home: "/var/lib/cosigner".into(),
        uses_sudo: false,
        vote_timeout: None,
    }
}

pub(super) fn states(heights: &[i64]) -> States {
    let file = |height: &i64| {
        let (round, step) = (Round::new(0).unwrap(), Step::Precommit);
        let last = Some(Hrs { height: Height::new(*height).unwrap(), round, step });
        StateFile { name: "state", content: height.to_string(), last }
    };
    States(heights.iter().map(file).collect())
}

pub(super) const fn blocks(vote: BlockVote, height: i64, in_a_row: u64) -> Option<LatestBlocks> {
    Some(LatestBlocks { vote, height, in_a_row, age_seconds: 0, is_from_history: false })
}
