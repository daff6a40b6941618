//! What the operator reads after a split.

use crate::cli::network::keep_key_file_step;
use crate::cli::provision::{
    COMPARE, NewCluster, cluster_heading, is_trial, listen_step, next_steps, on_each_machine,
    stop_step, trial_steps,
};
use crate::privval::noise::PeerId;
use crate::types::{Cluster, Threshold};

/// Key, members, what the threshold means, and what to do now.
pub(super) fn report(
    new: &NewCluster<'_>,
    threshold: Threshold,
    written: &(Cluster, PeerId),
) -> String {
    let signer = &written.1;
    let steps = if is_trial(new) {
        let warning = "The key file must never be used to sign again, anywhere.";
        trial_steps(new, signer, "every share", warning)
    } else {
        steps(new, threshold, signer)
    };
    cluster_heading(new, &format!("threshold   {}\n", tolerance(threshold)), written) + &steps
}

pub(super) fn tolerance(threshold: Threshold) -> String {
    let (t, n) = (threshold.t(), threshold.n());
    let down = match n - t {
        0 => "no cosigner may be down".to_owned(),
        down => format!("{down} may be down"),
    };
    // Two signing sets share at least 2t − n members; with f of them dishonest one is still honest.
    let dishonest = match (2 * t).saturating_sub(n).saturating_sub(1) {
        0 => {
            "stops theft of a share, crashes and software errors, but no cosigner may be dishonest"
                .to_owned()
        }
        1 => "no double sign even if 1 is dishonest".to_owned(),
        more => format!("no double sign even if {more} are dishonest"),
    };
    format!("{threshold}: {down}; {dishonest}")
}

fn steps(new: &NewCluster<'_>, threshold: Threshold, signer: &PeerId) -> String {
    let (first, out) = (new.out.join("cosigner-1"), new.out.display());
    let validators = match new.key.args.validators.as_slice() {
        [] => "Then add a [[validator]] to the cosigner.toml of each, see the comment there.\n",
        _ => "",
    };
    let signed = match new.key.record.mark() {
        Some(_) => "since its state file was taken",
        None => "anything for this chain by now",
    };
    let stopped = if new.key.record.awaits_begin() { ", once that has stopped," } else { "" };
    let steps = next_steps(&[
        COMPARE.to_owned(),
        stop_step(
            &new.key,
            format!(
                "Stop the validator, and keep it stopped until step 6. If it has signed {signed}, delete \
             {out}/cosigner-* and split again with the present state file."
            ),
        ),
        format!(
            "Copy each directory whole to its own machine, for example\n  \
             scp -rp {} HOST:/var/lib/cosigner\n{validators}\
             Then delete {out}/cosigner-* here: any {} of them together are the key.",
            first.display(),
            threshold.t()
        ),
        keep_key_file_step(&new.key.args.chain_id).unwrap_or_else(|| {
            format!(
                "Keep one copy of the key file offline, as the seed backup, and remove it from the validator{stopped} and \
                 from here. It must never be used to sign again, anywhere."
            )
        }),
        on_each_machine("--home /var/lib/cosigner"),
        listen_step(&new.key, signer, "the cosigners only"),
    ]);
    format!(
        "{steps}Run `cosigner backup` for each home, and store the files apart. Never bring state/ back from a backup.\n\
         Another chain for the same cosigners: cosigner split-key --members, see its --help.\n"
    )
}
