//! Expands `diagnosis!` to a `format!` whose arguments are collected if they are failures.

use proc_macro2::TokenStream;
use quote::{ToTokens, quote};
use syn::parse::{Parse, ParseStream};
use syn::{Expr, Ident, LitStr, Token};

pub(crate) struct FormatCall {
    template: LitStr,
    /// Each argument, with its name unless it is positional.
    arguments: Vec<(Option<String>, Expr)>,
}

impl Parse for FormatCall {
    fn parse(input: ParseStream<'_>) -> syn::Result<Self> {
        let template = input.parse()?;
        input.parse::<Option<Token![,]>>()?;
        let arguments = input.parse_terminated(Expr::parse, Token![,])?;
        let arguments = Vec::from_iter(arguments.into_iter().map(|argument| match argument {
            Expr::Assign(named) => (Some(named.left.to_token_stream().to_string()), *named.right),
            positional => (None, positional),
        }));
        Ok(Self { template, arguments })
    }
}

pub(crate) fn expand(FormatCall { template, arguments }: &FormatCall) -> TokenStream {
    let ident = |name: &str| Ident::new(name, template.span());
    let argument = |name: Option<&str>, value: &dyn ToTokens| {
        let name = name.map(ident).into_iter();
        quote!(#(#name =)* (&Argument(&(#value))).collect_into(&mut __nested))
    };
    let given = arguments.iter().map(|(name, value)| argument(name.as_deref(), value));
    let mut captured = placeholder_names(&template.value());
    captured.retain(|name| arguments.iter().all(|(given, _)| given.as_ref() != Some(name)));
    let captured = captured.iter().map(|name| argument(Some(name), &ident(name)));
    quote! {{
        #[allow(unused_imports)]
        use ::tailpost_core::report::nested::*;
        let mut __nested = Nested::default();
        let __cause = ::std::format!(#template, #(#given,)* #(#captured,)*);
        __nested.finish(__cause)
    }}
}

/// Returns `error` and `port` for `"{error} {{x}} {} {port:?}"`, each name once.
fn placeholder_names(template: &str) -> Vec<String> {
    let mut names = Vec::new();
    for placeholder in template.replace("{{", "").split('{').skip(1) {
        let name = placeholder.split(['}', ':']).next().unwrap_or_default().to_owned();
        if name.starts_with(|first: char| !first.is_ascii_digit()) && !names.contains(&name) {
            names.push(name);
        }
    }
    names
}
