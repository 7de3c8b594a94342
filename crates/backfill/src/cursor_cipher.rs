//! Encrypts a cursor whose values a mask hides, because the checkpoint may be stored where the records are.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use openssl::symm::{Cipher, decrypt_aead, encrypt_aead};
use secrecy::ExposeSecret;
use sha2::{Digest, Sha256};
use tailpost_config::ProcessorConfig;
use tailpost_config::pipeline::{MaskAction, find_masked_column};
use tailpost_core::row::Table;
use tailpost_source::TableError;
use tailpost_source::backfill_plan::BackfillPurpose;

pub(crate) const NONCE_BYTES: usize = 12;
pub(crate) const TAG_BYTES: usize = 16;

/// A key for AES-256-GCM, derived from the key of the pipeline's first `hash` rule.
pub struct CursorCipher([u8; 32]);

/// How a table's cursor is kept from the readers of the checkpoint.
pub struct CursorSecrecy {
    /// Whether a mask hides one of the cursor's columns.
    pub is_masked: bool,
    pub cipher: Option<CursorCipher>,
}

impl CursorSecrecy {
    /// `columns` are those of the cursor.
    ///
    /// # Errors
    /// A mask hides one of them, the checkpoint is on a server, and no key can encrypt the cursor.
    pub fn new(purpose: &BackfillPurpose, table: &Table, columns: &[String]) -> Result<Self, TableError> {
        let (BackfillPurpose::Pipeline(pipeline) | BackfillPurpose::Refill(pipeline, _)) = purpose else {
            return Ok(Self {
                is_masked: false,
                cipher: None,
            });
        };
        let cipher = CursorCipher::new(&pipeline.processors);
        match find_masked_column(&pipeline.processors, table, columns.iter()) {
            Some(column) if cipher.is_none() && pipeline.has_checkpoint_on_server() => Err(TableError::ExposedCursor {
                table: format!("{}.{}", table.schema, table.name),
                column: column.clone(),
            }),
            masked => Ok(Self {
                is_masked: masked.is_some(),
                cipher,
            }),
        }
    }
}

impl CursorCipher {
    /// `None` if no mask has a key.
    pub fn new(processors: &[ProcessorConfig]) -> Option<Self> {
        let mut rules = processors
            .iter()
            .filter_map(ProcessorConfig::as_mask)
            .flat_map(|mask| &mask.rules);
        rules.find_map(|rule| match &rule.action {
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
