//! Findings about a chain's settings on each cosigner.

use cosigner_core::fs::shell_quote;

use super::{Code, Finding};
use crate::status::{ChainStatus, RawRefusal};
use crate::view::View;

pub(super) fn setting_findings(view: &View, own: &ChainStatus) -> Vec<Finding> {
    let of_member = |(member, other)| {
        [raw_refused(member, other), ceiling(own, member, other), settings(own, member, other)]
    };
    view.chain_statuses(&own.id).flat_map(of_member).flatten().collect()
}

pub(super) fn raw_refused(member: u16, status: &ChainStatus) -> Option<Finding> {
    let RawRefusal { form, text } = status.raw_refusal.as_ref()?;
    let text = format!(
        "cosigner {member} refused a request for raw bytes, so proposals may be lost \
         ({text})"
    );

    let remedy = if !status.state().is_active() {
        format!(
            "the key is {} on that cosigner, so it signs nothing. Run `cosigner status \
             --chain-id {}` to see how to activate it",
            status.state(),
            shell_quote(&status.id)
        )
    } else if status.settings.get("raw_bytes") == Some(&format!("\"{form}\"")) {
        format!(
            "check that every cosigner has raw_bytes = \"{form}\". See docs/reference/raw-bytes.md \
             for the requests that are refused even then"
        )
    } else {
        format!(
            "if the chain needs these signatures, set raw_bytes = \"{form}\" in its [[chain]] \
             section on every cosigner and run `cosigner reload`"
        )
    };

    Some(Finding::warning(Code::RawBytesRefused, text, remedy).with_member(member))
}

/// Reports differing ceilings. An inactive key has its own finding.
fn ceiling(own: &ChainStatus, member: u16, other: &ChainStatus) -> Option<Finding> {
    let describe =
        |chain: &ChainStatus| chain.ceiling.map_or("none".to_owned(), |height| height.to_string());
    let text = format!(
        "cosigner {member} has a different ceiling ({} there, {} here)",
        describe(other),
        describe(own)
    );
    let lowest = own.ceiling.into_iter().chain(other.ceiling).min()?;
    let id = &own.id;
    let remedy = format!(
        "to set it on all cosigners, run `cosigner chain pause --chain-id {id} --at-height \
         {lowest}`. To remove it from all, resume the chain. See docs/chains.md#pause-a-chain",
        id = shell_quote(&id)
    );

    (own.ceiling != other.ceiling && own.state().is_active() && other.state().is_active())
        .then(|| Finding::warning(Code::SettingsDiffer, text, remedy).with_member(member))
}

fn settings(own: &ChainStatus, member: u16, other: &ChainStatus) -> Option<Finding> {
    let differs = |(name, ours): (&String, &String)| {
        let theirs = other.settings.get(name).filter(|theirs| *theirs != ours)?;
        Some(format!("{name} = {theirs} there, {ours} here"))
    };
    let differences: Vec<String> = own.settings.iter().filter_map(differs).collect();

    let text = format!("cosigner {member} has different settings ({})", differences.join("; "));
    let remedy = "use the same [[chain]] settings in every cosigner.toml, and run `cosigner \
                  reload` on each cosigner that you change";
    (!differences.is_empty())
        .then(|| Finding::warning(Code::SettingsDiffer, text, remedy).with_member(member))
}
