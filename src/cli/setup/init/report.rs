//! The report that `init` prints after it has created home directories for a whole key.

use cosigner_home::Home;
use cosigner_home::backend::{Pin, Pkcs11Source, Source, Token};
use cosigner_home::commands::provision::{NewCluster, NewKey};

use crate::cli::common::network::delete_key_file_step;
use crate::cli::provision::{
    COMPARE_ADDRESS_STEP, Signers, cluster_heading, connect_steps, copy_step, is_trial,
    key_heading, next_steps, peer_line, start_all_step, start_step, stop_step, trial_steps,
    wrapped,
};
use crate::privval::noise::PeerId;
use crate::types::{Cluster, Threshold};

pub(super) const NO_SECOND_COPY: &str = "Never run two copies of a home directory.";

/// The report for a standalone signer: the key, the home directory and the next steps.
pub(super) fn standalone(key: &NewKey, source: &Source, home: &Home, signer: &PeerId) -> String {
    let start = start_step(home.root());
    let [first_connect, last_connect] =
        connect_steps(key, signer, Signers::Standalone(home.root()));
    let home = home.root().display();
    let steps = next_steps(&[
        COMPARE_ADDRESS_STEP.to_owned(),
        stop_old_signer_step(key, &format!("cosigner.toml and state/ in {home}")),
        add_validator_step(key, &format!("{home}/cosigner.toml")),
        secrets_step(source).to_owned(),
        start,
        first_connect,
        last_connect,
        key_file_step(key, source),
    ]);

    format!(
        "{}backend     {}\n\
         {}home        {home}: standalone signer\n\
         {steps}Never run this home directory twice, never run a copy of it, and never copy state/ \
         back from a\n\
         backup. The signer would forget what it has signed since, and could double-sign.\n\
         An attacker who compromises this machine can use the key. With a split key\n\
         (`cosigner split-key`), an attacker needs several machines.\n",
        key_heading(key, false),
        describe(source),
        peer_line(key, signer)
    )
}

/// The report for a cluster: the key, the members, the fault tolerance and the next steps.
pub(super) fn cluster(
    new: &NewCluster<'_>,
    source: &Source,
    approvals: Threshold,
    written: &(Cluster, PeerId),
) -> String {
    let key = &new.key;
    let signer = &written.1;

    let steps = if is_trial(new) {
        // With a relative path, each home directory needs its own copy of the file.
        let has_relative_path = match source {
            Source::File(file) => file.path.is_relative(),
            Source::Vault(vault) => {
                vault.ca_file.iter().chain([&vault.token_file]).any(|path| path.is_relative())
            }
            Source::Pkcs11(_) | Source::AwsKms(_) => false,
        };
        let key_access = if has_relative_path {
            format!("\n{}", wrapped("", &key_access_step(source)))
        } else {
            String::new()
        };
        let warning = "Never let any other signer use this key.";
        key_access + &trial_steps(new, signer, "access to the key", warning)
    } else {
        let [first_connect, last_connect] =
            connect_steps(key, signer, Signers::Cluster(&new.cosigners));
        let out = new.out.display();
        next_steps(&[
            COMPARE_ADDRESS_STEP.to_owned(),
            stop_old_signer_step(key, &format!("{out}/cosigner-*")),
            add_validator_step(key, "each cosigner.toml"),
            copy_step(new.out, &new.cosigners, NO_SECOND_COPY),
            format!(
                "{} All cosigners have the same `key` in cosigner.toml. {}",
                key_access_step(source),
                secrets_step(source)
            ),
            start_all_step(),
            first_connect,
            last_connect,
            key_file_step(key, source),
        ])
    };

    // Explains invariant I7 to the operator.
    let t = approvals.t();
    let n = approvals.n();
    let down = match n - t {
        0 => "all must be online".to_owned(),
        down => format!("tolerates {down} offline"),
    };
    let more = format!(
        "backend     {}\ngrants      {t} of {n} cosigners agree before the key is used: {down}\n",
        describe(source)
    );

    format!(
        "{}{steps}Run `cosigner backup` for each home directory. Never copy state/ back from a \
         backup.\n\
         Every cosigner has access to the whole key, so an attacker who compromises one can use \
         it.\n\
         With a split key (`cosigner split-key`), an attacker needs several machines.\n",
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
        Source::Vault(vault) => {
            format!("vault, {}/keys/{} at {}", vault.mount, vault.key_name, vault.url)
        }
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

/// The step that stops the old signer. Two signers with the same key can double-sign.
fn stop_old_signer_step(key: &NewKey, homes: &str) -> String {
    let uncovered = match key.record().mark() {
        Some(_) => "anything above the state that you provided",
        None => "anything for this chain",
    };
    let step_text = format!(
        "Permanently stop the old signer for this chain (the node itself, tmkms, Horcrux or another \
         cosigner). Two independent signers can double-sign. If the old signer has signed {uncovered}, \
         delete {homes} and run this command again with its current state."
    );
    stop_step(key, step_text)
}

fn key_file_step(key: &NewKey, source: &Source) -> String {
    match source {
        Source::File(_) => delete_key_file_step(&[key.chain()]),
        Source::Pkcs11(_) | Source::AwsKms(_) | Source::Vault(_) => String::new(),
    }
}

/// The service has neither the operator's environment nor access to root's files.
fn secrets_step(source: &Source) -> &'static str {
    match source {
        Source::File(file) if file.path.is_relative() => "",
        _ => {
            "Give the user that runs the cosigner access to the key file or credentials \
             (docs/install.md#secrets)."
        }
    }
}

fn add_validator_step(key: &NewKey, file: &str) -> String {
    match key.validators() {
        [] => format!("Add a [[validator]] table to {file}, as the comment in that file shows."),
        _ => String::new(),
    }
}

/// Describes how to give every cosigner access to the key.
fn key_access_step(source: &Source) -> String {
    match source {
        Source::File(file) if file.path.is_absolute() => format!(
            "Every cosigner needs the key. Copy the key file to {} on each machine, with \
             permissions 0600.",
            file.path.display()
        ),
        Source::File(file) => format!(
            "Every cosigner needs the key. Copy the key file into each home directory as {}, with \
             permissions 0600.",
            file.path.display()
        ),
        Source::Pkcs11(token) => format!(
            "Every cosigner needs the key. Each machine needs the module {} and access to {} with \
             {}, either over the network or as a copy of the token. The PIN is read {}.",
            token.module.display(),
            token_name(token),
            key_name(token),
            pin(&token.pin)
        ),
        Source::AwsKms(kms) => format!(
            "Every cosigner needs the key. Each machine needs credentials that allow \
             kms:GetPublicKey and kms:Sign on {}.",
            kms.key_id
        ),
        Source::Vault(vault) => {
            let ca = vault.ca_file.as_ref();
            let ca = ca.map(|file| format!(", and the CA certificate in {}", file.display()));
            format!(
                "Every cosigner needs a Vault token in {}, with permissions 0600{}. A relative \
                 path starts in the home directory.",
                vault.token_file.display(),
                ca.unwrap_or_default()
            )
        }
    }
}

fn pin(pin: &Pin) -> String {
    match pin {
        Pin::Inline(_) => "from cosigner.toml".to_owned(),
        Pin::Env(name) => format!("from the environment variable {name}"),
        Pin::File(path) => format!("from {}, which must have permissions 0600", path.display()),
    }
}
