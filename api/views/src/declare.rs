//! The macros that declare views and enums.

/// Declares views. A field's type is any [`Field`](crate::Field), and `= "name"` gives its name in JSON if that differs.
///
/// ```text
/// views::view! {
///     pub struct Listener<'a> {
///         name: &'a str,
///         port: Option<i64>,
///         allowed_routes: AllowedRoutes<'a> = "allowedRoutes",
///     }
/// }
/// ```
#[macro_export]
macro_rules! view {
    (@key $field:ident) => { stringify!($field) };
    (@key $field:ident $key:literal) => { $key };
    ($(
        $(#[$meta:meta])*
        $visibility:vis struct $name:ident<$a:lifetime> {
            $($(#[$field_meta:meta])* $field:ident: $type:ty $(= $key:literal)?),* $(,)?
        }
    )*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy)]
        $visibility struct $name<$a, Viewed = &$a $crate::Value>(Viewed, ::std::marker::PhantomData<&$a ()>);

        #[allow(dead_code, reason = "most views are never read from a map")]
        impl<$a> $name<$a, &$a $crate::JsonMap> {
            /// Views an object that is held as a map, as in the API server. Its fields are ordinary views.
            #[inline]
            pub fn of_map(map: &$a $crate::JsonMap) -> Self {
                Self(map, ::std::marker::PhantomData)
            }
        }

        #[allow(dead_code, reason = "not every view needs each of these")]
        impl<$a> $name<$a> {
            #[inline]
            pub fn of(value: &$a $crate::Value) -> Self {
                Self(value, ::std::marker::PhantomData)
            }

            /// The JSON behind the view, to compare or copy. Null if the object is absent.
            #[inline]
            pub fn json(self) -> &$a $crate::Value {
                self.0
            }

            /// Whether the object is present, even if it is empty.
            #[inline]
            pub fn is_set(self) -> bool {
                !self.0.is_null()
            }
        }

        #[allow(clippy::wrong_self_convention, reason = "the format names the fields")]
        impl<$a, Viewed: $crate::Fields<$a>> $name<$a, Viewed> {
            $(
                $(#[$field_meta])*
                #[inline]
                pub fn $field(self) -> $type {
                    $crate::Field::read(self.0.field($crate::view!(@key $field $($key)?)))
                }
            )*
        }

        impl<$a> $crate::Field<$a> for $name<$a> {
            #[inline]
            fn read(value: &$a $crate::Value) -> Self {
                Self(value, ::std::marker::PhantomData)
            }
        }
    )*};
}

/// Declares enums whose variants stand for strings: their own names, or what `= "text"` gives.
///
/// A view reads one as an `Option`, which is `None` for an absent or unknown string.
#[macro_export]
macro_rules! names {
    ($(
        $(#[$meta:meta])*
        $visibility:vis enum $name:ident { $($(#[$variant_meta:meta])* $variant:ident $(= $text:literal)?),* $(,)? }
    )*) => {$(
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        $visibility enum $name { $($(#[$variant_meta])* $variant),* }

        impl $name {
            /// The string in JSON.
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $crate::view!(@key $variant $($text)?)),* }
            }

            /// `None` for an unknown string.
            pub fn parse(text: &str) -> Option<Self> {
                match text {
                    $($crate::view!(@key $variant $($text)?) => Some(Self::$variant),)*
                    _ => None,
                }
            }
        }

        impl $crate::Scalar<'_> for $name {
            fn from_json(value: &$crate::Value) -> Option<Self> {
                Self::parse(value.as_str()?)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                self.as_str()
            }
        }

        impl ::std::fmt::Display for $name {
            fn fmt(&self, f: &mut ::std::fmt::Formatter<'_>) -> ::std::fmt::Result {
                f.pad(self.as_str())
            }
        }
    )*};
}
