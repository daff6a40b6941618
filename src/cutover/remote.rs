//! Reads the machines of one cutover, and returns parsed results.

use super::Result;
use super::cluster::{Cluster, Cosigner};
use super::machine::Machine;
use super::marker;
use super::node::{NodeReport, NodeSettings};
use super::reply::Fields;
use super::request::{Node, Request, Signer};
use super::ssh::Connections;
use super::states::{self, StateFile, States};
use super::unit::Unit;
use crate::types::PublicKey;

pub(super) struct Remote<'r> {
    pub(super) request: &'r Request,
    pub(super) ssh: Connections,
}

/// Returns a `map_err` adapter that names the machine.
pub(super) fn on(host: &str) -> impl Fn(String) -> String {
    move |error| format!("{host}: {error}")
}

impl Remote<'_> {
    pub(super) fn fields(&mut self, host: &str, words: &[&str]) -> Result<Fields> {
        self.ssh.run(host, words).map(Fields)
    }

    pub(super) fn machine(&mut self, host: &str) -> Result<Machine> {
        Ok(Machine::parse(&self.fields(host, &["describe_machine"])?))
    }

    pub(super) fn marker(&mut self, node: &Node) -> Result<Option<String>> {
        let text = self.ssh.run(&node.host, &["read_marker", &marker::path(node)])?;
        Ok(Some(text.trim_end_matches('\n').to_owned()).filter(|text| !text.is_empty()))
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

    /// Returns `None` if the node's RPC is off, or does not answer.
    pub(super) fn node_report(
        &mut self,
        node: &Node,
        settings: &NodeSettings,
    ) -> Result<Option<NodeReport>> {
        let Some(at) = settings.rpc_address() else { return Ok(None) };
        let response =
            self.ssh.run(&node.host, &["node_status", at.host(), &at.port().to_string()]);
        Ok(NodeReport::parse(&response?))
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

    pub(super) fn states(&mut self, key: &PublicKey) -> Result<States> {
        let request = self.request;
        let mut files = Vec::new();
        for signer @ Signer { host, .. } in &request.signers {
            for (name, path) in states::paths(request.program, signer) {
                let content = self.ssh.run(host, &["read_state", &path])?;
                let file = StateFile::parse(name, content, request, key);
                files.push(file.map_err(|error| format!("{host}: {path} {error}"))?);
            }
        }
        Ok(States(files))
    }
}
