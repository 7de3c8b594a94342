//! Implements `Failure` from the attributes of a struct, or of each variant of an enum.

use proc_macro2::TokenStream;
use quote::{format_ident, quote};
use syn::{Attribute, Data, DeriveInput, Fields, Ident, Meta};

/// A struct, or one variant of an enum.
struct Variant<'a> {
    pattern: TokenStream,
    /// The names that the pattern binds. The fields of a tuple are `_0`, `_1` and so on.
    fields: Vec<Ident>,
    attributes: &'a [Attribute],
}

pub(crate) fn expand(input: &DeriveInput) -> syn::Result<TokenStream> {
    let variants = match &input.data {
        Data::Struct(data) => vec![Variant::new(&quote!(Self), &data.fields, &input.attrs)],
        Data::Enum(data) => Vec::from_iter(data.variants.iter().map(|variant| {
            let name = &variant.ident;
            Variant::new(&quote!(Self::#name), &variant.fields, &variant.attrs)
        })),
        Data::Union(_) => return Err(syn::Error::new_spanned(input, "expected a struct or an enum")),
    };
    let patterns = Vec::from_iter(variants.iter().map(|variant| &variant.pattern));
    let diagnoses = variants.iter().map(Variant::diagnosis);
    let actions = variants.iter().map(Variant::recovery_action);
    let action = named(&input.attrs, "recovery")
        .next()
        .map_or_else(|| quote!(match self { #(#patterns => #actions,)* }), arguments);
    let name = &input.ident;
    let (impl_generics, generics, bounds) = input.generics.split_for_impl();
    Ok(quote! {
        #[automatically_derived]
        #[allow(non_shorthand_field_patterns, unused, clippy::used_underscore_binding)]
        impl #impl_generics ::tailpost_core::report::Failure for #name #generics #bounds {
            fn diagnosis(&self) -> ::tailpost_core::report::Diagnosis {
                use ::tailpost_core::report::nested::*;
                match self { #(#patterns => #diagnoses,)* }
            }

            fn recovery_action(&self) -> ::tailpost_core::report::RecoveryAction {
                use ::tailpost_core::report::{RecoveryAction, nested::*};
                #action
            }
        }
    })
}

impl<'a> Variant<'a> {
    fn new(path: &TokenStream, fields: &Fields, attributes: &'a [Attribute]) -> Self {
        let members = fields.members();
        let names = fields.iter().enumerate();
        let names = names.map(|(at, field)| field.ident.clone().unwrap_or_else(|| format_ident!("_{at}")));
        let names = Vec::from_iter(names);
        Self {
            pattern: quote!(#path { #(#members: #names),* }),
            fields: names.clone(),
            attributes,
        }
    }

    fn diagnosis(&self) -> TokenStream {
        let fields = &self.fields;
        let remedies = named(self.attributes, "remedy").map(arguments);
        quote! {{
            let mut __nested = Nested::default();
            #((&Argument(#fields)).collect_into(&mut __nested);)*
            __nested.finish(::tailpost_core::report::error_text::error_chain(self)) #(.with_remedy(::std::format_args!(#remedies)))*
        }}
    }

    fn recovery_action(&self) -> TokenStream {
        let is_transparent = named(self.attributes, "error").any(|error| arguments(error).to_string() == "transparent");
        match (named(self.attributes, "retry").next().map(arguments), &self.fields[..]) {
            (Some(condition), _) if condition.is_empty() => quote!(RecoveryAction::Retry),
            (Some(condition), _) => quote!(RecoveryAction::retry_if(#condition)),
            (None, [inner]) if is_transparent => quote!((&Argument(#inner)).nested_recovery_action()),
            (None, _) => quote!(RecoveryAction::Halt),
        }
    }
}

fn named<'a>(attributes: &'a [Attribute], name: &'a str) -> impl Iterator<Item = &'a Attribute> {
    attributes
        .iter()
        .filter(move |attribute| attribute.path().is_ident(name))
}

fn arguments(attribute: &Attribute) -> TokenStream {
    match &attribute.meta {
        Meta::List(list) => list.tokens.clone(),
        Meta::Path(_) | Meta::NameValue(_) => TokenStream::new(),
    }
}
