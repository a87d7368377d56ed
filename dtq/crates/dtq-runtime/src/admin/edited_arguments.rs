//! The secrets in the new arguments of a requeue. An operator edits the arguments as they are shown, with their secrets
//! redacted.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtq_core::internal::canonical;
use dtq_core::types::stored_secrets::{self, REDACTED};
use serde_json::value::RawValue;

use crate::client::Client;
use crate::registry::definition::Definition;
use crate::registry::payload_check;

type Arguments<'a> = BTreeMap<String, &'a RawValue>;

/// Returns the payload to store. An argument that is unchanged keeps its secrets, and new secrets get their stored
/// form.
pub(super) fn merge_secrets(
    client: &Client,
    definition: &Definition,
    stored: &[u8],
    edited: &Bytes,
) -> Result<Bytes, String> {
    // A secret under a misspelt name, or outside an object, would stay plain text.
    if let Some(signature) = &definition.signature {
        payload_check::check_names(edited, signature.def.arguments, signature.def.argument_aliases)
            .map_err(|error| error.to_string())?;
    }
    let Ok(arguments) = serde_json::from_slice::<Arguments<'_>>(edited) else {
        return stored_secrets::reject(edited).map(|()| edited.clone());
    };
    let mut with_secrets: Arguments<'_> = serde_json::from_slice(stored).unwrap_or_default();
    with_secrets.retain(|_, value| stored_secrets::any(value.get().as_bytes()));

    // `restored` gets the stored value of each argument with a secret that the operator has left as it was shown.
    let mut restored = Arguments::new();
    let mut others = Arguments::new();
    for (name, value) in arguments {
        if let Some(&stored_value) = with_secrets.get(&name)
            && is_shown_as(stored_value.get().as_bytes(), value.get().as_bytes())
        {
            restored.insert(name, stored_value);
        } else {
            others.insert(name, value);
        }
    }

    // The text that is checked must be the text that is stored.
    let changed = if restored.is_empty() { edited.clone() } else { encode(&others) };
    stored_secrets::reject(&changed)?;
    for (name, value) in others.iter().filter(|(name, _)| with_secrets.contains_key(*name)) {
        if value.get().contains(REDACTED) {
            return Err(format!(
                "the changed argument `{name}` still contains {REDACTED}: replace it with the secret's real value"
            ));
        }
        if definition.signature.is_none() {
            return Err(format!(
                "the argument `{name}` contains a secret, which only a program with the task function can change: \
                 requeue the task through that program"
            ));
        }
    }

    let payload =
        if restored.is_empty() { edited.clone() } else { encode(&others.into_iter().chain(restored).collect()) };
    let Some(signature) = &definition.signature else {
        return definition.reject_plain_secrets(&changed).map(|()| payload);
    };
    if stored_secrets::any(stored) {
        client.with_secrets(|| signature.reencode(&payload))
    } else {
        signature.protect_secrets(client, payload)
    }
}

fn encode(arguments: &Arguments<'_>) -> Bytes {
    serde_json::to_vec(arguments).unwrap_or_default().into()
}

/// Returns true if an edited value is the stored one, as the front ends show it.
fn is_shown_as(stored: &[u8], edited: &[u8]) -> bool {
    let shown = |json: &[u8]| canonical::text(&stored_secrets::redact(json));
    shown(stored) == shown(edited)
}
