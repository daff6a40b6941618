//! `join`: sets up a new machine's home directory once the members have approved it.

use cosigner_daemon::{Candidate, join_cluster};
use cosigner_home::Home;
use cosigner_home::commands::provision::{
    check_absent, create_pending_identity, read_pending_identity,
};
use cosigner_home::config::HostPort;

use super::invitation::{Invitation, text_or_file};
use crate::cli::address::host_port;
use crate::cli::common::hooks::HOOKS;
use crate::cli::common::script::keeps_waiting;
use crate::cli::membership::member::JoinRequest;
use crate::cli::provision::give_to_service;
use crate::cli::{Failure, Outcome, note, print};

/// Join this machine to a cluster using an invitation
///
/// Prints a join request (`line`) and a verification code (`number`), then waits for approval. Pass
/// the join request to `cosigner propose --add` or `--replace` on one existing cosigner. Every
/// operator who approves must type the verification code, and must read it **from this machine's
/// screen**.
///
/// Once all cosigners have approved, this command creates the home directory with the member list
/// and the certificates. It also copies `identity.json` and the `[[validator]]` addresses, where
/// they are the same on all cosigners. Then start the cosigner. It receives its shares and the
/// chain settings, and starts signing. RPC URLs with a user, path or query are not copied, so you may
/// have to set `rpc`.
///
/// If this command is interrupted, run it again. The join request and the verification code stay
/// the same. When run as root, it makes the user `cosigner` the owner of /var/lib/cosigner.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  cosigner join --home /var/lib/cosigner --address 10.0.0.14:2222 cosigner-1-Qm9…

Exit codes: 0 done; 1 disk error; 2 bad usage; 3 the home directory is already set up.")]
pub(in crate::cli) struct Args {
    /// The address at which the other cosigners can reach this machine
    #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
    address: HostPort,
    /// The output of `cosigner invite`, or a file that contains it
    #[arg(value_name = "INVITATION", value_parser = text_or_file)]
    invitation: Invitation,
}

pub(in crate::cli) fn run(
    home: &Home,
    Args { address, invitation }: &Args,
) -> Result<Outcome, Failure> {
    // This machine has joined if its home directory belongs to this cluster and its certificate is
    // not in the invitation. If the invitation lists it, this is an existing member's home
    // directory, such as that of the machine that is being replaced.
    let has_joined = cosigner_home::load::known_members(home).ok().flatten().is_some_and(|known| {
        let is_new = |own| !invitation.roster.members.values().any(|listed| *listed == own);
        known.cluster.members_hash() == invitation.roster.name
            && known.certificates.current(known.me).is_some_and(is_new)
    });
    if has_joined {
        return Outcome::Unchanged.report("This machine has already joined the cluster.\n");
    }
    check_absent([home.cosigner_toml(), home.keys(), home.state()], "--home")?;

    let identity =
        read_pending_identity(home)?.map_or_else(|| create_pending_identity(home, HOOKS), Ok)?;
    let request = JoinRequest { address: address.clone(), certificate: identity.pin() };
    let code = invitation
        .roster
        .verification_code(&address.to_string(), request.certificate)
        .map_err(Failure::failed)?;

    print(&format!("line    {request}\nnumber  {code}\n"))?;
    note(format_args!(
        "`line` is the join request, and `number` is the verification code.\n\
         On one existing cosigner, pass the join request to `cosigner propose --add`, or to \
         `--replace` if this machine replaces a lost cosigner.\n\
         Then run `cosigner approve` on the others. Both commands ask for the verification code.\n\
         Waiting for all cosigners to approve…"
    ));

    let candidate = Candidate {
        roster: &invitation.roster,
        addresses: &invitation.addresses,
        address,
        certificate: request.certificate,
    };
    let Some(me) = join_cluster(home, &candidate, &identity, || keeps_waiting(true), HOOKS)? else {
        return Outcome::Pending.report("Run the same command again to keep waiting.\n");
    };

    give_to_service(home.root()).map_err(Failure::could_not("change the owner of", home.root()))?;

    Outcome::Changed.report(&format!(
        "This machine is now cosigner {me}. Start it to receive its shares: systemctl enable --now \
         cosigner\n\
         Once `cosigner status` shows no pending change, run `cosigner backup` on each cosigner.\n\
         The others' RPC credentials are not copied. If `cosigner status` asks for it, set `rpc`.\n\
         keys/ is not encrypted on this machine, even if it is on the others. To encrypt it, see \
         `cosigner keys encrypt --help`.\n"
    ))
}
