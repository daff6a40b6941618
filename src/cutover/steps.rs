//! Carries out the steps of a plan.

use std::fmt::Arguments;
use std::time::Instant;

use cosigner_home::config::Network;
use cosigner_net::node::Address;
use serde::Deserialize;

use super::cluster::address;
use super::plan::Step;
use super::remote::{Remote, on};
use super::request::{Node, Signer};
use super::states::States;
use super::{Result, marker};
use crate::types::PublicKey;

pub(super) struct Steps<'s, 'r> {
    pub(super) remote: &'s mut Remote<'r>,
    pub(super) key: &'s PublicKey,
    pub(super) note: fn(Arguments<'_>),
    /// The address for the node, unless an earlier run has set it.
    pub(super) laddr: Option<Address>,
    /// Only the watch provides this.
    pub(super) final_states: Option<States>,
}

#[derive(Default, Deserialize)]
struct BeginResult {
    state: String,
    message: String,
}

impl Steps<'_, '_> {
    pub(super) fn run(&mut self, step: Step) -> Result<()> {
        let request = self.remote.request;
        match step {
            Step::WriteMarker => self.on_nodes(|node| {
                vec!["write_marker".into(), marker::path(node), marker::content(request)]
            }),
            Step::StopSigners => {
                (self.note)(format_args!("Stopping and disabling the old signer."));
                self.on_signers("disable_unit")
            }
            Step::Watch => self.watch(),
            Step::SetLaddr => self.laddr.take().map_or(Ok(()), |laddr| {
                self.on_nodes(|node| {
                    vec!["set_laddr".into(), node.directory.clone(), laddr.to_string()]
                })
            }),
            Step::Activate => self.activate(),
            Step::MoveKey => {
                let network = Network::find(&request.chain);
                if request.keeps_key || network.is_some_and(|it| it.node_needs_key_file) {
                    return Ok(());
                }
                let address = address(self.key);
                self.on_nodes(|node| {
                    vec!["move_key".into(), node.directory.clone(), address.clone()]
                })
            }
            Step::StartNode => {
                (self.note)(format_args!("Starting the node."));
                self.on_signers("enable_unit")
            }
            Step::RemoveMarker => {
                self.on_nodes(|node| vec!["remove_marker".into(), marker::path(node)])
            }
        }
    }

    fn on_nodes(&mut self, words: impl Fn(&Node) -> Vec<String>) -> Result<()> {
        for node in &self.remote.request.nodes {
            let words = words(node);
            self.remote
                .ssh
                .run(&node.host, &words.iter().map(String::as_str).collect::<Vec<_>>())?;
        }
        Ok(())
    }

    fn on_signers(&mut self, function: &str) -> Result<()> {
        for Signer { host, unit, .. } in &self.remote.request.signers {
            self.remote.ssh.run(host, &[function, unit])?;
        }
        Ok(())
    }

    fn check_stopped(&mut self) -> Result<()> {
        for signer in &self.remote.request.signers {
            self.remote.unit_state(signer)?.check_stopped().map_err(on(&signer.host))?;
        }
        Ok(())
    }

    fn watch(&mut self) -> Result<()> {
        self.check_stopped()?;
        let states = self.remote.states(self.key)?;
        let deadline = Instant::now() + self.remote.request.watch();
        while Instant::now() < deadline {
            self.remote.ssh.pause()?;
        }
        if self.remote.states(self.key)? != states {
            return Err(
                "the old signer is STILL SIGNING. The stopped units may belong to something else"
                    .into(),
            );
        }
        self.check_stopped()?;
        self.final_states = Some(states);
        Ok(())
    }

    fn activate(&mut self) -> Result<()> {
        let request = self.remote.request;
        let states = self.final_states.take().ok_or("the old signer's state was not watched")?;
        let mut begin =
            vec!["begin", &request.home, request.chain.as_str(), request.program.name()];
        begin.extend(states.0.iter().flat_map(|file| [file.name, &file.content]));

        for host in &request.cosigners {
            self.remote.cosigner(host)?.check_staged_or_active()?;
            let reply = self.remote.ssh.call(host, &begin)?;
            let result: BeginResult = serde_json::from_str(&reply.output).unwrap_or_default();
            if reply.code != 0 {
                return Err(format!("{host}: begin failed. {}", result.message));
            }
            (self.note)(format_args!("{host} has approved."));
            if result.state == "done" {
                return Ok(());
            }
        }
        Err("the key is not active yet. See `cosigner status`".into())
    }
}
