//! The verdict on the disk of a home directory. A start and every command that writes act on the
//! same verdict.
//!
//! The main evidence is the [boot record], which survives a restore of the disk but not a reboot.
//!
//! [boot record]: crate::watermark::BootRecord

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::types::ChainId;
use crate::watermark::Unproven;

/// What this machine knows about the disk of a home directory, before anything is written to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskVerdict {
    /// A boot record of this boot proves that the disk has every write.
    Current,
    /// Nothing proves the disk and nothing contradicts it, as after a reboot.
    Unverified {
        /// The chains with which a standalone signer has nevertheless started in this boot.
        except: BTreeSet<ChainId>,
    },
    /// The state was recreated empty, or the watermark of a served chain cannot be read.
    Lost,
    /// The disk has lost writes.
    RolledBack(Rollback),
}

/// How a rollback is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rollback {
    /// An earlier start or command has recorded it, and no state recovery has ended since.
    Recorded,
    /// A boot record contradicts the disk.
    Contradicted(Unproven),
    /// These watermarks of a standalone signer are stale. Each stays stale until it is raised.
    Watermarks(BTreeMap<ChainId, Unproven>),
}

impl DiskVerdict {
    /// Whether the watermark of a chain is known to have every write.
    pub fn proves(&self, chain: &ChainId) -> bool {
        match self {
            Self::Current => true,
            Self::Unverified { except } => except.contains(chain),
            Self::Lost | Self::RolledBack(_) => false,
        }
    }
}

impl fmt::Display for Rollback {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recorded => f.write_str(
                "an earlier start or command found that the disk was rolled back or that a copy of \
                 this home directory has run, and state recovery has not completed since",
            ),
            Self::Contradicted(reason) => reason.fmt(f),
            Self::Watermarks(chains) => {
                let chains: Vec<&str> = chains.keys().map(ChainId::as_str).collect();
                write!(f, "stale watermarks: {}", chains.join(", "))
            }
        }
    }
}
