//! The verification code, which operators read aloud to confirm that they have the same data.

use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};

use super::ValueError;

const GROUPS: usize = 5;
/// The digits in a group, few enough to read aloud in one go.
const DIGITS_PER_GROUP: usize = 4;

/// Argon2id's memory cost: 64 MiB. With these passes, one hash takes a tenth of a second.
const MEMORY_KIB: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 4;
const SALT: &[u8] = b"cosigner check number v1";

/// A verification code: twenty digits derived from a hash, such as `0417 9925 3308 6142 5570`.
///
/// It defends against an attacker who alters data in transit, so that two operators get different
/// data and believe that it is the same. The attacker chooses both versions, and so needs only a
/// collision. Among 10^20 codes, that takes about 10^10 attempts. Each attempt costs 64 MiB and a
/// tenth of a second, or about thirty machine-years in total, and the search must finish while the
/// data is in transit.
///
/// Without the slow hash, the search would take seconds. A code as long as a full hash would be too
/// tedious to compare.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerificationCode([u8; GROUPS * DIGITS_PER_GROUP]);

impl VerificationCode {
    /// Derives the code from a hash. Takes a tenth of a second.
    ///
    /// # Errors
    /// [`ValueError`] if Argon2 cannot run.
    pub fn from_hash(hash: &[u8; 32]) -> Result<Self, ValueError> {
        let failed = |error| ValueError(format!("cannot compute the verification code: {error}"));
        let mut bytes = [0; 16];
        let params = Params::new(MEMORY_KIB, PASSES, LANES, Some(bytes.len())).map_err(failed)?;
        let argon2 = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        argon2.hash_password_into(hash, SALT, &mut bytes).map_err(failed)?;

        let mut rest = u128::from_be_bytes(bytes);
        Ok(Self(std::array::from_fn(|_| {
            let digit = rest % 10;
            rest /= 10;
            // The digit is below 10, so the cast cannot truncate.
            digit as u8
        })))
    }
}

impl fmt::Display for VerificationCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, digit) in self.0.iter().enumerate() {
            let space = if index > 0 && index % DIGITS_PER_GROUP == 0 { " " } else { "" };
            write!(f, "{space}{digit}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verification_code_is_stable_and_has_five_groups_of_four_digits() {
        let code = |byte| VerificationCode::from_hash(&[byte; 32]).unwrap().to_string();
        // The code must be the same in all releases.
        assert_eq!(code(1), "0851 1717 7209 8482 9691");
        assert_ne!(code(1), code(2));

        let groups = code(2);
        let groups: Vec<&str> = groups.split(' ').collect();
        let is_group =
            |group: &&str| group.len() == 4 && group.bytes().all(|byte| byte.is_ascii_digit());
        assert!(groups.len() == 5 && groups.iter().all(is_group), "{groups:?}");
    }
}
