//! The secrets in the new arguments of a requeue. An operator edits the arguments as they are shown, with their secrets redacted.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtq_core::internal::canonical;
use dtq_core::types::stored_secrets::{self, REDACTED};
use serde_json::value::RawValue;

use crate::client::Client;
use crate::registry::definition::Definition;

type Arguments<'a> = BTreeMap<String, &'a RawValue>;

/// Returns the payload to store. An argument that is unchanged keeps its secrets, and new secrets get their stored form.
pub(super) fn merge_secrets(
    client: &Client,
    definition: &Definition,
    stored: &[u8],
    edited: &Bytes,
) -> Result<Bytes, String> {
    let Ok(arguments) = serde_json::from_slice::<Arguments<'_>>(edited) else {
        return stored_secrets::reject(edited).map(|()| edited.clone());
    };
    let mut secret: Arguments<'_> = serde_json::from_slice(stored).unwrap_or_default();
    secret.retain(|_, value| stored_secrets::any(value.get().as_bytes()));

    let is_kept =
        |(name, value): &(String, &RawValue)| secret.get(name).is_some_and(|stored| is_shown_as(stored, value));
    let (kept, others): (Arguments<'_>, Arguments<'_>) = arguments.into_iter().partition(is_kept);
    // The text that is checked must be the text that is stored.
    let changed = if kept.is_empty() { edited.clone() } else { encode(&others) };
    stored_secrets::reject(&changed)?;
    for (name, value) in others.iter().filter(|(name, _)| secret.contains_key(*name)) {
        if value.get().contains(REDACTED) {
            return Err(format!(
                "the changed argument `{name}` still contains {REDACTED}: replace it with the secret's real value"
            ));
        }
        if definition.signature.is_none() {
            return Err(format!(
                "the argument `{name}` contains a secret, which only a program with the task function can change: \
                 requeue the task \
                 through that program"
            ));
        }
    }

    secret.retain(|name, _| kept.contains_key(name));
    let payload = if kept.is_empty() { edited.clone() } else { encode(&others.into_iter().chain(secret).collect()) };
    match &definition.signature {
        // Arguments that do not decode may have a secret after the error.
        Some(signature) if stored_secrets::any(stored) => client.with_secrets(|| signature.reencode(&payload)),
        Some(signature) => signature.protect_secrets(client, payload),
        None => definition.reject_plain_secrets(&changed).map(|()| payload),
    }
}

fn encode(arguments: &Arguments<'_>) -> Bytes {
    serde_json::to_vec(arguments).unwrap_or_default().into()
}

/// Returns true if an edited value is the stored one, as the front ends show it.
fn is_shown_as(stored: &RawValue, edited: &RawValue) -> bool {
    let shown = |json: &RawValue| canonical::text(&stored_secrets::redact(json.get().as_bytes()));
    shown(stored) == shown(edited)
}
