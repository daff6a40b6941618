//! `begin`: chooses the state from which a running cosigner is asked to activate a key (I2). That
//! cosigner makes the remaining checks, in [`cosigner_engine::key_state`].

use cosigner_core::types::{ChainId, Height, PublicKey};
use cosigner_core::watermark::{Mark, highest};
use cosigner_engine::custody::LastSigned;
use cosigner_engine::key_state::{Command, Request, RpcChoice, StartingPoint};

use super::file::StateFiles;
use crate::directory::Home;
use crate::failure::Failure;

/// The advice to print if a state file is rejected.
const REJECTED_FILE_ADVICE: &str = "To continue without the file, use `--state-height H` with a \
    height that the chain has not reached";

/// What the operator has passed to `begin`.
pub struct Begin<'p> {
    pub chain: ChainId,
    pub key: PublicKey,
    pub from: BeginFrom<'p>,
    pub rpc: Option<RpcChoice>,
    pub skips_chain_check: bool,
    pub stopped_at: Option<i64>,
    pub recovery_id: Option<u64>,
}

/// A [`StartingPoint`] whose files have not been read yet.
pub enum BeginFrom<'p> {
    Height { height: Height, may_be_far_ahead: bool },
    Chain,
    Files(StateFiles<'p>),
}

impl Begin<'_> {
    pub fn into_request(self, home: &Home) -> Result<Request, Failure> {
        let Self { chain, key, from, rpc, skips_chain_check, stopped_at, recovery_id } = self;
        let rpc = rpc.filter(|_| !skips_chain_check);
        if recovery_id.is_some() && rpc.is_none() && !skips_chain_check {
            return Err(Failure::usage("--recovery needs --rpc URL, or `rpc` in cosigner.toml"));
        }

        let start = match from {
            BeginFrom::Height { height, may_be_far_ahead } => {
                StartingPoint::Height { height: height.get(), may_be_far_ahead }
            }
            BeginFrom::Chain => StartingPoint::Chain,
            BeginFrom::Files(files) => {
                let mark = highest_mark(home, files, &chain, &key)?;
                StartingPoint::Files(LastSigned::from_mark(&chain, &mark))
            }
        };
        Ok(Request { rpc, stopped_at, recovery_id, ..Request::new(chain, Command::Begin(start)) })
    }
}

/// Returns the highest mark among the state files. Refuses a state that says that the key has
/// never signed.
fn highest_mark(
    home: &Home,
    files: StateFiles<'_>,
    chain: &ChainId,
    key: &PublicKey,
) -> Result<Mark, Failure> {
    highest(files.read(home, chain, key, REJECTED_FILE_ADVICE)?).ok_or_else(|| {
        Failure::refused(format!(
            "this state says that the key has never signed. It may be the unused file of a \
             node that has a remote signer. If so, use the remote signer's state file. \
             {REJECTED_FILE_ADVICE}"
        ))
    })
}
