//! Wrapper types that validate a TOML value during deserialization, so that the parser's error
//! includes the value's line.

use std::fmt;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use cosigner_core::types::{
    Algorithm, ChainId, MemberId, PublicKey, PublicKeyError, base64_bytes, bind_address,
};
use serde::de::{Deserialize, Deserializer, Error, Visitor};
use toml::Spanned;
use zeroize::Zeroizing;

use super::text::{Lines, quoted};
use super::{ConfigError, ValueError};

/// A TOML string that is parsed with `T::from_str`.
#[derive(Clone, Debug)]
pub(super) struct Parsed<T>(pub(super) T);

/// An address to listen on.
#[derive(Clone, Copy)]
pub(super) struct Bind(pub(super) SocketAddr);

impl FromStr for Bind {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        bind_address(text).map(Self)
    }
}

impl fmt::Display for Bind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// 32 bytes in base64: a public share or a cluster's setup hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bytes32(pub(super) [u8; 32]);

impl FromStr for Bytes32 {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        // Never show the value, because it could be a misplaced private key.
        let invalid =
            |found| ValueError::new(format!("expected 32 bytes in base64, found {found}"));

        let bytes = base64_bytes(text).ok_or_else(|| invalid("something else".to_owned()))?;
        let key = bytes.as_slice().try_into();
        key.map(Self).map_err(|_| invalid(format!("{} bytes", bytes.len())))
    }
}

/// A public key in base64 whose algorithm is given by another setting.
#[derive(Clone, PartialEq, Eq)]
pub struct PublicKeyText(Zeroizing<Vec<u8>>);

impl FromStr for PublicKeyText {
    type Err = ValueError;

    fn from_str(text: &str) -> Result<Self, ValueError> {
        // Never show the value, because it could be a misplaced private key.
        let invalid =
            || ValueError::new("expected a public key in base64, found something else".to_owned());
        base64_bytes(text).map(Self).ok_or_else(invalid)
    }
}

impl PublicKeyText {
    /// Decodes the bytes as a public key of `algorithm`.
    pub fn decode_as(&self, algorithm: Algorithm) -> Result<PublicKey, PublicKeyError> {
        PublicKey::from_encoding(algorithm, &self.0)
    }
}

/// Decodes a `public_key` setting with the key's `algorithm`.
pub(super) fn public_key(
    text: &Spanned<Parsed<PublicKeyText>>,
    algorithm: Algorithm,
    lines: &Lines<'_>,
) -> Result<PublicKey, ConfigError> {
    text.get_ref().0.decode_as(algorithm).map_err(|error| {
        lines.line(text).refuse(format_args!(
            "public_key: {error}; it must match the key's `algorithm` (default: ed25519)"
        ))
    })
}

impl fmt::Debug for PublicKeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PublicKeyText({} bytes)", self.0.len())
    }
}

/// A chain ID, validated as operator input.
#[derive(Clone, Debug)]
pub(super) struct Chain(pub(super) ChainId);

/// An integer within an inclusive range.
#[derive(Clone, Copy, Debug)]
pub(super) struct Number<const MIN: u64, const MAX: u64>(pub(super) u64);

/// A member ID, written as a number or as a table key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Id(pub(super) MemberId);

/// The parsed type of a setting that has a default.
pub(super) trait RawValue {
    /// The type of the default: the value without its wrappers.
    type Value;

    fn value(&self) -> Self::Value;

    fn to_toml(value: &Self::Value) -> String;
}

impl<T: Clone + fmt::Display> RawValue for Parsed<T> {
    type Value = T;

    fn value(&self) -> T {
        self.0.clone()
    }

    fn to_toml(value: &T) -> String {
        quoted(value)
    }
}

impl<R: RawValue> RawValue for Spanned<R> {
    type Value = R::Value;

    fn value(&self) -> R::Value {
        self.get_ref().value()
    }

    fn to_toml(value: &R::Value) -> String {
        R::to_toml(value)
    }
}

impl<const MIN: u64, const MAX: u64> RawValue for Number<MIN, MAX> {
    type Value = u64;

    fn value(&self) -> u64 {
        self.0
    }

    fn to_toml(value: &u64) -> String {
        value.to_string()
    }
}

impl RawValue for bool {
    type Value = Self;

    fn value(&self) -> Self {
        *self
    }

    fn to_toml(value: &Self) -> String {
        value.to_string()
    }
}

impl RawValue for PathBuf {
    type Value = Self;

    fn value(&self) -> Self {
        self.clone()
    }

    fn to_toml(value: &Self) -> String {
        quoted(value.display())
    }
}

impl<'de, T> Deserialize<'de> for Parsed<T>
where
    T: FromStr,
    T::Err: fmt::Display,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text<T>(PhantomData<T>);

        impl<T> Visitor<'_> for Text<T>
        where
            T: FromStr,
            T::Err: fmt::Display,
        {
            type Value = Parsed<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Parsed<T>, E> {
                text.parse().map(Parsed).map_err(E::custom)
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<Parsed<T>, E> {
                Err(unquoted_error::<T, E>(&number.to_string()))
            }

            fn visit_f64<E: Error>(self, number: f64) -> Result<Parsed<T>, E> {
                Err(unquoted_error::<T, E>(&number.to_string()))
            }

            fn visit_bool<E: Error>(self, value: bool) -> Result<Parsed<T>, E> {
                Err(unquoted_error::<T, E>(&value.to_string()))
            }
        }

        deserializer.deserialize_any(Text(PhantomData))
    }
}

/// The error for a number or boolean where a string is expected. If `T` accepts the text, the error
/// suggests quoting it. Otherwise it includes `T`'s own error.
fn unquoted_error<T: FromStr<Err: fmt::Display>, E: Error>(found: &str) -> E {
    match found.parse::<T>() {
        Ok(_) => E::custom(format_args!("expected a string; write {found:?}, in quotes")),
        Err(error) => E::custom(format_args!("expected a string in quotes: {error}")),
    }
}

impl<'de, const MIN: u64, const MAX: u64> Deserialize<'de> for Number<MIN, MAX> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Within<const MIN: u64, const MAX: u64>;

        impl<const MIN: u64, const MAX: u64> Visitor<'_> for Within<MIN, MAX> {
            type Value = Number<MIN, MAX>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                // This is TOML's largest integer, so the upper limit is not worth mentioning.
                if MAX == i64::MAX.unsigned_abs() {
                    return write!(f, "a number, {MIN} or more");
                }
                write!(f, "a number from {MIN} to {MAX}")
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<Number<MIN, MAX>, E> {
                match u64::try_from(number) {
                    Ok(within) if (MIN..=MAX).contains(&within) => Ok(Number(within)),
                    _ => Err(E::invalid_value(serde::de::Unexpected::Signed(number), &self)),
                }
            }
        }

        deserializer.deserialize_any(Within::<MIN, MAX>)
    }
}

impl<'de> Deserialize<'de> for Chain {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        ChainId::typed(&text).map(Chain).map_err(D::Error::custom)
    }
}

impl<'de> Deserialize<'de> for Id {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Number;

        impl Visitor<'_> for Number {
            type Value = Id;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a member ID from 1 to 15")
            }

            fn visit_u64<E: Error>(self, number: u64) -> Result<Id, E> {
                MemberId::new(number).map(Id).map_err(E::custom)
            }

            fn visit_i64<E: Error>(self, number: i64) -> Result<Id, E> {
                match u64::try_from(number) {
                    Ok(number) => self.visit_u64(number),
                    Err(_) => Err(E::invalid_value(serde::de::Unexpected::Signed(number), &self)),
                }
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Id, E> {
                match text.parse() {
                    Ok(number) => self.visit_u64(number),
                    Err(_) => Err(E::invalid_value(serde::de::Unexpected::Str(text), &self)),
                }
            }
        }

        deserializer.deserialize_any(Number)
    }
}
