//! The tables of `docs/reference/settings.md`.

use super::descriptor::{Descriptor, ReferenceRow};
use super::key_source::BACKENDS;
use super::settings::{
    RawChain, RawCosigner, RawJump, RawLog, RawNode, RawNoise, RawOps, RawService, RawServiceKey,
};

/// The settings of each table of `cosigner.toml`, and of each key backend, by its name.
pub fn reference_tables() -> Vec<(&'static str, Vec<ReferenceRow>)> {
    let mut tables = vec![
        ("node", rows(RawCosigner::SETTINGS)),
        ("ops", rows(RawOps::SETTINGS)),
        ("log", rows(RawLog::SETTINGS)),
        ("noise", rows(RawNoise::SETTINGS)),
        ("chain", rows(RawChain::SETTINGS)),
        ("chain.height_jump", rows(RawJump::SETTINGS)),
        ("validator", rows(RawNode::SETTINGS)),
        ("service", rows(RawService::SETTINGS)),
        ("service.key", rows(RawServiceKey::SETTINGS)),
    ];
    tables.extend(BACKENDS.map(|(backend, fields)| (backend, rows(fields))));
    tables
}

fn rows<T>(table: &[Descriptor<T>]) -> Vec<ReferenceRow> {
    table.iter().map(Descriptor::reference_row).collect()
}
