//! Converts the errors of a module to a [`KeyFault`].

use cosigner_engine::signing::KeyFault;
use cryptoki::context::Function;
use cryptoki::error::{Error, RvError};

/// Classifies an error of a module by its remedy.
pub(super) fn fault(error: Error) -> KeyFault {
    let Error::Pkcs11(value, function) = &error else {
        return KeyFault::Other(error.to_string());
    };
    let text = describe_return_value(value, *function);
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
        value if is_pin_error(value) => KeyFault::Pin(text),
        RvError::UserPinNotInitialized => {
            KeyFault::Pin(format!("{text}. The token has no user PIN yet. Set one"))
        }
        RvError::KeyFunctionNotPermitted
        | RvError::KeyTypeInconsistent
        | RvError::KeySizeRange
        | RvError::CurveNotSupported
        | RvError::MechanismInvalid
        | RvError::MechanismParamInvalid
        | RvError::FunctionNotSupported => KeyFault::Unusable(format!(
            "{text}. An Ed25519 key requires CKM_EDDSA, and a secp256k1 key requires CKM_ECDSA"
        )),
        _ => KeyFault::Other(text),
    }
}

/// Whether a login failed because of its PIN.
pub(super) const fn is_pin_error(value: &RvError) -> bool {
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
pub(super) fn describe_return_value(value: &RvError, function: Function) -> String {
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

    fn sign_fault(value: RvError) -> KeyFault {
        fault(Error::Pkcs11(value, Function::Sign))
    }

    #[test]
    fn fault_message_uses_the_standard_ckr_name() {
        let text = sign_fault(RvError::DeviceRemoved).to_string();
        assert_eq!(text, "cannot be reached: C_Sign returned CKR_DEVICE_REMOVED");
    }

    #[test]
    fn return_values_map_to_reason_codes_and_transience() {
        for (value, reason_code, is_transient) in [
            (RvError::TokenNotPresent, "unreachable", true),
            (RvError::SessionHandleInvalid, "unreachable", true),
            (RvError::ObjectHandleInvalid, "unreachable", true),
            (RvError::PinIncorrect, "pin", true),
            (RvError::UserPinNotInitialized, "pin", true),
            (RvError::KeyFunctionNotPermitted, "unfit", false),
            (RvError::MechanismInvalid, "unfit", false),
            (RvError::ArgumentsBad, "failed", true),
        ] {
            let fault = sign_fault(value);
            assert_eq!(
                (fault.reason_code(), fault.may_be_transient()),
                (reason_code, is_transient),
                "{value:?}"
            );
        }
    }
}
