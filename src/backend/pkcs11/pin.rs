//! Reads the PIN and logs in. A token never gets the same wrong PIN twice.
//!
//! Tokens lock themselves after a few wrong PINs, some permanently. So a refused PIN is not tried
//! again, and the last attempt before the lock is left to the operator.

use std::env;

use cryptoki::context::Pkcs11;
use cryptoki::error::{Error, RvError};
use cryptoki::session::{Session, SessionState, UserType};
use cryptoki::slot::Slot;
use cryptoki::types::AuthPin;
use zeroize::Zeroizing;

use super::fault::{fault, is_pin, returned};
use super::module::Module;
use crate::backend::{KeyFault, Pin, secret_file};
use crate::types::text_of;

const MAX_BYTES: usize = 4096;

/// What is known about a PIN before it is tried.
struct PinState {
    locked: bool,
    /// The token has already refused this PIN.
    refused: bool,
    /// The token reports that one more wrong PIN would lock it.
    final_try: bool,
}

/// Logs in to a token, unless this process is already logged in to it.
/// [`KeyFault::Pin`] says what is wrong and what to do.
pub(super) fn login(
    context: &Pkcs11,
    module: &Module,
    session: &Session,
    slot: Slot,
    pin: &Pin,
) -> Result<(), KeyFault> {
    // Keep this lock until the token has answered: see `Module`.
    let mut refused = module.refused();
    let state = session.get_session_info().map_err(fault)?.session_state();
    let token = context.get_token_info(slot).map_err(fault)?;
    if !token.login_required() || matches!(state, SessionState::RoUser | SessionState::RwUser) {
        return Ok(());
    }
    let of = format!("token {:?} (serial {})", token.label(), token.serial_number());
    let text = read(pin)?;
    let pin_state = PinState {
        locked: token.user_pin_locked(),
        refused: refused.contains(token.serial_number(), &text),
        final_try: token.user_pin_final_try(),
    };
    pin_state.allows_a_try(&of, pin)?;
    let secret = AuthPin::new(text.as_str().into());
    match session.login(UserType::User, Some(&secret)) {
        Ok(()) | Err(Error::Pkcs11(RvError::UserAlreadyLoggedIn, _)) => Ok(()),
        Err(Error::Pkcs11(value, function)) if is_pin(&value) => {
            refused.insert(token.serial_number(), &text);
            let said = returned(&value, function);
            Err(KeyFault::Pin(format!(
                "{of}: {said}. The rejected PIN will not be retried. Put the correct PIN in {}",
                place(pin)
            )))
        }
        Err(error) => Err(fault(error)),
    }
}

impl PinState {
    fn allows_a_try(&self, of: &str, pin: &Pin) -> Result<(), KeyFault> {
        if self.locked {
            return Err(KeyFault::Pin(format!(
                "{of} has locked its user PIN (CKF_USER_PIN_LOCKED). Unlock it with the SO PIN. No \
                 login is attempted until then"
            )));
        }
        if self.refused {
            return Err(KeyFault::Pin(format!(
                "{of} has already rejected this PIN, so it will not be retried. Put the correct \
                 PIN in {}",
                place(pin)
            )));
        }
        if self.final_try {
            return Err(KeyFault::Pin(format!(
                "{of} will lock after one more wrong PIN (CKF_USER_PIN_FINAL_TRY), so no login is \
                 attempted. Log in once manually with the correct PIN"
            )));
        }
        Ok(())
    }
}

fn read(pin: &Pin) -> Result<Zeroizing<String>, KeyFault> {
    let text = match pin {
        Pin::Inline(text) => text.clone(),
        Pin::Env(name) => env::var(name).map(Zeroizing::new).map_err(|why| {
            // Do not show this error: its text contains the value.
            let is = if why == env::VarError::NotPresent { "not set" } else { "not UTF-8" };
            KeyFault::Pin(format!("the environment variable {name} is {is}"))
        })?,
        Pin::File(path) => {
            let content = secret_file::read(path, "PIN", MAX_BYTES)
                .map_err(|error| KeyFault::Pin(error.to_string()))?;
            let text = text_of(&content)
                .map_err(|why| KeyFault::Pin(format!("{}: {why}", path.display())))?;
            Zeroizing::new(text.to_owned())
        }
    };
    // A line end comes from an editor or `echo` and is not part of the PIN.
    let line = text.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r']);
    if line.is_empty() {
        return Err(KeyFault::Pin(format!("the PIN is empty. Set it in {}", place(pin))));
    }
    // Refuse a PIN that is certainly wrong, because the token counts each attempt.
    if line.chars().any(char::is_control) {
        return Err(KeyFault::Pin(format!(
            "the PIN contains a line break or another control character, so it was not sent to the \
             token. Put only the PIN, on one line, in {}",
            place(pin)
        )));
    }
    Ok(Zeroizing::new(line.to_owned()))
}

fn place(pin: &Pin) -> String {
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

    fn in_file(content: &[u8], mode: u32) -> Result<Zeroizing<String>, KeyFault> {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join("pin");
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        read(&Pin::File(path))
    }

    #[test]
    fn no_pin_is_offered_to_a_token_that_is_locked_or_one_try_before_it() {
        let said = |locked, refused, final_try| {
            let pin_state = PinState { locked, refused, final_try };
            pin_state.allows_a_try("token", &Pin::Env("PIN".to_owned()))
        };
        said(false, false, false).unwrap();
        for (locked, refused, final_try, word) in [
            (true, false, false, "CKF_USER_PIN_LOCKED"),
            (false, true, false, "not be retried"),
            (false, false, true, "CKF_USER_PIN_FINAL_TRY"),
            (true, true, true, "CKF_USER_PIN_LOCKED"),
            (false, true, true, "not be retried"),
        ] {
            let fault = said(locked, refused, final_try).unwrap_err();
            assert!(matches!(&fault, KeyFault::Pin(text) if text.contains(word)), "{fault}");
        }
    }

    #[test]
    fn line_ends_and_byte_order_marks_are_no_part_of_a_pin_and_one_with_control_characters_is_none()
    {
        for content in ["12 34", "12 34\n", "12 34\r\n", "\u{feff}12 34\n\n"] {
            assert_eq!(in_file(content.as_bytes(), 0o600).unwrap().as_str(), "12 34");
            let inline = Pin::Inline(Zeroizing::new(content.to_owned()));
            assert_eq!(read(&inline).unwrap().as_str(), "12 34");
        }
        for content in ["4321\n5678", "\n4321", "4321\t", "4\u{0}3\u{0}2\u{0}1\u{0}"] {
            let refused = in_file(content.as_bytes(), 0o600).unwrap_err().to_string();
            assert!(refused.contains("on one line") && !refused.contains("4321"), "{refused}");
        }
    }

    #[test]
    fn says_what_is_wrong_with_where_the_pin_is_and_never_the_pin() {
        let loose = in_file(b"secret-pin", 0o644).unwrap_err().to_string();
        assert!(loose.contains("run: chmod 0600") && !loose.contains("secret-pin"), "{loose}");
        assert!(in_file(b"\n", 0o600).unwrap_err().to_string().contains("the PIN is empty"));
        let binary = in_file(b"secret-pin\xff", 0o600).unwrap_err().to_string();
        assert!(binary.contains("not UTF-8 text") && !binary.contains("secret-pin"), "{binary}");
        let unset = read(&Pin::Env("COSIGNER_NO_SUCH_PIN".to_owned())).unwrap_err();
        assert!(matches!(&unset, KeyFault::Pin(text) if text.contains("COSIGNER_NO_SUCH_PIN")));
        let inline = Pin::Inline(Zeroizing::new("secret-pin".to_owned()));
        assert_eq!(read(&inline).unwrap().as_str(), "secret-pin");
        assert!(!place(&inline).contains("secret-pin"));
    }
}
