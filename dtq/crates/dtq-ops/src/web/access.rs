//! Who may use the HTTP API: roles, and the keys of visitors.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use axum::Extension;
use axum::extract::{Request, State};
use axum::http::Version;
use axum::http::header::{AUTHORIZATION, HOST};
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::Response;
use dtq_core::internal::is_loopback;
use dtq_core::types::{MAX_KEY_LEN, Record, check_task_name};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::Site;
use super::errors::HttpError;
use crate::common::keys::Namespace;

/// What a visitor may do in the dashboard and the HTTP API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Role {
    /// See everything except arguments, results, keys, progress, checkpoints and logs of tasks.
    ///
    /// This role does not see the values of signals or the address of the store either, and cannot search by argument
    /// or key. A hidden field is `null` or empty. It does see metadata, group names and error messages, which may
    /// contain arguments.
    Read,
    /// Enqueue tasks. See and signal only the tasks that a visitor with the same name has enqueued in this role. Their
    /// unique keys, and the idempotency keys that they choose, are separate from those of all other callers.
    ///
    /// A submitter sees the errors that its own tasks return, but not the reason for a cancellation, the message of a
    /// panic, or the name of a worker. It sees the history of its own workflows, but not their error messages, the
    /// results and errors of steps, or the values of signals.
    ///
    /// Those keys are stored as `dtq-submitter:NAME:KEY`. No other key may start with `dtq-submitter:`. An idempotency
    /// key that the task's attribute builds is shared by all callers, and replaces one that a submitter sends. If
    /// another caller's task has it, the submitter gets a 409 without an id. The tasks that its tasks enqueue,
    /// including workflow steps, use ordinary keys too.
    Submit,
    /// See and do everything.
    Operate,
}

impl Role {
    /// The roles that see the state of all queues.
    pub(super) const READERS: &[Self] = &[Self::Read, Self::Operate];
    pub(super) const ALL: [Self; 3] = [Self::Read, Self::Submit, Self::Operate];

    pub(super) const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Submit => "submit",
            Self::Operate => "operate",
        }
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let role = Self::ALL.into_iter().find(|role| role.as_str().eq_ignore_ascii_case(text));
        role.ok_or_else(|| format!("{text:?} is not a role: use read, submit or operate"))
    }
}

/// The name and the role of an authenticated visitor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    name: Arc<str>,
    role: Role,
    /// The task names that a submitter is restricted to.
    tasks: Option<Arc<[String]>>,
    /// The groups that a submitter is restricted to. One that ends in `*` is a prefix.
    groups: Option<Arc<[String]>>,
}

impl Access {
    /// The only task name of a key that permits all tasks.
    pub(crate) const ALL_TASKS: &str = "*";

    /// Creates the access of a visitor. `name` is the actor in the audit log. Submitters with the same name see each
    /// other's tasks, so use a stable name that identifies one caller.
    pub fn new(name: &str, role: Role) -> Self {
        Self { name: name.into(), role, tasks: None, groups: None }
    }

    /// Creates access with the [`Role::Submit`] role that is restricted to these task names. The visitor cannot
    /// override their `queue`, `priority`, `max_attempts` or `ttl`.
    pub fn submit_only(name: &str, tasks: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { tasks: Some(tasks.into_iter().map(Into::into).collect()), ..Self::new(name, Role::Submit) }
    }

    /// Restricts the visitor to enqueuing tasks in these groups, and so also sets the [`Role::Submit`] role. A name
    /// that ends in `*` stands for all groups that start with the text before it.
    ///
    /// All callers share the limits and the order of a group. Without this restriction, one tenant can fill another
    /// tenant's group, or hold it with a dead letter. With it, the visitor cannot enqueue a task that has no group, or
    /// override a task's `queue`, `priority`, `max_attempts` or `ttl`.
    ///
    /// ```
    /// use dtq::web::Access;
    ///
    /// let access = Access::submit_only("acme", ["deliver_webhook"]).in_groups(["acme", "acme/*"]);
    /// ```
    #[must_use]
    pub fn in_groups(self, groups: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { role: Role::Submit, groups: Some(groups.into_iter().map(Into::into).collect()), ..self }
    }

    /// Parses the access of a key. A submitter must name its tasks. An empty list of groups permits all of them.
    pub(crate) fn parse(name: &str, role: &str, tasks: &[String], groups: &[String]) -> Result<Self, String> {
        let role = role.parse()?;
        if role != Role::Submit && !(tasks.is_empty() && groups.is_empty()) {
            return Err("only a submit key can be restricted to task names or groups".into());
        }
        if role == Role::Submit && tasks.is_empty() {
            return Err(format!(
                "the submit key {name:?} names no tasks: give `serve key` the options `--task NAME` or `--all-tasks`, \
                 or write the role of an existing key as `submit=NAME+NAME` or `submit=*`"
            ));
        }
        let tasks = if tasks == [Self::ALL_TASKS] { &[] } else { tasks };
        tasks.iter().try_for_each(|task| check_task_name(task)).map_err(|error| error.to_string())?;
        if groups.iter().any(|group| !(1..=MAX_KEY_LEN).contains(&group.len())) {
            return Err(format!("a group must be 1 to {MAX_KEY_LEN} bytes long"));
        }
        let restriction = |names: &[String]| if names.is_empty() { None } else { Some(names.into()) };
        Ok(Self { tasks: restriction(tasks), groups: restriction(groups), ..Self::new(name, role) })
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the role.
    pub const fn role(&self) -> Role {
        self.role
    }

    /// Returns true for a submitter who may use only some task names or groups.
    pub(super) fn is_restricted(&self) -> bool {
        self.tasks.is_some() || self.groups.is_some()
    }

    pub(super) fn permits_task(&self, task: &str) -> bool {
        self.tasks.as_ref().is_none_or(|tasks| tasks.iter().any(|name| name == task))
    }

    pub(super) const fn is_restricted_to_groups(&self) -> bool {
        self.groups.is_some()
    }

    /// Returns true if the visitor may enqueue a task in this group, or without one.
    pub(super) fn permits_group(&self, group: Option<&str>) -> bool {
        let Some(permitted) = &self.groups else { return true };
        let Some(group) = group else { return false };
        permitted.iter().any(|name| name.strip_suffix('*').map_or(name == group, |prefix| group.starts_with(prefix)))
    }

    /// Returns the namespace of a submitter's task keys.
    pub(super) fn namespace(&self) -> Option<Namespace> {
        if self.role == Role::Submit { Some(Namespace::of(&self.name)) } else { None }
    }

    /// Returns false if the task must seem not to exist. Task ids can be guessed, so knowing one permits nothing.
    pub(super) fn sees(&self, task: &Record) -> bool {
        self.permits_task(&task.task) && self.namespace().is_none_or(|namespace| namespace.contains(task))
    }

    /// Returns an error if the visitor has none of these roles.
    pub(super) fn require(&self, roles: &[Role]) -> Result<(), HttpError> {
        if roles.contains(&self.role) {
            return Ok(());
        }
        let names: Vec<_> = roles.iter().map(|role| format!("`{}`", role.as_str())).collect();
        Err(HttpError::forbidden(format!("this requires the {} role", names.join(" or "))))
    }
}

/// A key of the HTTP API. Only its hash is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(super) access: Access,
    pub(super) hash: String,
}

impl Key {
    /// Creates a key. Returns its secret, too.
    pub(crate) fn create(access: Access) -> (Self, String) {
        let secret = format!("dtq_{}", random_token());
        (Self { access, hash: hash(&secret) }, secret)
    }
}

/// Returns 64 hexadecimal digits with 244 random bits.
pub(super) fn random_token() -> String {
    format!("{}{}", Uuid::new_v4().simple(), Uuid::new_v4().simple())
}

pub(super) fn hash(secret: &str) -> String {
    Sha256::digest(secret.as_bytes()).iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats the key as in the settings: `NAME:ROLE:HASH`. A submitter has a role such as
/// `submit=TASK+TASK@GROUP+GROUP`, in which `*` stands for all tasks and the groups may be missing.
/// Groups are percent-encoded.
impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Access { name, role, tasks, groups } = &self.access;
        write!(f, "{name}:{}", role.as_str())?;
        if *role == Role::Submit {
            write!(f, "={}", tasks.as_ref().map_or(Access::ALL_TASKS.to_owned(), |tasks| tasks.join("+")))?;
        }
        if let Some(groups) = groups {
            write!(f, "@{}", groups.iter().map(|group| encode_group(group)).collect::<Vec<_>>().join("+"))?;
        }
        write!(f, ":{}", self.hash)
    }
}

fn encode_group(group: &str) -> String {
    form_urlencoded::byte_serialize(group.as_bytes()).collect::<String>().replace('+', "%20")
}

fn decode_group(text: &str) -> String {
    // The parser would split the text at these characters.
    let text = text.replace('&', "%26").replace('=', "%3D");
    form_urlencoded::parse(text.as_bytes()).map(|(group, _)| group).collect()
}

impl FromStr for Key {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const FORMAT: &str = "expected NAME:ROLE:HASH, as printed by the `serve key` command";
        let (visitor, hash) = text.trim().rsplit_once(':').ok_or(FORMAT)?;
        // Task names can contain colons, so they are split off first.
        let (visitor, restrictions) = split_off(visitor, '=');
        let (name, role) = visitor.rsplit_once(':').ok_or(FORMAT)?;
        if hash.len() != 64 || !hash.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')) {
            return Err(format!(
                "the entry for {name:?} does not end in a valid hash: copy it from the output of the `serve key` \
                 command"
            ));
        }

        let (tasks, groups) = match restrictions.map(|text| split_off(text, '@')) {
            None => (None, None),
            Some(("", Some(groups))) => (None, Some(groups)),
            Some((tasks, groups)) => (Some(tasks), groups),
        };
        let tasks = Vec::from_iter(tasks.into_iter().flat_map(|list| list.split('+')).map(str::to_owned));
        let groups = Vec::from_iter(groups.into_iter().flat_map(|list| list.split('+')).map(decode_group));
        Ok(Self { access: Access::parse(name, role, &tasks, &groups)?, hash: hash.to_owned() })
    }
}

/// Returns the text before the first separator, and the text after it if there is one.
fn split_off(text: &str, separator: char) -> (&str, Option<&str>) {
    text.split_once(separator).map_or((text, None), |(before, after)| (before, Some(after)))
}

/// Returns the access of a request, or `None` to refuse it.
type AccessOf = dyn Fn(&Parts) -> Option<Access> + Send + Sync;

/// Decides who may use the API.
pub(crate) enum Authenticator {
    /// The application decides.
    Application(Box<AccessOf>),
    /// Visitors with a key.
    Keys(Vec<Key>),
    /// Visitors with the key that the server has generated at its start, because it has no others.
    Generated(Key),
}

impl Authenticator {
    pub(super) fn has_keys(&self) -> bool {
        !matches!(self, Self::Application(_))
    }

    pub(super) fn keys(&self) -> &[Key] {
        match self {
            Self::Application(_) => &[],
            Self::Keys(keys) => keys,
            Self::Generated(key) => std::slice::from_ref(key),
        }
    }

    /// Returns the key that has this secret.
    pub(super) fn key(&self, secret: &str) -> Option<&Key> {
        // The comparison need not take constant time: a timing attack could only reveal hashes, not secrets.
        let hash = hash(secret.trim());
        self.keys().iter().find(|key| key.hash == hash)
    }

    /// Returns the access of a request, or refuses it. Only the dashboard also accepts a session.
    pub(super) fn authenticate(&self, request: &Parts) -> Result<Access, HttpError> {
        let access = match self {
            Self::Application(access) => access(request),
            // A page of another site can make a browser send requests to this machine, but under the name of that site.
            // Behind a proxy, all visitors seem to be on this machine.
            Self::Generated(_) if request.uri.path().starts_with("/metrics") && is_loopback_request(request) => {
                Some(Access::new("", Role::Read))
            }
            Self::Keys(_) | Self::Generated(_) => {
                bearer_token(request).and_then(|secret| self.key(secret)).map(|key| key.access.clone())
            }
        };
        let access = access.ok_or_else(HttpError::unauthorized)?;
        protect_connection(request);
        Ok(access)
    }
}

/// Tells the built-in server that a request is authenticated, so that it closes other connections first.
#[cfg_attr(not(feature = "cli"), allow(unused_variables, reason = "only the command line has a server"))]
pub(super) fn protect_connection(request: &Parts) {
    #[cfg(feature = "cli")]
    if let Some(slot) = request.extensions.get::<Arc<super::connections::Slot>>() {
        slot.protect();
    }
}

fn bearer_token(request: &Parts) -> Option<&str> {
    request.headers.get_all(AUTHORIZATION).iter().find_map(|value| value.to_str().ok()?.strip_prefix("Bearer "))
}

/// Returns true if a request shows any sign of having passed through a proxy.
fn is_proxied(request: &Parts) -> bool {
    // Besides the standard headers, this covers families such as `X-Forwarded-Host`, `X-Real-IP` and
    // `CF-Connecting-IP`.
    let is_proxy_header = |name: &str| {
        matches!(name, "via" | "cdn-loop")
            || name.contains("forwarded")
            || name.ends_with("-ip")
            || name.starts_with("x-original-")
            || name.starts_with("x-envoy-")
    };
    // With its long-standing defaults, nginx adds no header and replaces `Host`, but it speaks HTTP/1.0.
    request.version < Version::HTTP_11 || request.headers.keys().any(|name| is_proxy_header(name.as_str()))
}

fn is_loopback_request(request: &Parts) -> bool {
    if is_proxied(request) {
        return false;
    }
    let host = request.headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    let name = match host.strip_prefix('[') {
        Some(address) => address.split(']').next(),
        None => host.split(':').next(),
    };
    let name = name.unwrap_or_default();
    is_loopback(name)
}

/// Adds the access of the visitor to the request, or refuses it.
pub(super) async fn authenticate(
    State(site): State<Arc<Site>>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    let (mut parts, body) = request.into_parts();
    let access = site.authenticator.authenticate(&parts)?;
    parts.extensions.insert(access);
    Ok(next.run(Request::from_parts(parts, body)).await)
}

/// Refuses visitors without one of these roles.
pub(super) async fn require_role(
    State(roles): State<&'static [Role]>,
    Extension(access): Extension<Access>,
    request: Request,
    next: Next,
) -> Result<Response, HttpError> {
    access.require(roles)?;
    Ok(next.run(request).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_read_back() {
        let (key, secret) = Key::create(Access::new("ann:b", Role::Submit));
        assert_eq!((key.to_string().parse(), hash(&secret)), (Ok(key.clone()), key.hash));
        assert_eq!(secret.len(), 68);
        let (restricted, _) = Key::create(Access::submit_only("shop", ["mail:operate", "charge"]));
        assert_eq!(restricted.to_string().parse(), Ok(restricted));
        for access in [Access::new("a@b", Role::Submit), Access::submit_only("shop", ["charge"])] {
            let (confined, _) = Key::create(access.in_groups(["7", "a b+c@d=e&f:g,\"h\"%/é*"]));
            assert!(!confined.to_string().contains([',', '"', ' ']), "{confined}");
            assert_eq!(confined.to_string().parse(), Ok(confined));
        }
        for (wrong, words) in [
            (format!("ann:submit=*@:{}", "0".repeat(64)).as_str(), "a group must be"),
            (&format!("ann:read=@7:{}", "0".repeat(64)), "only a submit key"),
            ("", "NAME:ROLE:HASH"),
            ("ann:read", "NAME:ROLE:HASH"),
            ("ann:read:12", "a valid hash"),
            (&format!("ann:submit=:{}", "0".repeat(64)), "it is empty"),
            (&format!("ann:operate=charge:{}", "0".repeat(64)), "only a submit key"),
            (&format!("ann:operate=a:read:{}", "0".repeat(64)), "only a submit key"),
            (&format!("ann:admin:{}", "0".repeat(64)), "not a role"),
        ] {
            assert!(wrong.parse::<Key>().unwrap_err().contains(words), "{wrong}");
        }
    }

    #[test]
    fn names_of_this_machine_are_known() {
        for (host, is_local) in [
            ("localhost:8420", true),
            ("LOCALHOST", true),
            ("127.0.0.1:80", true),
            ("[::1]:8420", true),
            ("", false),
            ("localhost.example.com", false),
            ("10.0.0.1", false),
            ("[::2]", false),
        ] {
            let (parts, ()) = axum::http::Request::builder().header(HOST, host).body(()).unwrap().into_parts();
            assert_eq!(is_loopback_request(&parts), is_local, "{host}");
        }
    }
}
