//! Enums whose variants have one name for serde, messages and parsers.

/// Defines an enum from variants of the form `Variant = "name",`, with `ALL`, `WORDS`, `as_str`, `from_name`
/// and `Display`. The enum must derive `Serialize` or `Deserialize`.
macro_rules! named_enum {
    (
        $(#[$attribute:meta])*
        pub enum $type:ident { $($(#[$variant_attribute:meta])* $variant:ident = $name:literal,)* }
    ) => {
        $(#[$attribute])*
        pub enum $type {
            $($(#[$variant_attribute])* #[serde(rename = $name)] $variant,)*
        }

        impl $type {
            /// All variants, in the order of their declaration.
            pub const ALL: [Self; [$($name,)*].len()] = [$(Self::$variant,)*];
            /// All variants with their names, for the parsers of keywords.
            pub const WORDS: [(&str, Self); Self::ALL.len()] = [$(($name, Self::$variant),)*];

            /// Returns the name used in JSON, files and messages.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the variant with the given name, if this version knows it.
            #[must_use]
            pub fn from_name(name: &str) -> Option<Self> {
                Self::ALL.into_iter().find(|variant| variant.as_str() == name)
            }
        }

        impl std::fmt::Display for $type {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }
    };
}

pub(crate) use named_enum;
