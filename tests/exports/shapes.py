"""Compares the shapes of exported items with those of a release.

usage: shapes.py FILE DIRECTORY      checks the rustdoc JSON files in DIRECTORY against FILE, such as released.txt
       shapes.py --print DIRECTORY   prints such a file for them

A line of the file has the path of an item or member, and the facts on which a program may rely. Each must still hold.
A set of fields, variants or required methods is one fact, because adding one breaks programs too. An item that is not
listed must be `#[doc(hidden)]`.
"""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from generate import Json, Workspace

SEPARATOR = " | "
# The compiler derives other traits too, but programs rarely depend on them, and they differ between its versions.
AUTO_TRAITS = ("Send", "Sync")
UNSTABLE_TRAITS = ("StructuralPartialEq", "TrivialClone")

# The crate that defines an item, and the item's number there.
Definition = tuple[str, int]


def is_hidden(item: Json) -> bool:
    """Returns whether an item has `#[doc(hidden)]`."""
    return "doc(hidden)" in str(item["attrs"])


def is_public(member: Json) -> bool:
    """Returns whether other crates can name a member. That of an enum or a trait has no visibility of its own."""
    return member["visibility"] in ("public", "default")


def is_exhaustive(item: Json) -> bool:
    """Returns whether an item lacks `#[non_exhaustive]`."""
    return "non_exhaustive" not in str(item["attrs"])


def only_entry(value: Json | str) -> tuple[str, Any]:
    """Returns the variant and the content of one of rustdoc's enums."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


class Shapes:
    """The facts about the exports of one commit."""

    def __init__(self, directory: Path, released: set[str]) -> None:
        """Names each item by one of its paths: a released one, or else the shortest."""
        self.workspace = Workspace(directory)
        self.is_compared = bool(released)
        self.paths: dict[Definition, list[str]] = {}
        self.visible: set[Definition] = set()
        for name, crate in self.workspace.crates.items():
            root = crate["index"][str(crate["root"])]
            self.collect(name, name, root, not is_hidden(root))
        self.names = {
            definition: min(paths, key=lambda path: (path not in released, len(path), path))
            for definition, paths in self.paths.items()
        }

    def item(self, crate: str, number: int) -> Json:
        """Returns an item of a crate."""
        item: Json = self.workspace.crates[crate]["index"][str(number)]
        return item

    def resolve(self, crate: str, number: int) -> tuple[str, Json | None]:
        """Returns an item's definition. An alias that only renames a type of the workspace stands for that type."""
        owner, item = self.workspace.resolve(crate, number)
        alias = item["inner"].get("type_alias") if item else None
        target = alias["type"].get("resolved_path") if alias and not alias["generics"]["params"] else None
        if target and not self.arguments(owner, target["args"], resolves=False):
            resolved = self.resolve(owner, target["id"])
            if resolved[1]:
                return resolved
        return owner, item

    def collect(self, path: str, crate: str, module: Json, is_visible: bool) -> None:
        """Records the paths of a module's items, and whether the documentation shows them."""
        for entry in (self.item(crate, number) for number in module["inner"]["module"]["items"]):
            use = entry["inner"].get("use")
            if entry["visibility"] != "public" or (use and use["id"] is None):
                continue
            owner, item = self.resolve(crate, use["id"] if use else entry["id"])
            if not item:
                continue
            is_shown = is_visible and not is_hidden(entry) and not is_hidden(item)
            child = path if use and use["is_glob"] else f"{path}::{(use or entry)['name']}"
            if "module" in item["inner"]:
                self.collect(child, owner, item, is_shown)
            elif child != path:
                self.paths.setdefault((owner, item["id"]), []).append(child)
                if is_shown:
                    self.visible.add((owner, item["id"]))

    def arguments(self, crate: str, arguments: Json | None, resolves: bool = True) -> str:
        """Formats the generic arguments of a path. Unless it `resolves` them, the result only tells whether there are any."""
        kind, body = only_entry(arguments or "none")
        if kind == "parenthesized":
            return f"({self.types(crate, body['inputs'])}) -> {self.type(crate, body['output'])}"
        if kind != "angle_bracketed" or not body["args"] + body["constraints"]:
            return ""
        if not resolves:
            return "<..>"
        parts = [
            self.type(crate, value) if kind == "type" else value["expr"] if kind == "const" else str(value)
            for kind, value in map(only_entry, body["args"])
        ]
        for constraint in body["constraints"]:
            kind, value = only_entry(constraint["binding"])
            bound = self.type(crate, value["type"]) if kind == "equality" else self.bounds(crate, value)
            parts.append(f"{constraint['name']} = {bound}")
        return f"<{', '.join(parts)}>"

    def path(self, crate: str, path: Json) -> str:
        """Formats a type's or a trait's name. Other crates' modules are left out, because they change with their versions."""
        owner, item = self.resolve(crate, path["id"])
        summary = self.workspace.crates[crate]["paths"].get(str(path["id"]))
        short = summary["path"][-1] if summary else path["path"].rpartition("::")[2]
        name = self.names.get((owner, item["id"]), short) if item else short
        return name.removeprefix("chronik_") + self.arguments(crate, path["args"])

    def bounds(self, crate: str, bounds: list[Json]) -> str:
        """Formats a list of bounds."""
        return " + ".join(
            "?" * (value["modifier"] == "maybe") + self.path(crate, value["trait"]) if kind == "trait_bound" else value
            for kind, value in map(only_entry, bounds)
            if kind != "use"
        )

    def types(self, crate: str, types: list[Json]) -> str:
        """Formats a list of types."""
        return ", ".join(self.type(crate, one) for one in types)

    def type(self, crate: str, value: Json | None) -> str:
        """Formats a type."""
        kind, body = only_entry(value or {"tuple": []})
        match kind:
            case "generic" | "primitive":
                return str(body)
            case "resolved_path":
                return self.path(crate, body)
            case "tuple":
                return f"({self.types(crate, body)})"
            case "slice":
                return f"[{self.type(crate, body)}]"
            case "array":
                return f"[{self.type(crate, body['type'])}; {body['len']}]"
            case "borrowed_ref" | "raw_pointer":
                lifetime = f"{body['lifetime']} " if body.get("lifetime") else ""
                sign = "&" if kind == "borrowed_ref" else "*"
                return f"{sign}{lifetime}{'mut ' * body['is_mutable']}{self.type(crate, body['type'])}"
            case "impl_trait":
                return f"impl {self.bounds(crate, body)}"
            case "dyn_trait":
                return "dyn " + " + ".join(self.path(crate, one["trait"]) for one in body["traits"])
            case "function_pointer":
                return "fn" + self.signature(crate, body["sig"])
            case "qualified_path":
                return f"{self.type(crate, body['self_type'])}::{body['name']}"
        raise ValueError(f"rustdoc has written an unknown kind of type: {kind}")

    def signature(self, crate: str, signature: Json) -> str:
        """Formats the parameters and the result of a function. Of the parameters' names, only `self` matters."""
        inputs = ["self: " * (name == "self") + self.type(crate, one) for name, one in signature["inputs"]]
        return f"({', '.join(inputs)})" + (f" -> {self.type(crate, signature['output'])}" if signature["output"] else "")

    def generics(self, crate: str, generics: Json) -> str:
        """Formats the generic parameters of an item, with their bounds."""
        parts = []
        for parameter in generics["params"]:
            kind, body = only_entry(parameter["kind"])
            if not body.get("is_synthetic"):
                bounds = self.bounds(crate, body["bounds"]) if kind == "type" else ""
                parts.append(f"{parameter['name']}: {bounds}".removesuffix(": "))
        for kind, body in map(only_entry, generics["where_predicates"]):
            if kind == "bound_predicate":
                parts.append(f"{self.type(crate, body['type'])}: {self.bounds(crate, body['bounds'])}")
        return f"<{', '.join(parts)}>" if parts else ""

    def fields(self, crate: str, item: Json) -> tuple[list[Json], str | None]:
        """Returns the public fields of a struct or a variant, and the pattern that names them all if there is one."""
        kind, body = only_entry(only_entry(item["inner"])[1]["kind"])
        numbers = body if kind == "tuple" else body["fields"] if body else []
        fields = [self.item(crate, number) for number in numbers if number is not None]
        fields = [field for field in fields if is_public(field)]
        has_private = len(fields) < len(numbers) or (isinstance(body, dict) and body["has_stripped_fields"])
        names = " ".join(sorted(field["name"] for field in fields))
        pattern = f"({names})" if kind == "tuple" else f"{{{names}}}" if body else "none"
        return fields, pattern if is_exhaustive(item) and not has_private else None

    def describe(self, crate: str, item: Json) -> tuple[list[str], list[tuple[Json, bool]]]:
        """Returns the facts about an item, and its members, each with whether its `impl` block is hidden."""
        kind, body = only_entry(item["inner"])
        generics = self.generics(crate, body["generics"]) if isinstance(body, dict) and "generics" in body else ""
        members: list[Json] = []
        facts = [kind + generics]
        match kind:
            case "function":
                header = body["header"]
                qualifiers = "async " * header["is_async"] + "unsafe " * header["is_unsafe"]
                facts = [f"{qualifiers}fn{generics}{self.signature(crate, body['sig'])}"] + ["const"] * header["is_const"]
            case "constant" | "assoc_const" | "static" | "type_alias":
                facts = [f"{kind}{generics}: {self.type(crate, body['type'])}"]
            case "struct_field":
                facts = [self.type(crate, body)]
            case "struct" | "variant":
                members, pattern = self.fields(crate, item)
                facts += [f"all fields: {pattern}"] if pattern else []
            case "enum":
                members = [self.item(crate, number) for number in body["variants"]]
                names = " ".join(sorted(variant["name"] for variant in members))
                facts += [f"all variants: {names}"] * is_exhaustive(item)
            case "trait":
                members = [self.item(crate, number) for number in body["items"]]
                required = [one["name"] for one in members if not one["inner"].get("function", {}).get("has_body")]
                facts += [f"requires: {' '.join(sorted(required))}", f"extends: {self.bounds(crate, body['bounds'])}"]
        # rustdoc does not derive these traits for a hidden type, so their absence is no change.
        facts += AUTO_TRAITS * (kind in ("struct", "enum") and is_hidden(item) and self.is_compared)
        found = [(member, False) for member in members]
        for block in (self.item(crate, number) for number in (body["impls"] if kind in ("struct", "enum") else [])):
            details = block["inner"]["impl"]
            if not details["trait"]:
                found += [(self.item(crate, number), is_hidden(block)) for number in details["items"]]
            elif not details["blanket_impl"] and not details["is_negative"]:
                name = self.path(crate, details["trait"])
                if name in AUTO_TRAITS or not (details["is_synthetic"] or name in UNSTABLE_TRAITS):
                    facts.append(name)
        return facts, [one for one in found if is_public(one[0])]

    def walk(self, name: str, crate: str, item: Json, is_visible: bool) -> Iterator[tuple[str, list[str], bool]]:
        """Yields the name, the facts and the visibility of an item and of each of its members."""
        facts, members = self.describe(crate, item)
        yield name, facts, is_visible
        for member, is_in_hidden_block in members:
            child = f"{name}{'.' if 'struct_field' in member['inner'] else '::'}{member['name']}"
            yield from self.walk(child, crate, member, is_visible and not is_in_hidden_block and not is_hidden(member))

    def exports(self) -> dict[str, tuple[set[str], bool]]:
        """Returns the facts and the visibility of everything that is exported."""
        exports: dict[str, tuple[set[str], bool]] = {}
        for definition, path in self.names.items():
            for name, facts, is_visible in self.walk(path, definition[0], self.item(*definition), definition in self.visible):
                # A function and a type, or the methods of two `impl` blocks, can have the same name.
                known, was_visible = exports.get(name, (set(), False))
                exports[name] = (known | set(facts), was_visible or is_visible)
        return exports


def problems(released: dict[str, set[str]], current: dict[str, tuple[set[str], bool]]) -> Iterator[str]:
    """Yields each broken promise, and each new item that the documentation offers."""
    for name, facts in released.items():
        if name not in current:
            yield f"{name} is released, but no longer exported"
        elif not facts <= current[name][0]:
            was, now = (SEPARATOR.join(sorted(one)) for one in (facts - current[name][0], current[name][0] - facts))
            yield f"{name} has changed\n  released: {was}\n  now:      {now}"
    for name, (_, is_visible) in sorted(current.items()):
        if is_visible and name not in released:
            yield f"{name} is new: make it pub(crate) or #[doc(hidden)]"


def main() -> int:
    """Runs the command, and returns the exit code."""
    match sys.argv[1:]:
        case ["--print", directory]:
            for name, (facts, _) in sorted(Shapes(Path(directory), set()).exports().items()):
                print(SEPARATOR.join([name, *sorted(facts)]))
            return 0
        case [file, directory] if not file.startswith("-"):
            lines = (line.split(SEPARATOR) for line in Path(file).read_text().splitlines())
            released = {name: set(facts) for name, *facts in lines}
            found = list(problems(released, Shapes(Path(directory), set(released)).exports()))
            print("\n".join([*found, f"{len(released)} released items and members, {len(found)} problem(s)"]))
            return int(bool(found))
    print(__doc__, file=sys.stderr)
    return 2


if __name__ == "__main__":
    sys.exit(main())
