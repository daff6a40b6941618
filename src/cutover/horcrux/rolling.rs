//! Takes one chain out of a Horcrux cluster whose other chains keep signing.
//!
//! The machines restart in turn, each directly after a vote and never as the leader. The next one
//! stops only when all running machines have recorded new votes of the other chains.
//!
//! A leader caches nonces that a restarted follower has forgotten, and a vote that uses one fails. So
//! each restart is followed at once by the election of a machine whose cache is empty.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::{Horcrux, Member};
use crate::cutover::Result;
use crate::cutover::node::NodeFacts;
use crate::cutover::remote::Remote;
use crate::cutover::reply::Fields;
use crate::cutover::request::Signer;
use crate::fs::shell_quote;

/// A chain without a vote in this time is idle, and nothing waits for it.
const MAX_VOTE_AGE_SECS: i64 = 30;
const VOTE_TIMEOUT: Duration = Duration::from_secs(60);

/// The last vote that a machine has recorded for a chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LastVote {
    /// The last height whose precommit was signed.
    pub(super) height: i64,
    pub(super) age_seconds: i64,
}

/// By chain ID. `None` if a cutover has moved the chain's shard.
pub(super) type Votes = BTreeMap<String, Option<LastVote>>;

/// Parses the output of `horcrux_votes`.
pub(super) fn parse_votes(text: &str) -> Votes {
    const PRECOMMIT: i64 = 3;
    let parse = |line: &str| {
        if let Some(chain) = line.strip_prefix("moved ") {
            return Some((chain.to_owned(), None));
        }
        let mut words = line.splitn(4, ' ');
        let mut number = || words.next()?.parse::<i64>().ok();
        let (height, step, age_seconds) = (number()?, number()?, number()?);
        let height = height.saturating_sub((step != PRECOMMIT).into());
        Some((words.next()?.to_owned(), Some(LastVote { height, age_seconds })))
    };
    text.lines().filter_map(parse).collect()
}

/// The highest height and the newest vote of a chain. `None` if a cutover is moving it.
pub(super) fn newest_vote(machines: &[Votes], chain: &str) -> Option<LastVote> {
    let known = machines.iter().filter_map(|votes| votes.get(chain).copied());
    let votes: Vec<LastVote> = known.collect::<Option<_>>()?;
    Some(LastVote {
        height: votes.iter().map(|vote| vote.height).max()?,
        age_seconds: votes.iter().map(|vote| vote.age_seconds).min()?,
    })
}

/// Returns the chains that are voting, and the idle ones.
pub(super) fn split_chains(machines: &[Votes]) -> (BTreeSet<String>, BTreeSet<String>) {
    let age = |chain: &String| newest_vote(machines, chain).map(|vote| vote.age_seconds);
    let served = machines.iter().flat_map(Votes::keys).filter(|chain| age(chain).is_some());
    served.cloned().partition(|chain| age(chain) <= Some(MAX_VOTE_AGE_SECS))
}

/// The index of a machine that has recorded no vote of the chain above `height`.
pub(super) fn lagging(machines: &[Votes], chain: &str, height: i64) -> Option<usize> {
    if machines.iter().any(|votes| votes.get(chain) == Some(&None)) {
        return None;
    }
    let has_voted =
        |votes: &Votes| votes.get(chain).copied().flatten().is_some_and(|it| it.height > height);
    machines.iter().position(|votes| !has_voted(votes))
}

/// Chooses the order of the restarts, and the leaders. Machines are named by their shard IDs.
#[derive(Debug, Default)]
pub(super) struct Rotation<'h> {
    pub(super) remaining: Vec<&'h str>,
    pub(super) done: Vec<&'h str>,
    /// The machines that have led since their last restart.
    pub(super) have_led: BTreeSet<&'h str>,
}

impl<'h> Rotation<'h> {
    /// Takes the machine to restart. A previous leader comes first, so that it can lead again.
    pub(super) fn next(&mut self, leader: Option<&'h str>) -> Option<&'h str> {
        self.have_led.extend(leader);
        let rank = |id: &&str| (Some(*id) == leader, !self.have_led.contains(id));
        let next = self.remaining.iter().copied().min_by_key(rank)?;

        self.remaining.retain(|id| *id != next);
        self.have_led.remove(next);
        self.done.push(next);
        Some(next)
    }

    /// Takes a new leader other than `restarted`. With its shard, it can still sign the moved chain.
    pub(super) fn successor(&mut self, restarted: &str) -> Option<&'h str> {
        let mut all = self.remaining.iter().chain(&self.done).copied();
        let successor = all.find(|id| *id != restarted && !self.have_led.contains(id))?;
        self.have_led.insert(successor);
        Some(successor)
    }
}

pub(in crate::cutover) struct Rolling<'h, 'r> {
    remote: &'h mut Remote<'r>,
    running: Vec<&'h Member>,
    stopped: Vec<&'h Member>,
    /// The other chains that this run has seen voting. One that stops must not count as idle.
    voting: BTreeSet<String>,
}

impl<'h, 'r> Rolling<'h, 'r> {
    pub(in crate::cutover) fn new(remote: &'h mut Remote<'r>, horcrux: &'h Horcrux) -> Self {
        let (running, stopped) = horcrux.0.iter().partition(|member| member.unit.is_running());
        Self { remote, running, stopped, voting: BTreeSet::new() }
    }

    pub(in crate::cutover) fn take_out(mut self, nodes: &[NodeFacts]) -> Result<()> {
        let mut rotation = Rotation::default();
        for member in &self.running {
            let is_done = !member.has_shard() && member.entries_of(nodes).is_empty();
            if is_done { &mut rotation.done } else { &mut rotation.remaining }.push(member.id());
        }

        let warnings = self.idle_warnings()?;
        warnings.lines().for_each(|line| self.remote.note(format_args!("{line}")));

        // A machine that an earlier run has left stopped comes first, or the quorum could be lost.
        for member in std::mem::take(&mut self.stopped) {
            self.restart(member, nodes, None)?;
            self.running.push(member);
            rotation.done.push(member.id());
        }

        self.wait_for_votes()?;
        while !rotation.remaining.is_empty() {
            let leader = self.leader()?;
            let Some(member) = rotation.next(leader).and_then(|id| self.member(id)) else { break };
            if leader == Some(member.id()) {
                self.elect(rotation.successor(member.id()))?;
                self.wait_for_votes()?;
            }

            let successor = leader.and_then(|_| rotation.successor(member.id()));
            if !self.restart(member, nodes, successor)? {
                self.remote.note(format_args!(
                    "WARNING: Horcrux has not elected a new leader, so other chains may miss a vote."
                ));
            }
            self.wait_for_votes()?;
        }
        Ok(())
    }

    /// The same restarts and elections, as commands for the operator.
    pub(in crate::cutover) fn commands(mut self) -> Result<Vec<String>> {
        let request = self.remote.request;
        let command = |member: &Member, election: Option<Vec<String>>| {
            let restart = ["systemctl", "restart", &member.signer.unit].map(str::to_owned).to_vec();
            request.ssh_command(&member.signer.host, [restart].into_iter().chain(election))
        };
        let mut commands: Vec<_> = self.stopped.iter().map(|it| command(it, None)).collect();

        let ids = |members: &[&'h Member]| members.iter().map(|member| member.id()).collect();
        let mut rotation = Rotation {
            remaining: ids(&self.running),
            done: ids(&self.stopped),
            ..Rotation::default()
        };
        let mut leader = self.leader()?;
        while let Some(member) = rotation.next(leader).and_then(|id| self.member(id)) {
            leader = leader.and_then(|_| rotation.successor(member.id()));
            let election = leader.map(|id| self.election(member, id)).transpose()?.flatten();
            commands.push(command(member, election));
        }
        Ok(commands)
    }

    /// The words that elect `id` from the machine of `member`, if its binary is known.
    fn election(&mut self, member: &Member, id: &str) -> Result<Option<Vec<String>>> {
        let reply =
            self.remote.ssh.call(&member.signer.host, &["horcrux_program", member.home()])?;
        let program = Fields(reply.output);
        let (user, binary) = (program.get("user"), program.get("binary"));
        let words = ["runuser", "-u", user, "--", binary, "--home", member.home(), "elect", id];
        Ok((reply.code == 0).then(|| words.map(str::to_owned).to_vec()))
    }

    /// One line for each idle chain. It may have halted, or an earlier run may have stopped its votes.
    pub(in crate::cutover) fn idle_warnings(&mut self) -> Result<String> {
        let (_, mut idle) =
            split_chains(&self.read_votes(&[self.running.as_slice(), &self.stopped].concat())?);
        idle.remove(self.remote.request.chain.as_str());
        Ok(idle
            .iter()
            .map(|chain| format!("WARNING: Horcrux is NOT VOTING on chain {chain}.\n"))
            .collect())
    }

    fn member(&self, id: &str) -> Option<&'h Member> {
        self.running.iter().copied().find(|member| member.id() == id)
    }

    /// Returns whether Horcrux has accepted the election of `leader`.
    fn restart(
        &mut self,
        member: &Member,
        nodes: &[NodeFacts],
        leader: Option<&str>,
    ) -> Result<bool> {
        let Signer { host, unit, .. } = &member.signer;
        let chain = &self.remote.request.chain;
        self.remote.note(format_args!("Restarting Horcrux on {host} without chain {chain}."));

        let arguments = member.move_arguments(chain, nodes);
        let mut words = vec!["restart_without", unit, leader.unwrap_or_default()];
        words.extend(arguments.iter().map(String::as_str));
        self.remote.ssh.run(host, &words).map(|output| output.trim() == "elected")
    }

    /// The leader's shard ID, if Horcrux's binary can tell.
    fn leader(&mut self) -> Result<Option<&'h str>> {
        let Some(member) = self.running.first() else { return Ok(None) };
        let reply =
            self.remote.ssh.call(&member.signer.host, &["horcrux_leader", member.home()])?;
        Ok(self.member(reply.output.trim()).map(Member::id))
    }

    /// If Horcrux refuses, it elects a leader by itself after the stop.
    fn elect(&mut self, id: Option<&str>) -> Result<()> {
        let Some(member) = id.and_then(|id| self.member(id)) else { return Ok(()) };
        let words = ["horcrux_elect", member.home(), member.id()];
        self.remote.ssh.call(&member.signer.host, &words).map(drop)
    }

    /// Waits until each running machine has recorded a new precommit of every other chain.
    pub(in crate::cutover) fn wait_for_votes(&mut self) -> Result<()> {
        let before = self.votes()?;
        self.voting.extend(split_chains(&before).0);
        self.voting.remove(self.remote.request.chain.as_str());
        let heights: Vec<(String, i64)> = (self.voting.iter())
            .map(|chain| (chain.clone(), newest_vote(&before, chain).map_or(0, |vote| vote.height)))
            .collect();
        let first_lagging = |votes: &[Votes]| {
            heights
                .iter()
                .find_map(|(chain, height)| Some((chain, lagging(votes, chain, *height)?)))
        };

        let deadline = Instant::now() + VOTE_TIMEOUT;
        while let Some((chain, index)) = first_lagging(&self.votes()?) {
            if let Some(member) = self.running.get(index).filter(|_| Instant::now() >= deadline) {
                let Signer { host, unit, .. } = &member.signer;
                return Err(format!(
                    "{host}: Horcrux has recorded no vote of chain {chain} for {} s. Check its shard, \
                     and see `journalctl -u {}` there",
                    VOTE_TIMEOUT.as_secs(),
                    shell_quote(unit)
                ));
            }
            self.remote.ssh.pause()?;
        }
        Ok(())
    }

    fn votes(&mut self) -> Result<Vec<Votes>> {
        self.read_votes(&self.running.clone())
    }

    fn read_votes(&mut self, members: &[&Member]) -> Result<Vec<Votes>> {
        let read = |member: &&Member| {
            let words = ["horcrux_votes", member.home(), &member.keys()];
            self.remote.ssh.run(&member.signer.host, &words).map(|text| parse_votes(&text))
        };
        members.iter().map(read).collect()
    }
}
