//! The requests with which the commands of version 0.3.0 take each step themselves. This module
//! only passes them to the [`KeyKeeper`].

use cosigner_core::types::{ChainId, MemberId};
use cosigner_engine::call;
use cosigner_engine::call::{Call, CallError, Incoming};
use cosigner_engine::custody::{
    ChainProposal, FirstUse, LastSigned, Rename, RenameProgress, SecretJson,
};
use cosigner_engine::key_state::{Activation, CutoverRpc, KeyKeeper, KeyReports};
use serde::{Deserialize, Serialize};

use crate::control::{Caller, ChainReports, Changed, to_line};

/// Keep checking the approved state against this RPC until the key is activated. `None` ends the
/// check.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WatchCutover(pub ChainId, pub Option<CutoverRpc>);
call!(WatchCutover: "begin.watch" => Changed: "changed");

/// Approve this state as the last one of the old signer, which has stopped permanently.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApproveActivation(pub ChainId, pub LastSigned);
call!(ApproveActivation: "begin.approve" => Activation);

/// Resume a suspended key on all its holders.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Resume {
    pub chain: ChainId,
    /// The height above which to resume. `None` only reports the state of the key.
    pub above: Option<i64>,
}
call!(Resume: "resume" => KeyReports: "keys");

/// Store for which pause, suspension or handover a `begin` or `resume` was first used, so that
/// repeating the command cannot lift a later one.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RecordFirstUse(pub ChainId, pub FirstUse);
call!(RecordFirstUse: "record_first_use" => Changed: "recorded");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApproveAction(pub ChainProposal);
call!(ApproveAction: "chain.approve" => ChainReports: "chain.reports");

/// Remove the chain from the settings of each holder that permits it. The reply has each holder
/// with the error that prevented this, if any.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemoveChain(pub ChainId);
call!(RemoveChain: "chain.remove" => Vec<(MemberId, Option<String>)>: "chain.removed");

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ApproveRename(pub Rename);
call!(ApproveRename: "approve_rename" => Changed: "changed");

/// Report on a rename, and carry it out if it has enough approvals. The reply is `None` while this
/// cosigner is in state recovery or is restarting.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AdvanceRename(pub Rename);
call!(AdvanceRename: "advance_rename" => Option<RenameProgress>: "progress");

pub(crate) async fn answer(
    keeper: &KeyKeeper,
    tag: &str,
    call: Incoming<'_>,
    caller: &Caller<'_>,
) -> Result<SecretJson, CallError> {
    Ok(match tag {
        WatchCutover::TAG => {
            let WatchCutover(chain, rpc) = call.parse()?;
            keeper.watch_cutover(&chain, rpc)?;
            to_line::<WatchCutover>(Changed { changed: true })
        }
        ApproveActivation::TAG => {
            let ApproveActivation(chain, last) = call.parse()?;
            to_line::<ApproveActivation>(
                keeper.approve_activation(chain, last, None, caller).await?,
            )
        }
        Resume::TAG => {
            let Resume { chain, above } = call.parse()?;
            to_line::<Resume>(keeper.lift_suspension_on_all(&chain, above).await?)
        }
        RecordFirstUse::TAG => {
            let RecordFirstUse(chain, first) = call.parse()?;
            let changed = keeper.record_first_use(chain, first).await?;
            to_line::<RecordFirstUse>(Changed { changed })
        }
        ApproveAction::TAG => {
            let ApproveAction(proposal) = call.parse()?;
            keeper.approve(&proposal, None).await?;
            to_line::<ApproveAction>(ChainReports::collect(keeper, proposal.chain).await?)
        }
        RemoveChain::TAG => {
            let RemoveChain(chain) = call.parse()?;
            to_line::<RemoveChain>(keeper.remove_on_all(chain).await?)
        }
        ApproveRename::TAG => {
            let ApproveRename(rename) = call.parse()?;
            to_line::<ApproveRename>(Changed { changed: keeper.approve_rename(rename).await? })
        }
        AdvanceRename::TAG => {
            let AdvanceRename(rename) = call.parse()?;
            to_line::<AdvanceRename>(keeper.advance_rename(rename).await?)
        }
        _ => return Err(CallError::Unsupported),
    })
}
