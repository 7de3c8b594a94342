//! Encrypts a cursor whose values a mask hides, because the checkpoint may be stored where the records are.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};
use secrecy::ExposeSecret;
use sha2::{Digest, Sha256};
use tailpost_config::ProcessorConfig;
use tailpost_config::pipeline::{MaskAction, MaskConfig};
use tailpost_config::syntax::path::PathStep;
use tailpost_core::row::Table;

pub(crate) const NONCE_BYTES: usize = 12;
pub(crate) const TAG_BYTES: usize = 16;

/// A key for AES-256-GCM, derived from the key of the pipeline's first `hash` rule.
pub struct CursorCipher([u8; 32]);

fn configs_of_mask_processors(processors: &[ProcessorConfig]) -> impl Iterator<Item = &MaskConfig> {
    processors.iter().filter_map(|processor| match processor {
        ProcessorConfig::Mask(mask) => Some(&**mask),
        ProcessorConfig::Outbox(_) | ProcessorConfig::Filter(_) | ProcessorConfig::Validate(_) => None,
    })
}

/// Whether a mask changes one of these columns.
pub fn is_any_column_masked(processors: &[ProcessorConfig], table: &Table, columns: &[String]) -> bool {
    let applies = |mask: &&MaskConfig| {
        let mut patterns = mask.tables.iter();
        mask.tables.is_empty()
            || patterns.any(|pattern| pattern.matches_table_with_case(table.name_case, &table.schema, &table.name))
    };
    let mut rules = configs_of_mask_processors(processors)
        .filter(applies)
        .flat_map(|mask| &mask.rules);
    rules.any(|rule| matches!(rule.path.steps(), [PathStep::Member(name), ..] if columns.iter().any(|column| **column == **name)))
}

impl CursorCipher {
    /// `None` if no mask has a key.
    pub fn new(processors: &[ProcessorConfig]) -> Option<Self> {
        configs_of_mask_processors(processors)
            .flat_map(|mask| &mask.rules)
            .find_map(|rule| match &rule.action {
                MaskAction::Hash(key) => Some(Self(
                    Sha256::new_with_prefix("tailpost cursor")
                        .chain_update(key.expose_secret())
                        .finalize()
                        .into(),
                )),
                MaskAction::Remove | MaskAction::Replace(_) | MaskAction::Round(_) => None,
            })
    }

    /// The same values give the same text, so positions can be compared.
    pub fn encrypt(&self, values: &[String]) -> Option<String> {
        let plain = serde_json::to_vec(values).ok()?;
        let mut tag = [0; TAG_BYTES];
        let nonce = &Sha256::new_with_prefix(self.0).chain_update(&plain).finalize()[..NONCE_BYTES];
        let hidden = encrypt_aead(Cipher::aes_256_gcm(), &self.0, Some(nonce), &[], &plain, &mut tag).ok()?;
        Some(STANDARD.encode([nonce, &tag, &hidden].concat()))
    }

    /// `None` if the text was made with another key.
    pub fn decrypt(&self, text: &str) -> Option<Vec<String>> {
        let bytes = STANDARD.decode(text).ok()?;
        let (nonce, rest) = bytes.split_at_checked(NONCE_BYTES)?;
        let (tag, hidden) = rest.split_at_checked(TAG_BYTES)?;
        let plain = decrypt_aead(Cipher::aes_256_gcm(), &self.0, Some(nonce), &[], hidden, tag).ok()?;
        serde_json::from_slice(&plain).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_encrypted_cursor_is_decrypted_only_with_the_same_key() {
        let values = vec!["person@example.org".to_owned()];
        let text = CursorCipher([1; 32]).encrypt(&values).unwrap();
        assert_eq!(
            [1, 2].map(|byte| CursorCipher([byte; 32]).decrypt(&text)),
            [Some(values), None]
        );
    }
}
