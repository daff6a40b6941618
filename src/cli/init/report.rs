//! What the operator reads about new homes with a whole key.

use crate::backend::{Pin, Pkcs11Source, Source, Token};
use crate::cli::network::keep_key_file_step;
use crate::cli::provision::{
    COMPARE, NewCluster, NewKey, cluster_heading, is_trial, key_heading, listen_step, next_steps,
    on_each_machine, peer_line, stop_step, trial_steps, wrapped,
};
use crate::home::Home;
use crate::privval::noise::PeerId;
use crate::types::{Cluster, Threshold};

/// A node alone: key, home, and what to do now.
pub(super) fn alone(key: &NewKey<'_>, source: &Source, home: &Home, signer: &PeerId) -> String {
    let home = home.root().display();
    let steps = next_steps(&[
        COMPARE.to_owned(),
        stop(key, source, &format!("cosigner.toml and state/ in {home}")),
        validators(key, &format!("{home}/cosigner.toml")),
        format!(
            "Start it, as the user that owns {home}:\n  cosigner config check --home {home}\n  cosigner start --home {home}"
        ),
        listen_step(key, signer, "this node only"),
    ]);
    format!(
        "{}backend     {}\n{}home        {home}: signs alone\n{steps}\
         Never run this home twice, nor a copy of it, and never bring state/ back from a backup: what has\n\
         been signed since would be forgotten.\n\
         Who takes over this machine has the key, or the use of it. With shares (cosigner split-key) it\n\
         takes several machines.\n",
        key_heading(key, false),
        describe(source),
        peer_line(key, signer)
    )
}

/// A cluster: key, members, what they survive, and what to do now.
pub(super) fn cluster(
    new: &NewCluster<'_>,
    source: &Source,
    approvals: Threshold,
    written: &(Cluster, PeerId),
) -> String {
    let (key, signer) = (&new.key, &written.1);
    let steps = if is_trial(new) {
        // A key file of its own in each home.
        let reach = match source {
            Source::File(file) if file.path.is_relative() => {
                format!("\n{}", wrapped("", &reach(source)))
            }
            _ => String::new(),
        };
        let warning = "Nothing else may ever sign with this key.";
        reach + &trial_steps(new, signer, "the key, or the use of it", warning)
    } else {
        let (first, out) = (new.out.join("cosigner-1"), new.out.display());
        next_steps(&[
            COMPARE.to_owned(),
            stop(key, source, &format!("{out}/cosigner-*")),
            validators(key, "the cosigner.toml of each"),
            format!(
                "Copy each directory whole to its own machine, for example\n  \
                 scp -rp {} HOST:/var/lib/cosigner\n\
                 Then delete {out}/cosigner-* here: no home may run twice.",
                first.display()
            ),
            format!("{} (key in cosigner.toml; the same on all of them.)", reach(source)),
            on_each_machine("--home /var/lib/cosigner"),
            listen_step(key, signer, "the cosigners only"),
        ])
    };
    // I7 in the operator's words.
    let (t, n) = (approvals.t(), approvals.n());
    let down = match n - t {
        0 => "none may be down".to_owned(),
        down => format!("{down} may be down"),
    };
    let more = format!(
        "backend     {}\ngrants      {t} of {n} cosigners agree before the key is used: {down}\n",
        describe(source)
    );
    format!(
        "{}{steps}\
         Run `cosigner backup` for each home. Never bring state/ back from a backup.\n\
         The key is whole, and within reach of every node: who takes over one of them has it, or the use\n\
         of it. With shares (cosigner split-key) it takes several.\n",
        cluster_heading(new, &more, written)
    )
}

fn describe(source: &Source) -> String {
    match source {
        Source::File(file) => format!("file, {}", file.path.display()),
        Source::Pkcs11(token) => format!("pkcs11, {} in {}", key_name(token), token_name(token)),
        Source::AwsKms(kms) => match &kms.region {
            Some(region) => format!("awskms, {} in {region}", kms.key_id),
            None => format!("awskms, {}", kms.key_id),
        },
    }
}

fn key_name(token: &Pkcs11Source) -> String {
    match (&token.key_label, &token.key_id) {
        (Some(label), _) => format!("key {label:?}"),
        (None, Some(id)) => format!("key {}", hex::encode(id)),
        (None, None) => "the key".to_owned(),
    }
}

fn token_name(token: &Pkcs11Source) -> String {
    match &token.token {
        Token::Label(label) => format!("token {label:?}"),
        Token::Slot(slot) => format!("slot {slot}"),
    }
}

/// Two signers with one key are the double sign that everything here prevents.
fn stop(key: &NewKey<'_>, source: &Source, homes: &str) -> String {
    let again = match key.record.mark() {
        Some(_) => "since the height or state file that you gave was taken",
        None => "anything for this chain by now",
    };
    let key_file = match (keep_key_file_step(&key.args.chain_id), source) {
        (Some(step), _) => format!(" {step}"),
        (None, Source::File(_)) => " Take the key file away from the validator.".to_owned(),
        (None, Source::Pkcs11(_) | Source::AwsKms(_)) => String::new(),
    };
    let now = format!(
        "Stop whatever signs with this key now (the validator itself, tmkms, Horcrux, another cosigner), for \
         good: two signers do not know of each other. If it has signed {again}, delete {homes} and make them \
         again with the present state.{key_file}"
    );
    stop_step(key, now)
}

fn validators(key: &NewKey<'_>, file: &str) -> String {
    match key.args.validators.as_slice() {
        [] => format!("Add a [[validator]] to {file}, see the comment there."),
        _ => String::new(),
    }
}

/// What every node of a cluster needs besides its home.
fn reach(source: &Source) -> String {
    match source {
        Source::File(file) if file.path.is_absolute() => format!(
            "Every node needs the key: copy the key file to {} on each machine, mode 0600.",
            file.path.display()
        ),
        Source::File(file) => format!(
            "Every node needs the key: copy the key file into each home, as {} there, mode 0600.",
            file.path.display()
        ),
        Source::Pkcs11(token) => format!(
            "Every node needs the key: on each machine the module {}, and with it \
             {} with {}: a token on the network, or its copy. The PIN is read {}.",
            token.module.display(),
            token_name(token),
            key_name(token),
            pin(&token.pin)
        ),
        Source::AwsKms(kms) => format!(
            "Every node needs the key: on each machine credentials that allow kms:GetPublicKey and kms:Sign \
             with {}.",
            kms.key_id
        ),
    }
}

fn pin(pin: &Pin) -> String {
    match pin {
        Pin::Inline(_) => "from cosigner.toml".to_owned(),
        Pin::Env(name) => format!("from the variable {name}"),
        Pin::File(path) => format!("from {}, mode 0600", path.display()),
    }
}
