"""Prints the public API of `dtq`, and fails if it has items that a compatible release could not change.

Usage: listing.py CARGO_PUBLIC_API FOLDER_WITH_RUSTDOC_JSON

cargo-public-api does not follow re-exports into other crates. This script follows them, and passes each crate to the
tool with only the items that `dtq` exports.
"""

import json
import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from functools import cache
from pathlib import Path

# Users may match or build these types in full, so only a breaking release can extend them.
CLOSED_TYPES = {"Body", "Bytes", "Json", "Limit", "NoError", "PriorityError", "Status"}
CLOSED_VARIANTS = {"Timing::Cron", "ActionOutcome::Superseded"}
# Sealed traits, which appear in bounds although users cannot name them.
UNNAMEABLE = {"dtq_runtime::task::set_up_result::SetUpResult", "dtq_runtime::testing::harness::TestReturn"}
HEADER = """\
# The public API with all features. To update it, run `UPDATE_EXPECT=1 ./test.sh extended api`.
# Types are Send and Sync unless a line says otherwise. Paths that start with `dtq_` cannot be named by users."""

tool, folder = sys.argv[1:]


@cache
def load(crate):
    return json.loads(Path(folder, f"{crate}.json").read_text())


def item_of(crate, number):
    return load(crate)["index"][str(number)]


def is_hidden(item):
    return {"other": "#[doc(hidden)]"} in item["attrs"]


@cache
def definition(crate, number):
    """Returns the crate that defines an item and its number there, or None for an item of another project."""
    if str(number) in load(crate)["index"] and item_of(crate, number)["crate_id"] == 0:
        return crate, number
    wanted = load(crate)["paths"][str(number)]
    owner = wanted["path"][0]
    if not owner.startswith("dtq_"):
        return None
    for other, found in load(owner)["paths"].items():
        if (found["path"], found["kind"]) == (wanted["path"], wanted["kind"]):
            return owner, int(other)
    sys.exit(f"no definition of {'::'.join(wanted['path'])}")


def exports(crate, module, prefix):
    """Yields the path and the definition of each item in a module and its submodules."""
    for number in item_of(crate, module)["inner"]["module"]["items"]:
        item = item_of(crate, number)
        if is_hidden(item) and crate == "dtq":
            continue
        use = item["inner"].get("use")
        path = [*prefix, (use or item)["name"]]
        target = definition(crate, use["id"] if use else number)
        if target is None:
            sys.exit(f"dtq::{'::'.join(path)} exports an item of another project")
        if "module" in item_of(*target)["inner"]:
            yield from exports(*target, prefix if use and use["is_glob"] else path)
        else:
            yield "::".join(path), target


def shape_of(item):
    """Returns the numbers of the public fields of a struct or variant, and whether it has private ones."""
    (body,) = item["inner"].values()
    if isinstance(body["kind"], str):
        return [], False
    (shape,) = body["kind"].values()
    if isinstance(shape, list):
        return [field for field in shape if field is not None], None in shape
    return shape["fields"], shape["has_stripped_fields"]


def problems(crate, number, name):
    """Yields the exported types and variants that a compatible release could not extend."""
    item = item_of(crate, number)
    ((kind, body),) = item["inner"].items()
    members = []
    is_closed = False
    if kind == "struct":
        members, has_private_fields = shape_of(item)
        is_closed = not has_private_fields
    elif kind == "variant":
        members, _ = shape_of(item)
        is_closed = "struct" in body["kind"]
    elif kind == "enum":
        members = body["variants"]
        is_closed = True

    if is_closed and "non_exhaustive" not in item["attrs"] and name not in CLOSED_TYPES | CLOSED_VARIANTS:
        yield f"{name} cannot grow: add #[non_exhaustive]"
    for member in members:
        own_name = item_of(crate, member)["name"]
        yield from problems(crate, member, f"{name}::{own_name}" if own_name else name)


def is_listed(crate, number, paths):
    """Returns false for hidden members, and for implementations that are internal or that almost every type has."""
    item = item_of(crate, number)
    impl = item["inner"].get("impl")
    if is_hidden(item):
        return False
    if not impl or not impl["trait"]:
        return True
    name = impl["trait"]["path"]
    if impl["is_synthetic"]:
        return name in ("Send", "Sync") and (impl["is_negative"] or bool(impl["generics"]["where_predicates"]))
    if impl["blanket_impl"] or name.endswith("StructuralPartialEq"):
        return False
    trait = definition(crate, impl["trait"]["id"])
    return trait is None or trait in paths


def render(crate, paths):
    """Returns the lines that cargo-public-api prints for the exported items of a crate."""
    doc = load(crate)
    root = item_of(crate, doc["root"])
    root["name"] = "dtq"
    root["inner"]["module"]["items"] = exported = [number for owner, number in paths if owner == crate]
    for number in exported:
        item = item_of(crate, number)
        item["name"] = paths[crate, number]
        ((kind, body),) = item["inner"].items()
        for key in {"struct": ["impls"], "enum": ["impls"], "trait": ["items", "implementations"]}.get(kind, []):
            body[key] = [member for member in body[key] if is_listed(crate, member, paths)]
        if kind == "struct" and "plain" in body["kind"]:
            shape = body["kind"]["plain"]
            shape["fields"] = [field for field in shape["fields"] if is_listed(crate, field, paths)]
    for item in doc["index"].values():
        impl = item["inner"].get("impl")
        if impl and not impl["trait"]:
            impl["items"] = [member for member in impl["items"] if is_listed(crate, member, paths)]
        elif impl and not impl["blanket_impl"]:
            # The trait determines the methods of an implementation.
            impl["items"] = [member for member in impl["items"] if "assoc_type" in item_of(crate, member)["inner"]]
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        file.write(json.dumps(doc))
        file.flush()
        return subprocess.check_output([tool, "--rustdoc-json", file.name], text=True).splitlines()


def merge_simple_impls(lines):
    """Yields the lines, with one line for all of a type's trait implementations without generics or listed members."""
    traits = defaultdict(list)
    type_at = {}
    for position, (line, following) in enumerate(zip(lines, [*lines[1:], ""])):
        if simple := re.fullmatch(r"impl (\S+) for (dtq::\S+)", line):
            trait, name = simple.groups()
            if re.match(rf"pub (type|const|fn) {re.escape(name)}::", following):
                continue
            type_at[position] = name
            # The tool lists `impl From<A> for B` under both types.
            if trait not in traits[name]:
                traits[name].append(trait)
    for position, line in enumerate(lines):
        name = type_at.get(position)
        if name is None:
            yield line
        elif name in traits:
            yield f"impl {', '.join(traits.pop(name))} for {name}"


def main():
    paths = {}
    lines = []
    # An item is listed under its shortest path outside the prelude.
    exported = exports("dtq", load("dtq")["root"], [])
    for path, target in sorted(exported, key=lambda pair: ("prelude" in pair[0], pair[0].count("::"), pair)):
        if target in paths:
            lines.append(f"pub use dtq::{path} = dtq::{paths[target]}")
        else:
            paths[target] = path

    found = [problem for target, path in paths.items() for problem in problems(*target, path.split("::")[-1])]
    if found:
        sys.exit("\n".join(found))

    for crate in sorted({crate for crate, _ in paths}):
        lines += render(crate, paths)
    public_names = {
        "::".join(load(crate)["paths"][str(number)]["path"]): f"dtq::{path}" for (crate, number), path in paths.items()
    }
    text = re.sub(r"\bdtq_\w+(::[a-z_]+)*::\w+", lambda match: public_names.get(match[0], match[0]), "\n".join(lines))
    # The private modules of the standard library change between releases.
    text = re.sub(r"\b(core|alloc|std)::([a-z_]+::)+", "", text)

    omitted = r"impl dtq::\S+|impl From<\S+> for dtq_\S+|impl<'__pin.*|pub mod dtq"
    lines = [line for line in text.splitlines() if not re.fullmatch(omitted, line)]
    leaks = [line for line in lines if set(re.findall(r"\bdtq_\w+(?:::\w+)+", line)) - UNNAMEABLE]
    if leaks:
        sys.exit("users cannot name the `dtq_` paths in these items: export them, or hide the items\n" + "\n".join(leaks))
    print(HEADER, *merge_simple_impls(lines), sep="\n")


main()
