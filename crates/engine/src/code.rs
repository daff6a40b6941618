//! Enums whose variants have released names, such as `member_away`.

/// Declares an enum whose variants are spelled in snake case in JSON and by `Display`. It gets a
/// variant `Other`, which holds a name from a newer release.
#[macro_export]
macro_rules! code_enum {
    ($(#[$meta:meta])* $visibility:vis enum $name:ident { $($variants:tt)* }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[derive(serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "snake_case")]
        $visibility enum $name {
            $($variants)*
            /// A name that this release does not know.
            #[serde(untagged)]
            Other(String),
        }

        impl From<&str> for $name {
            fn from(name: &str) -> Self {
                let input = serde::de::value::StrDeserializer::<serde::de::value::Error>::new(name);
                serde::Deserialize::deserialize(input).unwrap_or_else(|_| Self::Other(name.into()))
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                serde::Serialize::serialize(self, f)
            }
        }
    };
}

/// The name of a code as it appears in a sentence, with spaces instead of underscores.
pub fn in_words(code: &impl ToString) -> String {
    code.to_string().replace('_', " ")
}

/// Joins the names of several codes.
pub fn join(codes: &[impl ToString], separator: &str) -> String {
    codes.iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}

#[cfg(test)]
mod tests {
    code_enum! {
        enum Example {
            TwoWords,
        }
    }

    #[test]
    fn known_and_unknown_names_survive_a_round_trip() {
        let newer = Example::Other("newer".to_owned());
        for (name, variant) in [("two_words", Example::TwoWords), ("newer", newer)] {
            assert_eq!((Example::from(name), variant.to_string()), (variant.clone(), name.into()));
            assert_eq!(serde_json::to_value(&variant).unwrap(), name);
            assert_eq!(serde_json::from_value::<Example>(name.into()).unwrap(), variant);
        }
    }
}
