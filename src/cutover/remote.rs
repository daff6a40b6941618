//! Calls the machines of one cutover, and returns parsed results.

use std::fmt::Arguments;
use std::path::Path;

use super::Result;
use super::cluster::{BeginResult, Cluster, Cosigner, address};
use super::machine::Machine;
use super::marker::{self, Marker};
use super::node::{NodeFacts, NodeReport, NodeSettings};
use super::reply::Fields;
use super::request::{Node, Request, Signer};
use super::ssh::Connections;
use super::states::{self, StateFile, States};
use super::unit::Unit;
use crate::types::PublicKey;

pub(super) struct Remote<'r> {
    pub(super) request: &'r Request,
    pub(super) ssh: Connections,
    pub(super) note: fn(Arguments<'_>),
}

/// Returns a `map_err` adapter that names the machine.
pub(super) fn on(host: &str) -> impl Fn(String) -> String {
    move |error| format!("{host}: {error}")
}

impl Remote<'_> {
    /// Prints progress or a warning.
    pub(super) fn note(&self, line: Arguments<'_>) {
        (self.note)(line);
    }

    pub(super) fn fields(&mut self, host: &str, words: &[&str]) -> Result<Fields> {
        self.ssh.run(host, words).map(Fields)
    }

    pub(super) fn machine(&mut self, host: &str) -> Result<Machine> {
        Ok(Machine::parse(&self.fields(host, &["describe_machine"])?))
    }

    /// The canonical form of a path.
    pub(super) fn resolve(&mut self, host: &str, path: &Path) -> Result<String> {
        let resolved = self.ssh.run(host, &["resolve", ".", &path.to_string_lossy()])?;
        Ok(resolved.trim_end_matches('\n').to_owned())
    }

    pub(super) fn marker(&mut self, node: &Node) -> Result<Option<Marker>> {
        Ok(Marker::parse(&self.ssh.run(&node.host, &["read_marker", &marker::path(node)])?))
    }

    /// Fails if another run has changed the marker.
    pub(super) fn check_marker(&mut self, expected: &Marker) -> Result<()> {
        for node in &self.request.nodes {
            if self.marker(node)?.as_ref() != Some(expected) {
                return Err(
                    "another run of this command has finished or aborted the cutover".into()
                );
            }
        }
        Ok(())
    }

    pub(super) fn write_marker(&mut self, marker: &Marker) -> Result<()> {
        for node in &self.request.nodes {
            self.ssh.run(&node.host, &["write_marker", &marker::path(node), &marker.content()])?;
        }
        Ok(())
    }

    pub(super) fn remove_marker(&mut self) -> Result<()> {
        for node in &self.request.nodes {
            let words = ["remove_marker", &marker::saved_state_path(node), &marker::path(node)];
            self.ssh.run(&node.host, &words)?;
        }
        Ok(())
    }

    /// Fails only if there is no reply.
    pub(super) fn begin(&mut self, host: &str, states: &States) -> Result<BeginResult> {
        let Request { home, chain, program, .. } = self.request;
        let mut words = vec!["begin", home, chain.as_str(), program.name()];
        words.extend(states.0.iter().flat_map(|file| [file.name, &file.content]));
        self.ssh.call(host, &words).map(BeginResult::parse)
    }

    pub(super) fn cosigner(&mut self, host: &str) -> Result<Cosigner> {
        let json = self.ssh.run(host, &["status", &self.request.home])?;
        Cosigner::parse(host, &json, &self.request.chain)
    }

    /// Fails unless the key is staged or active on every cosigner.
    pub(super) fn cluster(&mut self) -> Result<Cluster> {
        let hosts = self.request.cosigners.iter();
        let read = |host: &String| {
            let cosigner = self.cosigner(host)?;
            cosigner.check_staged_or_active().map(|()| cosigner)
        };
        hosts.map(read).collect::<Result<_>>().map(Cluster)
    }

    pub(super) fn node_settings(&mut self, node: &Node) -> Result<NodeSettings> {
        let text = self.ssh.run(&node.host, &["node_settings", &node.directory])?;
        NodeSettings::parse(&text).map_err(on(&node.host))
    }

    pub(super) fn node_facts(&mut self, node: &Node) -> Result<NodeFacts> {
        Ok(NodeFacts::new(node.clone(), self.node_settings(node)?, self.machine(&node.host)?))
    }

    /// Returns `None` if the node's RPC is off, or does not answer.
    pub(super) fn node_report(&mut self, facts: &NodeFacts) -> Result<Option<NodeReport>> {
        let Some(at) = facts.settings.rpc_address() else { return Ok(None) };
        let words = ["node_status", at.host(), &at.port().to_string()];
        Ok(NodeReport::parse(&self.ssh.run(&facts.node.host, &words)?))
    }

    /// The state of a restarted node. It is empty unless the file is that of the validator's key.
    pub(super) fn node_states(&mut self, signer: &Signer, key: &PublicKey) -> Result<States> {
        let content = self.ssh.call(&signer.host, &["read_state", &signer.file])?.output;
        let file = StateFile::parse(states::STATE_NAME, content, self.request, key);
        Ok(States(file.into_iter().collect()))
    }

    /// Whether the node's key file holds the validator's key.
    pub(super) fn has_key(&mut self, node: &Node, key: &PublicKey) -> Result<bool> {
        Ok(self.ssh.call(&node.host, &["has_key", &node.directory, &address(key)])?.code == 0)
    }

    /// Stops and disables the node of `--node-unit`. It may be waiting for a signer at `laddr`, by
    /// default at the address in its settings.
    pub(super) fn stop_node(
        &mut self,
        (node, signer): (&Node, &Signer),
        key: &PublicKey,
        laddr: Option<&str>,
    ) -> Result<()> {
        let (chain, settings) = (self.request.chain.as_str(), self.node_settings(node)?);
        let laddr = laddr.unwrap_or(settings.laddr());
        self.ssh
            .run(&node.host, &["stop_node", &signer.unit, chain, laddr, &key.base64()])
            .map(drop)
    }

    pub(super) fn unit_state(&mut self, signer: &Signer) -> Result<Unit> {
        self.unit(signer, "unit_state")
    }

    pub(super) fn describe_unit(&mut self, signer: &Signer) -> Result<Unit> {
        self.unit(signer, "describe_unit")
    }

    fn unit(&mut self, signer: &Signer, function: &str) -> Result<Unit> {
        let properties = self.fields(&signer.host, &[function, &signer.unit])?;
        Ok(Unit { name: signer.unit.clone(), properties })
    }

    /// For a node that was started early, the higher of its own state and the saved one.
    pub(super) fn states(&mut self, key: &PublicKey) -> Result<States> {
        let states = self.states_of(&self.request.signers, key);
        let Some((node, _)) =
            self.request.signing_node().filter(|(it, _)| self.ssh.is_open(&it.host))
        else {
            return states;
        };
        let Some(saved) = self.saved_state(node, key)? else { return states };

        let path = marker::saved_state_path(node);
        let states =
            states.map_err(|error| format!("{error}. Its earlier content is in {path}"))?;
        Ok(if saved.last() > states.last() { saved } else { states })
    }

    /// The state that a node had before it was started early.
    pub(super) fn saved_state(&mut self, node: &Node, key: &PublicKey) -> Result<Option<States>> {
        let path = marker::saved_state_path(node);
        let content = self.ssh.run(&node.host, &["read_saved_state", &path])?;
        if content.is_empty() {
            return Ok(None);
        }
        let file = StateFile::parse(states::STATE_NAME, content, self.request, key);
        Ok(Some(States(vec![file.map_err(|error| format!("{}: {path} {error}", node.host))?])))
    }

    pub(super) fn states_of(&mut self, signers: &[Signer], key: &PublicKey) -> Result<States> {
        let request = self.request;
        let mut files = Vec::new();
        for signer @ Signer { host, .. } in signers {
            for (name, path) in states::paths(request.program, signer) {
                let content = self.ssh.run(host, &["read_state", &path])?;
                let file = StateFile::parse(name, content, request, key);
                files.push(file.map_err(|error| format!("{host}: {path} {error}"))?);
            }
        }
        Ok(States(files))
    }
}
