//! What the disk of a node alone has forgotten, and what its operator is told to do (I8).

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;

use tracing::warn;

use crate::fs::shell;
use crate::home::{Home, note_lost_writes};
use crate::types::ChainId;
use crate::watermark::Unproven;

/// What a disk has forgotten since this machine booted.
#[derive(Debug)]
pub struct LostWrites {
    pub(super) home: PathBuf,
    pub(super) chains: BTreeMap<ChainId, Unproven>,
}

impl LostWrites {
    pub fn concerns(&self, chain: &ChainId) -> bool {
        self.chains.contains_key(chain)
    }

    /// Notes them on that disk: it is refused after a reboot, too.
    pub(super) fn note(&self, home: &Home) {
        let lost = self.chains.values().filter_map(|why| match why {
            Unproven::Gone { name, witness } | Unproven::Lower { name, witness, .. } => {
                Some((name.clone(), *witness))
            }
            _ => None,
        });
        let lost: BTreeMap<String, u64> = lost.collect();
        if !lost.is_empty()
            && let Err(why) = note_lost_writes(home, lost)
        {
            warn!(%why, "after a reboot, nothing will know that this disk has gone back in time");
        }
    }
}

/// The remedy is in full, and for every chain: raised one by one, none of them signs before all are.
impl fmt::Display for LostWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let home = shell(&self.home.display().to_string());
        write!(
            f,
            "this disk has gone back in time. What was signed since is forgotten, and signing on would be a double sign. Run \
             for each of these chains, with a height H that it has not reached:"
        )?;
        for (chain, why) in &self.chains {
            // No count of writes is told: that of a note on the disk is only an upper bound.
            let (verb, why) = match why {
                Unproven::Gone { .. } => ("init", "its watermark cannot be read"),
                _ => ("raise", "its watermark may be older than what was signed"),
            };
            let chain = shell(chain.as_str());
            write!(
                f,
                "\n  cosigner state {verb} --home {home} --chain-id {chain} --height H   ({why})"
            )?;
        }
        write!(
            f,
            "\nA ceiling that was set since is forgotten, too: set it again. If another signer has one of these chains now, \
             because it has taken over or has not stopped yet, take that chain out of cosigner.toml. Then start this cosigner"
        )
    }
}
