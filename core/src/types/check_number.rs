//! A number that people compare by voice, to find out whether they have the same data.

use std::fmt;

use argon2::{Algorithm, Argon2, Params, Version};

use super::ValueError;

const GROUPS: usize = 5;
/// Digits that are easy to read out in one go.
const IN_GROUP: usize = 4;

/// Of Argon2id, in KiB: 64 MiB. With the passes this takes a tenth of a second.
const MEMORY: u32 = 64 << 10;
const PASSES: u32 = 3;
const LANES: u32 = 4;
const SALT: &[u8] = b"cosigner check number v1";

/// Twenty digits that stand for a hash, in five groups: `0417 9925 3308 6142 5570`.
///
/// It protects from somebody who changes data on its way, so that two people get different data and believe that it is
/// the same. Such an attacker chooses what both get, and so needs any two of many candidates with the same number. Among
/// 10^20 numbers that takes about 10^10 attempts. Each attempt costs 64 MiB and a tenth of a second, all of them some
/// thirty years of one machine, and they have to be finished while the data is on its way. Without the slow function
/// they would take seconds; with as many digits as a hash has, nobody would compare them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckNumber([u8; GROUPS * IN_GROUP]);

impl CheckNumber {
    /// The number of a hash. Takes a tenth of a second.
    ///
    /// # Errors
    /// [`ValueError`] if the slow function cannot run.
    pub fn of(hash: &[u8; 32]) -> Result<Self, ValueError> {
        let failed = |why| ValueError(format!("cannot compute the verification code: {why}"));
        let mut bytes = [0; 16];
        let params = Params::new(MEMORY, PASSES, LANES, Some(bytes.len())).map_err(failed)?;
        let slow = Argon2::new(Algorithm::Argon2id, Version::V0x13, params);
        slow.hash_password_into(hash, SALT, &mut bytes).map_err(failed)?;
        let mut rest = u128::from_be_bytes(bytes);
        Ok(Self(std::array::from_fn(|_| {
            let digit = rest % 10;
            rest /= 10;
            // Below 10.
            digit as u8
        })))
    }
}

impl fmt::Display for CheckNumber {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, digit) in self.0.iter().enumerate() {
            let space = if at > 0 && at % IN_GROUP == 0 { " " } else { "" };
            write!(f, "{space}{digit}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_the_same_for_the_same_hash_alone_and_easy_to_read_out() {
        let number = |byte| CheckNumber::of(&[byte; 32]).unwrap().to_string();
        // All releases have to agree.
        assert_eq!(number(1), "0851 1717 7209 8482 9691");
        assert_ne!(number(1), number(2));
        let groups = number(2);
        let groups: Vec<&str> = groups.split(' ').collect();
        let is_group = |it: &&str| it.len() == 4 && it.bytes().all(|it| it.is_ascii_digit());
        assert!(groups.len() == 5 && groups.iter().all(is_group), "{groups:?}");
    }
}
