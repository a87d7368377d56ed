//! The settings file dtq.toml. Clients and workers that run in the same directory share it.

use std::path::{Path, PathBuf};

use serde::Deserialize;

const FILE: &str = "dtq.toml";

/// The settings in dtq.toml.
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ConfigFile {
    url: Option<String>,
    pub queues: Option<Vec<String>>,
    pub concurrency: Option<usize>,
    pub threads: Option<usize>,
    pub lease: Option<String>,
    pub drain_timeout: Option<String>,
    pub cancel_grace: Option<String>,
    pub subscribe_url: Option<String>,
    pub outbox_poll: Option<String>,
    pub ready_threshold: Option<String>,
    pub stall_timeout: Option<String>,
    pub retention_size: Option<String>,
    pub unknown_task_timeout: Option<String>,
    pub ready_file: Option<PathBuf>,
    pub log_format: Option<String>,
    pub listen: Option<String>,
    pub label: Option<String>,
    pub keys: Option<Vec<String>>,
}

impl ConfigFile {
    /// Returns the store's URL. An empty URL counts as missing.
    pub fn url(&self) -> Option<&str> {
        self.url.as_deref().filter(|url| !url.is_empty())
    }

    /// Reads the given file, or dtq.toml if it exists, and returns the settings with the path.
    ///
    /// # Errors
    /// Returns an error when the file cannot be read or contains unknown settings.
    pub fn read(named: Option<&Path>) -> Result<(Self, PathBuf), String> {
        let path = named.unwrap_or(Path::new(FILE)).to_path_buf();
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if named.is_none() && error.kind() == std::io::ErrorKind::NotFound => {
                return Ok((Self::default(), path));
            }
            Err(error) => return Err(format!("the settings file {} cannot be read: {error}", path.display())),
        };
        // The parser's full message quotes the line, and a line with a URL may contain a password. Only the short
        // message is kept.
        let file = toml::from_str(&text).map_err(|error| {
            let line = error.span().map_or(1, |span| text[..span.start].matches('\n').count() + 1);
            format!("the settings file {}, line {line}: {}", path.display(), error.message())
        })?;
        Ok((file, path))
    }
}
