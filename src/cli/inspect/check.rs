//! `config check`: checks that a cosigner is ready to start, and summarises its configuration.

use std::fmt::Write as _;

use cosigner_home::Home;
use cosigner_home::commands::key_health::{KeyHealth, KeyOwner, check_keys};
use cosigner_home::config::{KeySource, Settings};
use cosigner_home::failure::Failure;
use cosigner_home::load::{
    Loaded, LoadedService, LoadedWatermark, Membership, ServiceKeyInfo, check_without_lock,
};
use cosigner_home::settings::dropped_chain_warnings;

use super::preflight::{
    Checked, Port, REPLACE_CERTIFICATE, check_ports, check_service_user, check_start,
    service_expiry,
};
use crate::cli::common::overrides::OverrideArgs;
use crate::cli::common::running::is_served;
use crate::cli::common::{network, variables};
use crate::privval::Version;
use crate::watermark::{KeyState, Record, peek};

/// Check whether the cosigner is ready to start
///
/// Checks everything that `cosigner start` needs, except the connections to nodes and other
/// cosigners. That covers file permissions, the lock, cosigner.toml, cluster.toml, keys, state,
/// watermarks, listen addresses, the noise:// identity, and whether each whole key is usable.
/// Nothing is signed.
///
/// While the cosigner is running, only cosigner.toml, cluster.toml and the file permissions are
/// checked, for the next start.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  cosigner config check --home shares/cosigner-1
  cosigner config check --validator tcp://10.0.0.1:26659

Exit codes: 0 ready to start; 1 ready to start, but a whole key cannot sign until its backend is
reachable; 2 invalid configuration or wrong PIN; 3 starting would be unsafe, or the key does not
match the chain's key.")]
pub(in crate::cli) struct Args {
    #[command(flatten)]
    overrides: OverrideArgs,
}

pub(in crate::cli) fn run(home: &Home, args: &Args) -> Result<(), Failure> {
    let overrides = args.overrides.overrides();
    check_service_user(home)?;
    let Checked::Stopped(mut loaded) = check_start(home, &overrides)? else {
        let settings = home.settings(&overrides)?;
        check_without_lock(home, &settings)?;
        warn_of_settings(home, &settings);
        return crate::cli::print(&summary_while_running(home));
    };

    crate::cli::warn(&variables::unknown_variable_warnings(&loaded.settings));
    warn_of_settings(home, &loaded.settings);

    for port in check_ports(&loaded) {
        match port {
            Port::Free(_) => {}
            Port::Unassigned(warning) => crate::cli::warn(&[warning]),
            Port::Unusable(error) => return Err(error.into()),
        }
    }

    let health = check_keys(&mut loaded);
    crate::cli::print(&summary(&loaded, &health))?;

    // The summary covers all faults. The first one determines the error and the exit code.
    health.iter().find_map(|(owner, key)| Some(key.as_ref()?.failure(owner))).map_or(Ok(()), Err)
}

fn warn_of_settings(home: &Home, settings: &Settings) {
    crate::cli::warn(&dropped_chain_warnings(home, settings, |chain| is_served(home, chain)));
    let addresses = settings.validators.iter().filter_map(|validator| {
        Some(format!("the node address {} {}", validator.address, validator.address.warning()?))
    });
    let expiry =
        service_expiry(settings).map(|warning| format!("{warning}: {REPLACE_CERTIFICATE}"));
    let networks = network::setting_warnings(&settings.chains);
    crate::cli::warn(&addresses.chain(expiry).chain(networks).collect::<Vec<_>>());
}

/// The summary of the reduced check that runs while a cosigner is using the home directory.
fn summary_while_running(home: &Home) -> String {
    format!(
        "{home} is ready for the next start: cosigner.toml, cluster.toml and the permissions were \
         checked.\n\
         The cosigner is running, so its keys, state and listen addresses were not checked.\n\
         It keeps its current settings until you run `cosigner reload`.\n",
        home = home.root().display()
    )
}

/// Describes whether a key can currently sign.
fn describe_health(keys: &KeyHealth, owner: &KeyOwner) -> String {
    match keys.get(owner).and_then(Option::as_ref) {
        None => "is usable".to_owned(),
        Some(key) => format!("is currently unusable ({})", key.fault.reason_code()),
    }
}

fn summary(loaded: &Loaded, keys: &KeyHealth) -> String {
    let settings = &loaded.settings;
    let ops = settings.ops_listen.map_or_else(|| "off".to_owned(), |ops| format!("on {ops}"));
    let caveat =
        if keys.values().all(Option::is_none) { "" } else { ", but a key is currently unusable" };
    let mut text = format!("{} is ready to start{caveat}.\n", loaded.home.root().display());

    // Writing to a String does not fail.
    let _ = match &loaded.membership {
        Some(membership) => writeln!(
            text,
            "cosigner {} of {}, listen address {}; health, status and metrics {ops}",
            membership.me,
            membership.cluster.members().len(),
            membership.listen,
        ),
        None => writeln!(text, "standalone signer; health, status and metrics {ops}"),
    };
    if let Some(Membership { cluster, me, .. }) = &loaded.membership {
        for member in cluster.members().values() {
            let marker = if member.id == *me { " (this cosigner)" } else { "" };
            let _ = writeln!(text, "cosigner {} at {}{marker}", member.id, member.address);
        }
    }

    for (chain, opened) in &loaded.chains {
        let watermark = describe_watermark(&opened.watermark);
        let threshold = opened.key.threshold();
        let key = match &opened.settings.key {
            KeySource::Threshold => threshold.to_string(),
            KeySource::Whole(source) => {
                let health = describe_health(keys, &KeyOwner::Chain(chain.clone()));
                let key = format!("whole key ({}) {health}", source.name());
                match (threshold.t(), threshold.n()) {
                    (_, 1) => key,
                    (t, n) => format!("{key}, {t} of {n} must agree"),
                }
            }
        };
        let _ = writeln!(text, "chain {chain}: {key}, {watermark}");

        let address = hex::encode_upper(opened.public_key.address());
        let valcons = opened.public_key.valcons(opened.settings.bech32_prefix.as_str());
        let _ = writeln!(text, "  address {address}  {valcons}");

        let dialect = &opened.settings.dialect;
        if dialect.version == Version::V2 && !dialect.non_rp_extensions {
            let _ = writeln!(
                text,
                "  non_rp_extensions is off. If this chain uses vote extensions, its node will \
                 stop at the first precommit"
            );
        }
    }

    summary_of_unserved(loaded, &mut text);
    if let Some(identity) = loaded.noise_identity.as_ref()
        && settings.uses_noise()
    {
        let _ = writeln!(text, "noise:// peer ID {}", identity.peer_id());
    }
    if let Some(service) = &loaded.service {
        summary_of_service(service, keys, &mut text);
    }

    for validator in &settings.validators {
        let _ = writeln!(text, "node {} for chain {}", validator.address, validator.chain);
    }
    text.push_str(match (&loaded.membership, settings.chains.is_empty()) {
        (Some(_), true) => "no key: this cosigner signs nothing until you add one\n",
        _ if !settings.validators.is_empty() => "",
        (Some(_), false) => "no [[validator]]: this cosigner only helps the other cosigners sign\n",
        (None, false) => "no [[validator]]: this signer will receive no signing requests\n",
        (None, true) => "",
    });

    text
}

fn summary_of_unserved(loaded: &Loaded, text: &mut String) {
    let listed = loaded.membership.iter().flat_map(|membership| membership.cluster.keys());
    for (chain, key) in listed.filter(|(chain, _)| !loaded.chains.contains_key(*chain)) {
        let _ = writeln!(
            text,
            "chain {chain}: not served by this cosigner, because cosigner.toml has no [[chain]] \
             table for it"
        );

        let stored = peek(&loaded.home.watermarks(), chain, &key.public_key.id());
        if stored.is_ok_and(|file| file.record.state().is_active()) {
            text.push_str(
                "  NOT handed over yet: start this cosigner before another signer uses the key\n",
            );
        }
    }
}

fn summary_of_service(service: &LoadedService, keys: &KeyHealth, text: &mut String) {
    let tls = if service.identity.is_some() { "with TLS" } else { "without TLS" };
    let _ = writeln!(text, "service on {}, {tls}", service.listen);
    for key in &service.keys {
        let ServiceKeyInfo { id, algorithm, backend, callers } = &key.facts;
        let health = describe_health(keys, &KeyOwner::Service(id.clone()));
        let _ =
            writeln!(text, "service key {id}: {algorithm} ({backend}) {health}, callers {callers}");
    }
}

/// Describes a chain's watermark and key state, as recorded on this disk.
fn describe_watermark(loaded: &LoadedWatermark) -> String {
    let (record, damage) = match loaded {
        LoadedWatermark::Intact(file) => (Some(file.record()), ""),
        LoadedWatermark::Damaged { best, .. } => {
            (best.as_ref(), " (damaged: state recovery runs at the next start)")
        }
        LoadedWatermark::Absent => (None, " (lost: state recovery runs at the next start)"),
    };
    if record.is_some_and(Record::is_staged) {
        return format!("staged, waiting for `cosigner begin`{damage}");
    }

    if record.and_then(Record::recovery_stop).is_some() {
        return format!("recovered, waiting for `cosigner begin --recovery`{damage}");
    }

    let limit = match record.map(Record::state) {
        None | Some(KeyState::Active) => String::new(),
        Some(KeyState::ActiveUpTo(ceiling)) => format!(", ceiling {ceiling}"),
        Some(inactive) => format!(", {inactive}"),
    };
    let watermark = cosigner_home::commands::state::describe_hrs(record.and_then(Record::hrs));
    format!("{watermark}{damage}{limit}")
}
