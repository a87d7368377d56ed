# The steps that CHANGELOG.md lists since the last release, as edits of that release's README and book. A release empties it.

# A workflow that reaches its timeout fails.
s/(workflow\.status\(\)\.await\.unwrap\(\), Some\(dtq::types::Status::)Cancelled/\1DeadLettered/
