//! Checks the path of a state file, and prints the note for the operator.

use std::path::Path;

use crate::cli::{Failure, note};
use crate::types::ChainId;
use crate::watermark::Mark;

pub(in crate::cli) fn check_chain(
    path: &Path,
    mark: Option<&Mark>,
    chain: &ChainId,
    known: &[ChainId],
) -> Result<(), Failure> {
    cosigner_home::state::file::check_chain(path, mark, chain, known, note)
}
