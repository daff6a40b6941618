//! Takes the chain away from the old signer, and says where its keys are.

use std::fmt::Write as _;
use std::path::PathBuf;

use super::Result;
use super::cluster::address;
use super::horcrux::{self, Horcrux, Rolling};
use super::node::NodeFacts;
use super::remote::{Remote, on};
use super::reply::Fields;
use super::request::Signer;
use crate::types::PublicKey;

pub(super) enum OldSigner {
    /// The node, with its own key file.
    Node,
    /// Processes that serve only this chain. Each key file comes with its host.
    Dedicated {
        key_files: Vec<(String, PathBuf)>,
    },
    Horcrux(Horcrux),
}

impl OldSigner {
    /// The Horcrux cluster, if its processes must keep running.
    pub(super) fn shared(&self) -> Option<&Horcrux> {
        match self {
            Self::Horcrux(horcrux) if horcrux.serves_other_chains() => Some(horcrux),
            _ => None,
        }
    }

    pub(super) fn retire(
        &self,
        remote: &mut Remote<'_>,
        nodes: &[NodeFacts],
        key: &PublicKey,
    ) -> Result<()> {
        if let Some(horcrux) = self.shared() {
            return Rolling::new(remote, horcrux).take_out(nodes);
        }

        remote.note(format_args!("Stopping and disabling the old signer."));
        if let Some(node) = remote.request.signing_node() {
            return remote.stop_node(node, key, None);
        }

        let chain = remote.request.chain.as_str();
        for signer @ Signer { host, unit, .. } in &remote.request.signers {
            // A masked standby has no settings to show that it serves only this chain.
            if remote.unit_state(signer)?.is_masked() {
                remote.ssh.run(host, &["disable_unit", unit])?;
            } else {
                remote.ssh.run(host, &["block_unit", unit, chain])?;
            }
        }

        if let Self::Horcrux(horcrux) = self {
            for member in &horcrux.0 {
                let arguments = member.move_arguments(&remote.request.chain, nodes);
                let mut words = vec!["move_shard"];
                words.extend(arguments.iter().map(String::as_str));
                remote.ssh.run(&member.signer.host, &words)?;
            }
        }
        Ok(())
    }

    pub(super) fn check_retired(&self, remote: &mut Remote<'_>) -> Result<()> {
        let Some(horcrux) = self.shared() else {
            return remote.request.signers.iter().try_for_each(|signer| {
                remote.unit_state(signer)?.check_stopped().map_err(on(&signer.host))
            });
        };

        for member in &horcrux.0 {
            if let Some(shard) = horcrux::shards(remote, member)?.all("kept").next() {
                return Err(format!(
                    "{}: Horcrux can sign with {shard}. Stop it, move that file away, and start it",
                    member.signer.host
                ));
            }
        }
        Ok(())
    }

    /// One line for each copy of the key that the old signer has used.
    pub(super) fn describe_keys(&self, remote: &mut Remote<'_>, key: &PublicKey) -> Result<String> {
        let mut text = String::new();
        match self {
            Self::Node => {
                for node in &remote.request.nodes {
                    let words = ["describe_node_key", &node.directory, &address(key)];
                    text += &key_lines(&node.host, &remote.fields(&node.host, &words)?);
                }
            }
            Self::Dedicated { key_files } => {
                for (host, file) in key_files {
                    // Writing to a String does not fail.
                    let _ = writeln!(text, "  {host}:{} ({MAY_BE_SHARED})", file.display());
                }
            }
            Self::Horcrux(horcrux) => {
                for member in &horcrux.0 {
                    text += &key_lines(&member.signer.host, &horcrux::shards(remote, member)?);
                }
            }
        }
        Ok(text)
    }
}

const MAY_BE_SHARED: &str = "left in place, because another chain's signer may use it";

fn key_lines(host: &str, files: &Fields) -> String {
    let kinds = [
        ("moved", "moved there"),
        ("target", MAY_BE_SHARED),
        ("kept", "STILL IN PLACE, where the old signer could use it"),
    ];
    let lines = kinds.into_iter().flat_map(|(kind, remark)| {
        files.all(kind).map(move |file| format!("  {host}:{file} ({remark})\n"))
    });
    lines.collect()
}
