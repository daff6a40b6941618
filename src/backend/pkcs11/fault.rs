//! Converts the errors of a module to a [`KeyFault`].

use cryptoki::context::Function;
use cryptoki::error::{Error, RvError};

use crate::backend::KeyFault;

/// Classifies an error of a module by its remedy.
pub(super) fn fault(error: Error) -> KeyFault {
    let Error::Pkcs11(value, function) = &error else {
        return KeyFault::Other(error.to_string());
    };
    let text = returned(value, *function);
    match value {
        RvError::DeviceRemoved
        | RvError::DeviceError
        | RvError::DeviceMemory
        | RvError::TokenNotPresent
        | RvError::TokenNotRecognized
        | RvError::SlotIdInvalid
        | RvError::SessionClosed
        | RvError::SessionCount
        | RvError::SessionHandleInvalid
        | RvError::KeyHandleInvalid
        | RvError::ObjectHandleInvalid
        | RvError::UserNotLoggedIn
        | RvError::CryptokiNotInitialized
        | RvError::GeneralError
        | RvError::FunctionFailed => KeyFault::Unreachable(text),
        value if is_pin(value) => KeyFault::Pin(text),
        RvError::UserPinNotInitialized => {
            KeyFault::Pin(format!("{text}. The token has no user PIN yet. Set one"))
        }
        RvError::KeyFunctionNotPermitted
        | RvError::KeyTypeInconsistent
        | RvError::KeySizeRange
        | RvError::CurveNotSupported
        | RvError::MechanismInvalid
        | RvError::MechanismParamInvalid
        | RvError::FunctionNotSupported => KeyFault::Unfit(format!(
            "{text}. An Ed25519 key requires CKM_EDDSA, and a secp256k1 key requires CKM_ECDSA"
        )),
        _ => KeyFault::Other(text),
    }
}

/// Whether a login failed because of its PIN.
pub(super) const fn is_pin(value: &RvError) -> bool {
    matches!(
        value,
        RvError::PinIncorrect
            | RvError::PinInvalid
            | RvError::PinLenRange
            | RvError::PinExpired
            | RvError::PinLocked
    )
}

/// Names the call and its return value as the PKCS#11 standard does: `PinIncorrect` becomes
/// `CKR_PIN_INCORRECT`.
pub(super) fn returned(value: &RvError, function: Function) -> String {
    let mut name = format!("C_{function:?} returned CKR");
    for c in format!("{value:?}").chars() {
        if c.is_ascii_uppercase() {
            name.push('_');
        }
        name.push(c.to_ascii_uppercase());
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(value: RvError) -> KeyFault {
        fault(Error::Pkcs11(value, Function::Sign))
    }

    #[test]
    fn names_the_return_value_as_the_standard_does() {
        let text = of(RvError::DeviceRemoved).to_string();
        assert_eq!(text, "cannot be reached: C_Sign returned CKR_DEVICE_REMOVED");
    }

    #[test]
    fn sorts_by_what_can_be_done_about_it() {
        for (value, word, may_pass) in [
            (RvError::TokenNotPresent, "unreachable", true),
            (RvError::SessionHandleInvalid, "unreachable", true),
            (RvError::ObjectHandleInvalid, "unreachable", true),
            (RvError::PinIncorrect, "pin", true),
            (RvError::UserPinNotInitialized, "pin", true),
            (RvError::KeyFunctionNotPermitted, "unfit", false),
            (RvError::MechanismInvalid, "unfit", false),
            (RvError::ArgumentsBad, "failed", true),
        ] {
            let fault = of(value);
            assert_eq!((fault.word(), fault.may_pass()), (word, may_pass), "{value:?}");
        }
    }
}
