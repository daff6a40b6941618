//! `share import`: adds a share from an encrypted file or a Horcrux shard to this cosigner.

use std::path::PathBuf;

use clap::ArgGroup;
use cosigner_home::Home;
use cosigner_home::commands::share::{
    ImportedShare, RunningMember, ShareImport, import_while_stopped, read_for_running,
};
use cosigner_home::commands::state::describe_hrs;

use super::PassphraseArgs;
use super::horcrux::{self, Program};
use crate::cli::address::chain_id;
use crate::cli::common::hooks::HOOKS;
use crate::cli::common::values::{now, parse_height};
use crate::cli::keys::live_import::{report_import, submit};
use crate::cli::keys::origin::OriginArgs;
use crate::cli::provision::ChainOptions;
use crate::cli::{Failure, Outcome};
use crate::fs::shell_quote;
use crate::types::{ChainId, Height};
use crate::watermark::Record;

/// Import this cosigner's shares from `split-key --members`, Horcrux or `share export`
///
/// Run this on every cosigner with its own file, which may hold many keys. All cosigners
/// must be online. After the last import, the cluster reshares the key, so the files no longer
/// match the active shares. It also adds the chain and its nodes to each configuration. The
/// cosigners restart one at a time, and other chains keep signing.
///
/// Stop the cosigner first if the file comes from `cosigner share export`, or if `cosigner
/// split-key` split a key that the cluster already has. In the second case, stop each cosigner in
/// turn and import its file.
#[derive(Debug, clap::Args)]
// A share file carries its own nodes and prefix.
#[command(group = ArgGroup::new("for_shards").args(["validators", "bech32_prefix"]).multiple(true).requires("from"))]
#[command(after_help = "\
Examples:
  cosigner share import --home /var/lib/cosigner cosigner-1.share
  cosigner share import cosigner-1.share --passphrase-file /run/passphrase
  cosigner share import --from horcrux cosmoshub-4_shard.json --chain-id cosmoshub-4 --threshold 2 \\
      --state-later --validator tcp://10.0.0.1:26659 --rpc http://10.0.0.2:26657
  cosigner share import --from horcrux /root/.horcrux --threshold 2 --state-later

--validator and --bech32-prefix need --from, because a share file carries these settings.

Delete the .share files once all cosigners have imported them. Keep Horcrux's shards until the
cutover has succeeded.")]
pub(in crate::cli) struct Args {
    /// The share file (cosigner-N.share for cosigner N). With `--from`, a shard or a directory of
    /// shards
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Sign only above this height, which the chain must not have reached yet. Required for a file
    /// from `share export` if this home directory has no watermark for the chain
    #[arg(long, value_name = "H", group = "floor", value_parser = parse_height)]
    state_height: Option<Height>,
    /// Import another signer's shard. Unless you use --state-later, first stop and disable that
    /// signer on all machines
    #[arg(long, value_name = "PROGRAM", requires_all = ["threshold", "floor"])]
    from: Option<Program>,
    /// With `--from`, the chain that the key signs for [default: all shards in the directory]
    #[arg(long, value_name = "CHAIN", requires = "from", value_parser = chain_id)]
    chain_id: Option<ChainId>,
    /// With `--from`, the threshold of the shards
    #[arg(long, value_name = "T", requires = "from")]
    threshold: Option<u16>,
    /// With `--from`, the old signer's state file, copied after its last signature; may be
    /// repeated. The highest state across all cosigners is used
    #[arg(long = "state-file", value_name = "FILE", group = "floor", requires = "from")]
    state_files: Vec<PathBuf>,
    /// With `--from`, stage the key while the old signer keeps running. Nothing is signed until
    /// `cosigner begin`
    #[arg(long, group = "floor", requires = "from")]
    state_later: bool,
    #[command(flatten)]
    options: ChainOptions,
    #[command(flatten)]
    origin: OriginArgs,
    #[command(flatten)]
    passphrase: PassphraseArgs,
}

pub(super) fn run(home: &Home, args: &Args) -> Result<Outcome, Failure> {
    let watermark_from_flags = args.state_height.map(|height| Record::floor(height, now()));
    // clap ensures that `--from` comes with `--threshold`.
    if let (Some(Program::Horcrux), Some(threshold)) = (args.from, args.threshold) {
        let watermark_from_flags =
            watermark_from_flags.or_else(|| args.state_later.then(|| Record::staged(now())));
        let state_files = &args.state_files;
        return horcrux::Import {
            path: &args.file,
            chain: args.chain_id.as_ref(),
            threshold,
            state_files,
            watermark_from_flags,
            options: &args.options,
            origin: args.origin.get(),
        }
        .run(home);
    }

    let import = ShareImport {
        file: &args.file,
        passphrase: &|| args.passphrase.read_existing(),
        watermark: watermark_from_flags.as_ref(),
        rpc: &|| args.options.rpc(),
        check_chains: &|chains| args.options.check_ids(Some(home), chains),
        hooks: HOOKS,
    };
    let Some(running) = RunningMember::from_home(home)? else {
        return report_stopped(home, &import_while_stopped(home, &import, args.origin.get())?);
    };

    let imports = read_for_running(&running, &import)?;
    let next_steps =
        "Now delete all copies of the share files, and run `cosigner backup` on each cosigner.\n";
    report_import(submit(&running, imports, args.origin.get())?, next_steps)
}

fn report_stopped(home: &Home, imported: &[ImportedShare]) -> Result<Outcome, Failure> {
    if imported.is_empty() {
        return report_import((Outcome::Unchanged, Vec::new()), "");
    }

    let mut text = String::new();
    for ImportedShare { chain, member, watermark } in imported {
        let watermark = describe_hrs(*watermark);
        text += &format!("Added chain {chain} with the share of cosigner {member}: {watermark}\n");
    }
    Outcome::Changed.report(&format!(
        "{text}Next:  cosigner config check --home {}\n\
         Then start the cosigner, and delete the share file once it is running.\n\
         If other cosigners do not have the chain yet, stop each in turn and import its share.\n",
        shell_quote(&home.root().display())
    ))
}
