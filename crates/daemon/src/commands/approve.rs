//! Turns the operator's answers into the approval of a membership change.
//!
//! A new certificate is approved only if the operator enters the verification code that its machine
//! displays. This protects against an altered join request or invitation, provided that the
//! operator reads the code from that machine's own screen.

use cosigner_engine::custody::{Change, Machine};
use cosigner_home::failure::Failure;
use cosigner_home::load::KnownMembers;

use crate::control::ApproveChange;

/// Returns the request that approves `change`. `review` shows the change to the operator, and is
/// told whether a verification code is needed. `codes_for` returns what the operator has entered.
pub fn verify_change(
    known: &KnownMembers,
    change: &Change,
    review: impl FnOnce(bool) -> Result<(), Failure>,
    codes_for: impl Fn(&Machine) -> Result<Vec<String>, Failure>,
) -> Result<ApproveChange, Failure> {
    let is_unknown = |machine: &&Machine| {
        machine.member != known.me
            && !known.certificates.accepts(machine.member, machine.certificate)
    };
    let unverified_machines: Vec<&Machine> = change.machines.iter().filter(is_unknown).collect();

    review(!unverified_machines.is_empty())?;
    for machine in unverified_machines {
        check_verification_code(change, machine, &codes_for)?;
    }
    Ok(ApproveChange(change.clone()))
}

/// Checks the verification code of a new machine.
///
/// The operator enters the code instead of comparing it by eye. An attacker who proposes their own
/// machine cannot make its code match the genuine machine's.
fn check_verification_code(
    change: &Change,
    machine: &Machine,
    codes_for: impl Fn(&Machine) -> Result<Vec<String>, Failure>,
) -> Result<(), Failure> {
    let Machine { address, certificate, .. } = machine;
    let digits = |text: &str| text.chars().filter(char::is_ascii_digit).collect::<String>();
    let expected = digits(
        &change
            .before
            .verification_code(address, *certificate)
            .map_err(Failure::failed)?
            .to_string(),
    );

    if codes_for(machine)?.iter().any(|code| digits(code) == expected) {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "the verification code does not match the machine proposed for {address}. Nothing was \
         approved. Check the code, and that the address is the one that `join` printed. Otherwise \
         either the join request or the invitation was altered in transit, or the invitation \
         predates a membership change"
    )))
}
