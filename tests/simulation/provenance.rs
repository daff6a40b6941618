//! Shows the cluster's own votes to the chain check, as if an RPC had reported them. The chain
//! check must never judge one of them foreign.
//!
//! The chain check concludes that another signer made a vote when enough cosigners deny having
//! taken part. An equivocating member denies every vote.

use std::collections::BTreeMap;

use cosigner::privval::{Fields, VoteEncoding};
use cosigner::types::MemberId;
use cosigner_core::provenance::{Claim, Provenance, Statement, Testimony, judge};

use super::keys::chain;
use super::world::{Process, World};

impl World {
    /// Examines a new vote and an earlier one, without consuming the schedule's random numbers.
    pub fn replay_after(&mut self, fields: &Fields) {
        self.own_votes.push(fields.clone());
        let count = self.own_votes.len();
        // A multiplicative hash of the count picks the earlier vote.
        let earlier = self.own_votes[count.wrapping_mul(0x9e37_79b9) / 7 % count].clone();
        self.examine(fields);
        self.examine(&earlier);
    }

    pub fn replay_all(&mut self) {
        for fields in std::mem::take(&mut self.own_votes) {
            self.examine(&fields);
        }
    }

    /// Collects each cosigner's statement about the vote, and judges the vote as each of them
    /// would.
    fn examine(&mut self, fields: &Fields) {
        let claim = Claim::Vote(fields.clone(), VoteEncoding::Standard);
        let statement = |process: &Process| {
            let mut statement = process.engine.testify(chain(), &claim)?;
            if self.oracle.is_equivocating(process.member) {
                statement.testimony = Testimony::Denied;
            }
            Some((process.member, statement))
        };
        // A second process of the same member is a second signer, which the check may rightly
        // detect.
        let is_single = |process: &&Process| {
            self.processes.values().filter(|other| other.member == process.member).count() == 1
        };
        let all: BTreeMap<MemberId, Statement> =
            self.processes.values().filter(is_single).filter_map(statement).collect();

        let finds_foreign = |(requester, own): (&MemberId, &Statement)| {
            let mut others = all.clone();
            others.remove(requester);
            judge(own, &others) == Provenance::Foreign
        };
        self.stats.examined += 1;
        self.stats.denials +=
            all.values().filter(|answer| answer.testimony == Testimony::Denied).count() as u64;
        if all.iter().any(finds_foreign) {
            let testimonies: Vec<_> =
                all.iter().map(|(member, answer)| (member.get(), answer.testimony)).collect();
            self.report_violation(
                format!("no own vote is judged foreign: {testimonies:?}"),
                Some(fields.hrs().to_string()),
            );
        }
    }
}
