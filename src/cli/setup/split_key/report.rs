//! The report that `split-key` prints for a new cluster.

use cosigner_home::commands::provision::NewCluster;

use crate::cli::common::network::delete_key_file_step;
use crate::cli::provision::{
    COMPARE_ADDRESS_STEP, Signers, backup_step, cluster_heading, connect_steps, copy_step,
    is_trial, next_steps, start_all_step, stop_step, trial_steps,
};
use crate::privval::noise::PeerId;
use crate::types::{Cluster, Threshold};

/// Describes the key, the cosigners, what the threshold tolerates, and the next steps.
pub(super) fn report(
    new: &NewCluster<'_>,
    threshold: Threshold,
    written: &(Cluster, PeerId),
) -> String {
    let signer = &written.1;
    let steps = if is_trial(new) {
        let warning = "Never sign with the key file again, anywhere.";
        trial_steps(new, signer, "every share", warning)
    } else {
        steps(new, threshold, signer)
    };
    cluster_heading(new, &format!("threshold   {}\n", tolerance(threshold)), written) + &steps
}

/// Describes how many offline and malicious cosigners a threshold tolerates.
pub(super) fn tolerance(threshold: Threshold) -> String {
    let t = threshold.t();
    let n = threshold.n();
    let down = match n - t {
        0 => "all cosigners must be online".to_owned(),
        down => format!("tolerates {down} offline"),
    };

    // Two signing sets share at least 2t − n cosigners, and one of those must be honest.
    let malicious = match (2 * t).saturating_sub(n).saturating_sub(1) {
        0 => "protects against a stolen share, crashes and bugs, but not against a malicious \
              cosigner"
            .to_owned(),
        1 => "prevents double signing even if 1 cosigner is malicious".to_owned(),
        more => format!("prevents double signing even if {more} cosigners are malicious"),
    };
    format!("{threshold}: {down}; {malicious}")
}

fn steps(new: &NewCluster<'_>, threshold: Threshold, signer: &PeerId) -> String {
    let out = new.out.display();
    let validators = match new.key.validators() {
        [] => "Add a [[validator]] table to each cosigner.toml (see the comment there).",
        _ => "",
    };
    let signed = match new.key.record().mark() {
        Some(_) => "anything above the state that you provided",
        None => "anything for this chain",
    };

    let reveal = format!("Any {} of them, or of their backups, reveal the key.", threshold.t());
    let [first_connect, last_connect] =
        connect_steps(&new.key, signer, Signers::Cluster(&new.cosigners));

    let steps = next_steps(&[
        COMPARE_ADDRESS_STEP.to_owned(),
        stop_step(
            &new.key,
            format!(
                "Stop the node, and keep it stopped until the cosigners are running. If it uses a \
                 remote signer, stop that signer permanently. If the validator has signed \
                 {signed}, delete {out}/cosigner-* and split the key again with the current state \
                 file."
            ),
        ),
        validators.to_owned(),
        backup_step(new.out, &new.cosigners),
        copy_step(new.out, &new.cosigners, &reveal),
        start_all_step(),
        first_connect,
        last_connect,
        delete_key_file_step(&[new.key.chain()]),
    ]);

    format!(
        "{steps}Never copy state/ back from a backup.\n\
         To add another chain to this cluster, see --members in `cosigner split-key --help`.\n"
    )
}
