//! Describes each setting of `cosigner.toml` once.
//!
//! The `settings!` macro declares a table's parser together with one [`Descriptor`] per setting, so
//! no setting can be parsed without being described. The descriptors drive `config show`, the file
//! of a new home directory, what cosigners compare and inherit, and `docs/reference/settings.md`.

use super::text::{inline_table, quoted};

/// One setting of a table. `T` holds the table's validated values.
pub(super) struct Descriptor<T> {
    pub(super) name: &'static str,
    /// The default in TOML syntax.
    pub(super) default: Option<fn() -> String>,
    /// The effective value, without secrets.
    pub(super) show: fn(&T) -> Shown,
    /// Whether cosigners report a peer that has another value. Only for `[[chain]]`.
    pub(super) must_agree: bool,
    /// Whether a cosigner copies a peer's value with its first share of the chain. Only for
    /// `[[chain]]`, and never for a setting that widens what may be signed.
    pub(super) is_inherited: bool,
    /// The comment at the end of the setting's line in a new file.
    pub(super) hint: Option<&'static str>,
    /// For a setting without a default: the comment that a new file shows in its place.
    pub(super) note: Option<&'static str>,
    /// For the reference page: what the setting does.
    pub(super) description: &'static str,
    /// For the reference page: the accepted values.
    pub(super) values: &'static str,
    /// For the reference page: what stands in for a default, such as "required".
    pub(super) if_unset: &'static str,
}

/// An effective value. All strings are in TOML syntax.
pub(super) enum Shown {
    Nothing,
    Value(String),
    /// A table of settings, each with its own default.
    Table(Vec<(String, String)>),
    /// A table whose keys the operator chooses.
    Map(Vec<(String, String)>),
}

/// A setting's row in the reference page. The texts are Markdown.
#[derive(Debug)]
pub struct ReferenceRow {
    pub name: &'static str,
    pub values: &'static str,
    pub default: String,
    pub description: &'static str,
}

/// Declares the struct that a table is parsed into, and its descriptors as `SETTINGS`:
///
/// ```text
/// struct RawTable for ValidatedTable {
///     /// The description for the reference page.
///     name: ParsedType = default => { other fields of its Descriptor }
/// }
/// ```
///
/// A setting with a default gets a method of the same name, which returns its value or the default.
/// Any other setting is required unless its type is an `Option`. The order of the settings is that
/// of `config show`.
macro_rules! settings {
    (
        $(#[$attribute:meta])*
        struct $table:ident for $validated:ty {$(
            $(#[doc = $description:literal])+
            $name:ident: $parsed:ty $(= $default:expr)? => { $($field:ident: $value:expr,)* }
        )*}
    ) => {
        #[derive(serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        $(#[$attribute])*
        pub(in crate::config) struct $table {
            $($name: field_type!($parsed $(= $default)?),)*
        }

        impl $table {
            pub(in crate::config) const SETTINGS: &[Descriptor<$validated>] = &[$(
                Descriptor {
                    $(default: Some(|| <$parsed as RawValue>::to_toml(&$default)),)?
                    $($field: $value,)*
                    ..Descriptor::new(stringify!($name), concat!($($description),+))
                },
            )*];

            $($(
                fn $name(&self) -> <$parsed as RawValue>::Value {
                    self.$name.as_ref().map_or_else(|| $default, RawValue::value)
                }
            )?)*
        }
    };
}

/// A setting with a default may be absent from the file.
macro_rules! field_type {
    ($parsed:ty) => { $parsed };
    ($parsed:ty = $default:expr) => { Option<$parsed> };
}

pub(super) use {field_type, settings};

impl<T> Descriptor<T> {
    /// The base that other descriptors override: an optional setting without a default, which
    /// appears only in the reference page.
    pub(super) const fn new(name: &'static str, description: &'static str) -> Self {
        Self {
            name,
            default: None,
            show: |_| Shown::Nothing,
            must_agree: false,
            is_inherited: false,
            hint: None,
            note: None,
            description,
            values: "",
            if_unset: "–",
        }
    }

    pub(super) fn reference_row(&self) -> ReferenceRow {
        let default = match self.default {
            Some(default) => format!("`{}`", default()),
            None => self.if_unset.to_owned(),
        };
        let description = self.description.trim_start();
        ReferenceRow { name: self.name, values: self.values, default, description }
    }

    /// The setting's name and its effective value in TOML syntax, if it has one.
    pub(super) fn entry(&self, table: &T) -> Option<(String, String)> {
        let value = match (self.show)(table) {
            Shown::Nothing => return None,
            Shown::Value(value) => value,
            Shown::Table(entries) | Shown::Map(entries) => inline_table(&entries),
        };
        Some((self.name.to_owned(), value))
    }
}

impl Shown {
    pub(super) fn string(text: impl ToString) -> Self {
        Self::Value(quoted(text))
    }

    /// A value whose text is already TOML, such as a number.
    pub(super) fn toml(value: impl ToString) -> Self {
        Self::Value(value.to_string())
    }

    pub(super) fn if_set<V>(value: Option<V>, show: impl FnOnce(V) -> Self) -> Self {
        value.map_or(Self::Nothing, show)
    }
}
