//! Everything that is checked before the first change.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cosigner_home::config::Network;
use cosigner_net::node::Address;

use super::cluster::{Cluster, address};
use super::evidence::Evidence;
use super::horcrux::{self, Rolling};
use super::node::{NodeFacts, local_socket, parse_laddr};
use super::old_signer::OldSigner;
use super::relays::{self, Relay};
use super::remote::{Remote, on};
use super::request::{Node, Program, Signer};
use super::settings::SignerSettings;
use super::states::States;
use super::{Goal, Result};
use crate::types::{PublicKey, Step};

/// How long cosigners that have just started may need to read a block, besides the watch.
const BLOCK_TIMEOUT: Duration = Duration::from_secs(3);

/// What the checks have found.
pub(super) struct Setup {
    pub(super) cluster: Cluster,
    pub(super) key: PublicKey,
    pub(super) nodes: Vec<NodeFacts>,
    pub(super) old_signer: OldSigner,
    /// The address for a node with its own key file, unless an earlier run has set it.
    pub(super) laddr: Option<Address>,
    pub(super) is_rerun: bool,
}

pub(super) struct Checks<'c, 'r> {
    pub(super) remote: &'c mut Remote<'r>,
    pub(super) key: PublicKey,
    /// Whether every node has the marker. The old signer and its node may then be stopped.
    pub(super) is_rerun: bool,
}

impl Checks<'_, '_> {
    pub(super) fn staged(mut self, cluster: Cluster) -> Result<Setup> {
        let request = self.remote.request;
        cluster.check_ready()?;
        let relays = self.relays(&cluster)?;
        let mut nodes = self.nodes()?;

        let mut laddr = None;
        let old_signer =
            if let Some(((_, signer), node)) = request.signing_node().zip(nodes.first()) {
                let address = relays::common_laddr(request.direct_laddr.as_deref(), &relays)?;
                self.signing_node(node, signer, &address)?;
                relays.iter().try_for_each(|relay| relay.check_runs_beside(node))?;
                laddr = Some(address);
                OldSigner::Node
            } else {
                match &request.direct_laddr {
                    Some(laddr) => nodes
                        .iter()
                        .try_for_each(|node| node.check_listens_at(&parse_laddr(laddr)?))?,
                    None => relays::assign(&relays, &mut nodes)?,
                }
                self.remote_signers(&cluster, &nodes)?
            };

        for signer in &request.signers {
            self.remote.ssh.run(&signer.host, &["check_can_change_units"])?;
        }
        let states = self.remote.states(&self.key)?;
        self.confirm_key(&cluster, &nodes, &states)?;
        if !self.is_rerun {
            if let Some(horcrux) = old_signer.shared() {
                Rolling::new(self.remote, horcrux).wait_for_votes()?;
            }
            self.wait_for_signature()?;
        }
        Ok(Setup { cluster, key: self.key, nodes, old_signer, laddr, is_rerun: self.is_rerun })
    }

    pub(super) fn active(mut self, cluster: Cluster, goal: Goal) -> Result<Setup> {
        let request = self.remote.request;
        let nodes = self.nodes()?;
        let old_signer = match request.program {
            Program::Cometbft => OldSigner::Node,
            Program::Horcrux => OldSigner::Horcrux(horcrux::read(self.remote)?),
            // The operator may have deleted the settings by now.
            _ => self.dedicated(&[])?,
        };

        // The steps deal with a node that this cutover has restarted.
        let is_restarted =
            self.is_rerun && goal == Goal::CutOver && request.signing_node().is_some();
        if !is_restarted && nodes.iter().any(|node| node.settings.laddr().is_empty()) {
            return Err(
                "the node has no priv_validator_laddr, so it signs with its own key file".into()
            );
        }
        if request.signing_node().is_none() {
            old_signer.check_retired(self.remote)?;
        }
        Ok(Setup {
            cluster,
            key: self.key,
            nodes,
            old_signer,
            laddr: None,
            is_rerun: self.is_rerun,
        })
    }

    fn relays(&mut self, cluster: &Cluster) -> Result<Vec<Relay>> {
        let request = self.remote.request;
        let mut found = Vec::new();
        for cosigner in &cluster.0 {
            // `doctor` also fails for problems that do not prevent a cutover.
            let json = self.remote.ssh.call(&cosigner.host, &["doctor", &request.home])?.output;
            let is_direct = request.direct_laddr.is_some();
            found.extend(relays::verified(cosigner, &json, &request.chain, is_direct)?);
        }
        found.sort();
        found.dedup();
        Ok(found.into_iter().filter(|_| request.direct_laddr.is_none()).collect())
    }

    fn nodes(&mut self) -> Result<Vec<NodeFacts>> {
        let nodes = self.remote.request.nodes.iter();
        nodes.map(|node| self.remote.node_facts(node)).collect()
    }

    fn signing_node(&mut self, facts: &NodeFacts, signer: &Signer, laddr: &Address) -> Result<()> {
        let request = self.remote.request;
        let NodeFacts { node: Node { host, directory }, settings, machine, .. } = facts;
        if let Some(Network { name, laddr_setting: Some(setting), .. }) =
            Network::find(&request.chain)
        {
            return Err(format!(
                "a {name} node takes priv_validator_laddr from {setting}. Cut over by hand"
            ));
        }
        settings.check_can_switch(laddr).map_err(on(host))?;
        // An earlier run has checked the files, and may have moved the key.
        if !self.is_rerun {
            self.remote.ssh.run(host, &["check_node_files", directory, &address(&self.key)])?;
        }
        if request.moves_key() {
            self.remote.ssh.run(host, &["check_key_can_move", directory])?;
        }

        let unit = self.remote.describe_unit(signer)?;
        unit.check_can_restart().map_err(on(host))?;
        let user = self.remote.ssh.run(host, &["data_user", &signer.unit, directory])?;
        if !self.is_rerun && !machine.has_network_namespace(user.trim()) {
            return Err(format!(
                "{host}: unit {} is not this node, or runs it in a container. One of its \
                 processes must have a file open in {directory}/data and use this machine's network. \
                 Check the names, or cut over by hand",
                signer.unit
            ));
        }
        if let Some(dependents) = unit.dependents() {
            self.remote.note(format_args!(
                "WARNING: systemd stops {dependents} with the node. Start that again afterwards."
            ));
        }

        if self.is_rerun && !settings.laddr().is_empty() {
            return Ok(());
        }
        if let Address::Unix(path) = laddr {
            self.remote.ssh.run(host, &["check_socket_is_free", &path.to_string_lossy()])?;
        } else if machine.is_in_use(local_socket(laddr, machine)?) {
            return Err(format!(
                "{laddr} is in use, possibly by another node. See `relay init --node`"
            ));
        }
        Ok(())
    }

    fn remote_signers(&mut self, cluster: &Cluster, nodes: &[NodeFacts]) -> Result<OldSigner> {
        let request = self.remote.request;
        let mut inspected = Vec::new();
        let mut is_any_running = false;
        for signer @ Signer { host, unit: name, .. } in &request.signers {
            let unit = self.remote.describe_unit(signer)?;
            unit.check_can_block().map_err(on(host))?;
            is_any_running |= unit.is_running();
            // Only a process shows the settings of some units. The first run has checked those.
            if unit.is_running() || !(self.is_rerun || unit.is_masked()) {
                inspected.push(signer);
            }

            let mut words = vec!["data_user", name];
            words.extend(request.nodes.iter().map(|node| node.directory.as_str()));
            if !self.remote.ssh.run(host, &words)?.is_empty() {
                return Err(format!(
                    "{host}: unit {name} runs the node. Name the signer's own unit"
                ));
            }
        }
        if !self.is_rerun && !is_any_running {
            return Err("none of the old signer's units is running. Check their names".into());
        }

        let old_signer = match request.program {
            Program::Horcrux => self.horcrux(cluster, nodes)?,
            _ => self.dedicated(&inspected)?,
        };
        if nodes.len() < cluster.paths() {
            self.remote
                .note(format_args!("WARNING: the cosigners dial more nodes than --node names."));
        }
        Ok(old_signer)
    }

    fn horcrux(&mut self, cluster: &Cluster, nodes: &[NodeFacts]) -> Result<OldSigner> {
        let horcrux = horcrux::read(self.remote)?;
        horcrux.check(nodes, cluster.paths(), self.is_rerun)?;

        for member in &horcrux.0 {
            let chain = self.remote.request.chain.as_str();
            let words = ["check_shard_can_move", member.home(), &member.keys(), chain];
            self.remote.ssh.run(&member.signer.host, &words)?;
        }
        Ok(OldSigner::Horcrux(horcrux))
    }

    /// Only the `inspected` signers must pass their checks.
    fn dedicated(&mut self, inspected: &[&Signer]) -> Result<OldSigner> {
        let mut key_files = Vec::new();
        for signer @ Signer { host, .. } in &self.remote.request.signers {
            match self.check_dedicated(signer) {
                Ok(files) => key_files.extend(files.into_iter().map(|file| (host.clone(), file))),
                Err(error) if inspected.contains(&signer) || !self.remote.ssh.is_open(host) => {
                    return Err(error);
                }
                Err(_) => {}
            }
        }
        Ok(OldSigner::Dedicated { key_files })
    }

    /// Checks that the unit serves only this chain, and keeps its state in the named file. Returns its
    /// key files.
    fn check_dedicated(&mut self, signer: &Signer) -> Result<Vec<PathBuf>> {
        let Signer { host, unit, file } = signer;
        let settings = self.signer_settings(signer)?;
        settings.check_serves_only(&self.remote.request.chain, unit).map_err(on(host))?;

        let named = self.remote.resolve(host, Path::new(file))?;
        for own in &settings.state_files {
            let own = self.remote.resolve(host, own)?;
            if own != named {
                return Err(format!(
                    "{host}: unit {unit} keeps its state in {own}, not in {named}"
                ));
            }
        }
        Ok(settings.key_files)
    }

    fn signer_settings(&mut self, Signer { host, unit, .. }: &Signer) -> Result<SignerSettings> {
        let request = self.remote.request;
        let function = format!("{}_settings", request.program.name());
        let fields = self.remote.fields(host, &[&function, unit])?;
        match request.program {
            Program::Tmkms => {
                SignerSettings::from_tmkms(&fields.0, &request.chain).map_err(on(host))
            }
            Program::Kms => Ok(SignerSettings::from_kms(&fields, &request.chain)),
            _ => Ok(SignerSettings::from_cometkms(&fields, &request.chain)),
        }
    }

    fn confirm_key(
        &mut self,
        cluster: &Cluster,
        nodes: &[NodeFacts],
        states: &States,
    ) -> Result<()> {
        let request = self.remote.request;
        let mut reports = Vec::new();
        for node in nodes {
            let Some(report) = self.remote.node_report(node)? else { continue };
            report.check(&request.chain, &self.key).map_err(on(&node.node.host))?;
            reports.push(report);
        }
        // The first run has done the rest, while the validator was voting.
        if self.is_rerun {
            return Ok(());
        }

        let mut evidence = Evidence {
            has_rpc: cluster.shows_blocks(),
            blocks: None,
            node_height: reports.iter().filter_map(|report| report.height).max(),
            is_confirmed_by_node: request.signing_node().is_some() || !reports.is_empty(),
            state_height: states.height(),
        };
        let deadline = Instant::now() + request.watch() + BLOCK_TIMEOUT;
        loop {
            evidence.blocks = self.remote.cluster()?.latest_blocks().cloned();
            match evidence.check(&address(&self.key), request.watch()) {
                Err(error) if !evidence.has_rpc || Instant::now() >= deadline => return Err(error),
                Err(_) => self.remote.ssh.pause()?,
                Ok(()) => break,
            }
        }

        if !evidence.has_rpc {
            let height =
                if evidence.node_height.is_none() { "the state's height and " } else { "" };
            self.remote.note(format_args!(
                "WARNING: the cosigners have no `rpc` or are too old, so {height}the blocks cannot \
                 be checked."
            ));
        }
        Ok(())
    }

    /// This is the last check, so that the stop comes directly after a vote.
    fn wait_for_signature(&mut self) -> Result<()> {
        let watch = self.remote.request.watch();
        let before = self.remote.states(&self.key)?.last();
        let deadline = Instant::now() + watch;
        loop {
            self.remote.ssh.pause()?;
            let is_late = Instant::now() >= deadline;
            let last = self.remote.states(&self.key)?.last().filter(|last| Some(*last) > before);
            match last {
                Some(last) if is_late || last.step == Step::Precommit => return Ok(()),
                None if is_late => {
                    return Err(format!(
                        "the old signer has not signed for {} s. Check the paths, raise --watch, \
                         or cut over by hand",
                        watch.as_secs()
                    ));
                }
                _ => {}
            }
        }
    }
}
