//! Reads the PIN and logs in. This process never sends the same wrong PIN to a token twice.
//!
//! Tokens lock themselves after a few wrong PINs, some permanently. So a refused PIN is not tried
//! again, and the last attempt before the lock is left to the operator.

use std::env;

use cosigner_core::types::text_of;
use cosigner_engine::signing::KeyFault;
use cryptoki::context::Pkcs11;
use cryptoki::error::{Error, RvError};
use cryptoki::session::{Session, SessionState, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use zeroize::Zeroizing;

use super::fault::{describe_return_value, fault, is_pin_error};
use super::module::Module;
use crate::backend::{Pin, secret_file};

const MAX_PIN_FILE_BYTES: usize = 4096;

/// What is known about a PIN before it is tried.
struct PinState {
    locked: bool,
    /// The token has already refused this PIN.
    refused: bool,
    /// The token reports that one more wrong PIN would lock it.
    final_try: bool,
}

/// Logs in to a token, unless this process is already logged in. A [`KeyFault::Pin`] describes the
/// problem and its remedy.
pub(super) fn login(
    context: &Pkcs11,
    module: &Module,
    session: &Session,
    slot: Slot,
    pin: &Pin,
) -> Result<(), KeyFault> {
    // Hold this lock until the token has answered, so that two keys cannot try the same wrong PIN.
    let mut refused = module.lock_refused_pins();
    let state = session.get_session_info().map_err(fault)?.session_state();
    let token = context.get_token_info(slot).map_err(fault)?;
    if !token.login_required() || matches!(state, SessionState::RoUser | SessionState::RwUser) {
        return Ok(());
    }

    let token_name = format!("token {:?} (serial {})", token.label(), token.serial_number());
    let text = read(pin)?;
    let pin_state = PinState {
        locked: token.user_pin_locked(),
        refused: refused.contains(token.serial_number(), &text),
        final_try: token.user_pin_final_try(),
    };
    pin_state.check_login_allowed(&token_name, pin)?;

    let secret = AuthPin::new(text.as_str().into());
    match session.login(UserType::User, Some(&secret)) {
        Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(()),
        Err(Error::Pkcs11(value, function)) if is_pin_error(&value) => {
            refused.insert(token.serial_number(), &text);
            let reason = describe_return_value(&value, function);
            Err(KeyFault::Pin(format!(
                "{token_name}: {reason}. The rejected PIN will not be retried. Put the correct PIN in {}",
                pin_location(pin)
            )))
        }
        Err(error) => Err(fault(error)),
    }
}

impl PinState {
    fn check_login_allowed(&self, token_name: &str, pin: &Pin) -> Result<(), KeyFault> {
        if self.locked {
            return Err(KeyFault::Pin(format!(
                "{token_name} has locked its user PIN (CKF_USER_PIN_LOCKED). Unlock it with the SO PIN. No \
                 login is attempted until then"
            )));
        }
        if self.refused {
            return Err(KeyFault::Pin(format!(
                "{token_name} has already rejected this PIN, so it will not be retried. Put the correct \
                 PIN in {}",
                pin_location(pin)
            )));
        }
        if self.final_try {
            return Err(KeyFault::Pin(format!(
                "{token_name} will lock after one more wrong PIN (CKF_USER_PIN_FINAL_TRY), so no login is \
                 attempted. Log in once manually with the correct PIN"
            )));
        }
        Ok(())
    }
}

fn read(pin: &Pin) -> Result<Zeroizing<String>, KeyFault> {
    let text = match pin {
        Pin::Inline(text) => text.clone(),
        Pin::Env(name) => env::var(name).map(Zeroizing::new).map_err(|error| {
            // Do not show this error: its text contains the value.
            let problem = if error == env::VarError::NotPresent { "not set" } else { "not UTF-8" };
            KeyFault::Pin(format!("the environment variable {name} is {problem}"))
        })?,
        Pin::File(path) => {
            let content = secret_file::read(path, "PIN", MAX_PIN_FILE_BYTES)
                .map_err(|error| KeyFault::Pin(error.to_string()))?;
            let text = text_of(&content)
                .map_err(|error| KeyFault::Pin(format!("{}: {error}", path.display())))?;
            Zeroizing::new(text.to_owned())
        }
    };

    // A trailing newline comes from an editor or `echo`, and is not part of the PIN.
    let line = text.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r']);
    if line.is_empty() {
        return Err(KeyFault::Pin(format!("the PIN is empty. Set it in {}", pin_location(pin))));
    }

    // Refuse a PIN that is certainly wrong, because the token counts each attempt.
    if line.chars().any(char::is_control) {
        return Err(KeyFault::Pin(format!(
            "the PIN contains a line break or another control character, so it was not sent to the \
             token. Put only the PIN, on one line, in {}",
            pin_location(pin)
        )));
    }

    Ok(Zeroizing::new(line.to_owned()))
}

/// Says where to put the PIN, as the end of an error message.
fn pin_location(pin: &Pin) -> String {
    match pin {
        Pin::Inline(_) => "cosigner.toml and restart cosigner".to_owned(),
        Pin::Env(name) => format!("the environment variable {name} and restart cosigner"),
        Pin::File(path) => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    fn read_from_file(content: &[u8], mode: u32) -> Result<Zeroizing<String>, KeyFault> {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("pin");
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        read(&Pin::File(path))
    }

    #[test]
    fn login_is_refused_for_a_locked_token_rejected_pin_or_final_try() {
        let check = |locked, refused, final_try| {
            let pin_state = PinState { locked, refused, final_try };
            pin_state.check_login_allowed("token", &Pin::Env("PIN".to_owned()))
        };

        check(false, false, false).unwrap();
        for (locked, refused, final_try, expected) in [
            (true, false, false, "CKF_USER_PIN_LOCKED"),
            (false, true, false, "not be retried"),
            (false, false, true, "CKF_USER_PIN_FINAL_TRY"),
            (true, true, true, "CKF_USER_PIN_LOCKED"),
            (false, true, true, "not be retried"),
        ] {
            let fault = check(locked, refused, final_try).unwrap_err();
            assert!(matches!(&fault, KeyFault::Pin(text) if text.contains(expected)), "{fault}");
        }
    }

    #[test]
    fn pin_ignores_line_endings_and_bom_but_rejects_control_characters() {
        for content in ["12 34", "12 34\n", "12 34\r\n", "\u{feff}12 34\n\n"] {
            assert_eq!(read_from_file(content.as_bytes(), 0o600).unwrap().as_str(), "12 34");
            let inline = Pin::Inline(Zeroizing::new(content.to_owned()));
            assert_eq!(read(&inline).unwrap().as_str(), "12 34");
        }

        for content in ["4321\n5678", "\n4321", "4321\t", "4\u{0}3\u{0}2\u{0}1\u{0}"] {
            let refused = read_from_file(content.as_bytes(), 0o600).unwrap_err().to_string();
            assert!(refused.contains("on one line") && !refused.contains("4321"), "{refused}");
        }
    }

    #[test]
    fn pin_source_errors_never_reveal_the_pin() {
        let loose = read_from_file(b"secret-pin", 0o644).unwrap_err().to_string();
        assert!(loose.contains("run: chmod 0600") && !loose.contains("secret-pin"), "{loose}");
        assert!(read_from_file(b"\n", 0o600).unwrap_err().to_string().contains("the PIN is empty"));
        let binary = read_from_file(b"secret-pin\xff", 0o600).unwrap_err().to_string();
        assert!(binary.contains("not UTF-8 text") && !binary.contains("secret-pin"), "{binary}");

        let unset = read(&Pin::Env("COSIGNER_NO_SUCH_PIN".to_owned())).unwrap_err();
        assert!(matches!(&unset, KeyFault::Pin(text) if text.contains("COSIGNER_NO_SUCH_PIN")));

        let inline = Pin::Inline(Zeroizing::new("secret-pin".to_owned()));
        assert_eq!(read(&inline).unwrap().as_str(), "secret-pin");
        assert!(!pin_location(&inline).contains("secret-pin"));
    }
}
