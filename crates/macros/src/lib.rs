//! The derive of `Failure`, and `diagnosis!`. Begin at `tailpost_core::report`, which exports and explains both.
//!
//! miette's derive was the alternative. It passes on a nested error's help only where an attribute says so, and a
//! forgotten attribute would lose a remedy in silence.

mod derive;
mod format;

use proc_macro::TokenStream;

#[proc_macro_derive(Failure, attributes(remedy, retry, recovery))]
pub fn derive_failure(input: TokenStream) -> TokenStream {
    derive::expand(&syn::parse_macro_input!(input))
        .unwrap_or_else(syn::Error::into_compile_error)
        .into()
}

/// Like `format!`, but returns a `Diagnosis`. An argument that is a `Failure` gives its cause to the text, and keeps its
/// remedies as data.
#[proc_macro]
pub fn diagnosis(input: TokenStream) -> TokenStream {
    format::expand(&syn::parse_macro_input!(input)).into()
}
