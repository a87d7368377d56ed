# The steps that CHANGELOG.md lists since the last release, as edits of that release's README and book. A release empties it.
