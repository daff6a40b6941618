//! The actions that operators propose and approve, and how `cosigner approve` chooses among the
//! pending ones. This module does no I/O.
//!
//! All kinds share one list, prompt, withdrawal and status entry. Their quorums and lifetimes differ
//! for safety reasons, so each kind has its own rules:
//!
//! | kind | approvals needed | an approval ends | rules |
//! |---|---|---|---|
//! | activation | the threshold | with the process | `begin` |
//! | chain action | the threshold | with the process, or after ten minutes | `chain_action` |
//! | rename | the threshold | with the process, or after ten minutes | `rename` |
//! | membership change | all that remain | with a reboot | `change` |
//! | reshare | all holders | with the process | `holders` |

use std::fmt;
use std::mem::discriminant;

use cosigner_core::types::{ChainId, MemberId, name_members};
use serde::{Deserialize, Serialize};

use super::{ChainAction, ChainProposal, Change, LastSigned, Rename};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Activate a key after this state of its old signer.
    Activate(ChainId, LastSigned),
    Membership(Change),
    Chain(ChainProposal),
    Rename(Rename),
    /// `reshare` with another threshold or other holders. Only that command can approve it.
    Reshare(ChainId),
}

/// An action that is waiting for approvals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pending {
    pub action: Action,
    /// The cosigners that have approved it.
    pub by: Vec<MemberId>,
    /// The cosigners that did not answer, and may know of a later proposal.
    pub unresponsive: Vec<MemberId>,
    /// Why this cosigner cannot approve it.
    pub problem: Option<String>,
}

/// What the flags of `cosigner approve` say about the intended proposal.
#[derive(Clone, Copy, Debug)]
pub enum Selection<'c> {
    /// The operator sees the proposal before answering.
    Reviewed,
    /// `--yes`: nobody sees the proposal.
    Unseen,
    Chain(&'c ChainId),
    /// Verification codes apply only to a membership change.
    Membership,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChoiceError {
    #[error(
        "nothing to approve: no reachable cosigner has a pending proposal. Propose the change or \
         begin the cutover first. See docs/membership.md#approve-a-change"
    )]
    Nothing,
    #[error("nothing to approve for chain {0}: no reachable cosigner has a pending proposal")]
    NothingFor(ChainId),
    #[error(
        "nothing was approved, because different changes are approved:{0}\nSelect a chain with \
         --chain-id, or run the intended command on this cosigner. To cancel a proposal, run \
         `cosigner approve --withdraw` on the cosigners that approved it"
    )]
    Ambiguous(String),
    #[error(
        "nothing was approved: --yes approves a `chain` command only with --chain-id. Pending:{0}"
    )]
    NeedsChainId(String),
    #[error("the change approved by {} is not valid on this cosigner: {}", name_members(.0), .1)]
    Invalid(Vec<MemberId>, String),
}

impl Action {
    pub const fn chain(&self) -> Option<&ChainId> {
        match self {
            Self::Activate(chain, _)
            | Self::Chain(ChainProposal { chain, .. })
            | Self::Rename(Rename { from: chain, .. })
            | Self::Reshare(chain) => Some(chain),
            Self::Membership(_) => None,
        }
    }

    /// Whether approving either has the same effect.
    fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Chain(one), Self::Chain(other)) => one.is_same_action(other),
            _ => self == other,
        }
    }
}

/// Names the command that proposes the action.
impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let command = match self {
            Self::Activate(..) => "begin",
            Self::Membership(_) => "propose",
            Self::Reshare(_) => "reshare",
            Self::Rename(Rename { from, to }) => {
                return write!(f, "`cosigner chain rename` of chain {from} to {to}");
            }
            Self::Chain(proposal) => match proposal.action {
                ChainAction::Pause(_) => "chain pause",
                ChainAction::Resume(_) => "chain resume",
                ChainAction::Export => "chain export",
                ChainAction::Remove => "chain remove",
            },
        };
        match self.chain() {
            Some(chain) => write!(f, "`cosigner {command}` of chain {chain}"),
            None => write!(f, "`cosigner {command}` of a membership change"),
        }
    }
}

impl Pending {
    /// Lists each action once, with all cosigners that have approved it.
    pub fn from_approvals(approvals: impl IntoIterator<Item = (MemberId, Action)>) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        for (member, action) in approvals {
            match all.iter_mut().find(|known| known.action.is_same(&action)) {
                Some(known) => known.by.push(member),
                None => all.push(Self {
                    action,
                    by: vec![member],
                    unresponsive: Vec::new(),
                    problem: None,
                }),
            }
        }
        all
    }
}

/// Chooses the proposal to approve. It refuses to choose between two proposals for the same chain,
/// or between two membership changes. With a bare `--yes`, it also refuses to choose between
/// different kinds, because nobody sees the choice.
pub fn choose<'p>(
    pending: &'p [Pending],
    selection: Selection<'_>,
) -> Result<&'p Pending, ChoiceError> {
    let is_selected = |pending: &&Pending| match selection {
        Selection::Reviewed | Selection::Unseen => true,
        Selection::Chain(chain) => pending.action.chain() == Some(chain),
        Selection::Membership => matches!(pending.action, Action::Membership(_)),
    };
    let (valid, invalid): (Vec<&Pending>, Vec<&Pending>) =
        pending.iter().filter(is_selected).partition(|pending| pending.problem.is_none());

    let Some((first, others)) = valid.split_first() else {
        return Err(match (invalid.first(), selection) {
            (Some(Pending { by, problem: Some(problem), .. }), _) => {
                ChoiceError::Invalid(by.clone(), problem.clone())
            }
            (_, Selection::Chain(chain)) => ChoiceError::NothingFor(chain.clone()),
            _ => ChoiceError::Nothing,
        });
    };

    let line = |pending: &&Pending| {
        format!("\n  {}, approved by {}", pending.action, name_members(&pending.by))
    };
    let list = || valid.iter().map(line).collect();
    let is_unseen = matches!(selection, Selection::Unseen);
    let competes = |other: &&Pending| {
        let is_other_kind = discriminant(&other.action) != discriminant(&first.action);
        other.action.chain() == first.action.chain() || (is_unseen && is_other_kind)
    };

    if others.iter().any(competes) {
        return Err(ChoiceError::Ambiguous(list()));
    }
    // A script that expects a membership change must not stop or resume a chain by accident.
    if is_unseen && matches!(first.action, Action::Chain(_) | Action::Rename(_)) {
        return Err(ChoiceError::NeedsChainId(list()));
    }
    Ok(first)
}

#[cfg(test)]
mod tests {
    use cosigner_core::types::{Height, UnixMillis};
    use cosigner_core::watermark::Record;

    use super::*;

    fn chain(name: &str) -> ChainId {
        ChainId::new(name).unwrap()
    }

    fn activate(name: &str) -> Action {
        let floor = Record::floor(Height::FIRST, UnixMillis(1));
        Action::Activate(chain(name), LastSigned::from_mark(&chain(name), floor.mark().unwrap()))
    }

    fn act(id: u64, name: &str, action: ChainAction) -> Action {
        Action::Chain(ChainProposal { id, chain: chain(name), action })
    }

    fn pending<const N: usize>(actions: [Action; N]) -> Vec<Pending> {
        Pending::from_approvals((1..).map(|id| MemberId::new(id).unwrap()).zip(actions))
    }

    #[test]
    fn unseen_approval_never_chooses_between_kinds() {
        let all = pending([activate("a"), act(1, "b", ChainAction::Export)]);

        assert!(matches!(choose(&all, Selection::Unseen), Err(ChoiceError::Ambiguous(_))));
        assert_eq!(choose(&all, Selection::Reviewed), Ok(&all[0]));
        assert_eq!(choose(&all, Selection::Chain(&chain("b"))), Ok(&all[1]));
        assert_eq!(choose(&all, Selection::Membership), Err(ChoiceError::Nothing));
        assert_eq!(choose(&all[..1], Selection::Unseen), Ok(&all[0]));
        assert!(matches!(choose(&all[1..], Selection::Unseen), Err(ChoiceError::NeedsChainId(_))));
    }

    #[test]
    fn equal_actions_are_one_proposal_and_different_ones_conflict() {
        let same = pending([1, 2].map(|id| act(id, "a", ChainAction::Export)));
        assert_eq!(choose(&same, Selection::Reviewed).unwrap().by.len(), 2);

        let different = pending([act(1, "a", ChainAction::Export), activate("a")]);
        let chosen = choose(&different, Selection::Chain(&chain("a")));
        assert!(matches!(chosen, Err(ChoiceError::Ambiguous(_))));
    }
}
