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
AUTO_TRAITS = ("marker::Send", "marker::Sync")
UNSTABLE_TRAITS = ("marker::StructuralPartialEq", "clone::TrivialClone")
STANDARD_CRATES = ("core", "alloc", "std")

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
        self.visible_paths: set[str] = set()
        # The items of other crates that the workspace exports, by their path here.
        self.foreign: dict[str, str] = {}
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
            is_shown = is_visible and not is_hidden(entry) and not (item and is_hidden(item))
            child = path if use and use["is_glob"] else f"{path}::{(use or entry)['name']}"
            if item and "module" in item["inner"]:
                self.collect(child, owner, item, is_shown)
            elif child != path:
                if item:
                    self.paths.setdefault((owner, item["id"]), []).append(child)
                else:
                    self.foreign[child] = self.path(crate, {"id": use["id"], "path": use["source"], "args": None})
                if is_shown:
                    self.visible_paths.add(child)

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
        """Formats a type's or a trait's name.

        The inner modules of other crates change with their versions. So their items have only the crate's name, or the
        outermost module of the standard library.
        """
        owner, item = self.resolve(crate, path["id"])
        summary = self.workspace.crates[crate]["paths"].get(str(path["id"]))
        parts = summary["path"] if summary else path["path"].split("::")
        outermost = parts[parts[0] in STANDARD_CRATES and len(parts) > 2]
        name = self.names.get((owner, item["id"]), parts[-1]) if item else f"{outermost}::{parts[-1]}"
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
                default = f" = {self.type(crate, body['default'])}" if kind == "type" and body["default"] else ""
                parts.append(f"{parameter['name']}: {bounds}".removesuffix(": ") + default)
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

    def condition(self, crate: str, block: Json) -> str:
        """Formats the header of an `impl` block, if the block may apply to only some of a generic type's instances."""
        details = block["inner"]["impl"]
        _, arguments = only_entry(details["for"].get("resolved_path", {}).get("args") or "none")
        if details["is_synthetic"] or all("lifetime" in one for one in (arguments or {}).get("args", [])):
            return ""
        return f" in impl{self.generics(crate, details['generics'])} {self.type(crate, details['for'])}"

    def implementation(self, crate: str, block: Json) -> list[str]:
        """Returns the facts about a type that follow from its implementation of a trait."""
        details = block["inner"]["impl"]
        name = self.path(crate, details["trait"])
        is_derived_by_compiler = details["is_synthetic"] or name in UNSTABLE_TRAITS
        if details["blanket_impl"] or details["is_negative"] or (is_derived_by_compiler and name not in AUTO_TRAITS):
            return []
        members = (self.item(crate, number) for number in details["items"])
        return [name + self.condition(crate, block)] + [
            f"{name}::{one['name']} = {self.type(crate, one['inner']['assoc_type']['type'])}"
            for one in members
            if "assoc_type" in one["inner"]
        ]

    def foreign_implementers(self, crate: str, trait: Json) -> Iterator[str]:
        """Yields a fact for each type outside the workspace that implements a trait."""
        for details in (self.item(crate, number)["inner"]["impl"] for number in trait["implementations"]):
            path = details["for"].get("resolved_path")
            if not details["blanket_impl"] and not (path and self.resolve(crate, path["id"])[1]):
                yield f"implemented for {self.type(crate, details['for'])}"

    def describe(self, crate: str, item: Json) -> tuple[list[str], list[tuple[Json, Json | None]]]:
        """Returns the facts about an item, and its members, each with its `impl` block."""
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
                facts += [f"discriminant: {body['discriminant']['value']}"] if body.get("discriminant") else []
            case "enum":
                members = [self.item(crate, number) for number in body["variants"]]
                names = " ".join(sorted(variant["name"] for variant in members))
                facts += [f"all variants: {names}"] * is_exhaustive(item)
            case "trait":
                members = [self.item(crate, number) for number in body["items"]]
                required = [one["name"] for one in members if not one["inner"].get("function", {}).get("has_body")]
                facts += [f"requires: {' '.join(sorted(required))}", f"extends: {self.bounds(crate, body['bounds'])}"]
                facts += self.foreign_implementers(crate, body)
        # rustdoc does not derive these traits for a hidden type, so their absence is no change.
        facts += AUTO_TRAITS * (kind in ("struct", "enum") and is_hidden(item) and self.is_compared)
        found: list[tuple[Json, Json | None]] = [(member, None) for member in members]
        for block in (self.item(crate, number) for number in (body["impls"] if kind in ("struct", "enum") else [])):
            details = block["inner"]["impl"]
            if details["trait"]:
                facts += self.implementation(crate, block)
            else:
                found += [(self.item(crate, number), block) for number in details["items"]]
        return facts, [one for one in found if is_public(one[0])]

    def walk(self, name: str, crate: str, item: Json, is_visible: bool) -> Iterator[tuple[str, list[str], bool]]:
        """Yields the name, the facts and the visibility of an item and of each of its members."""
        facts, members = self.describe(crate, item)
        yield name, facts, is_visible
        for member, block in members:
            child = f"{name}{'.' if 'struct_field' in member['inner'] else '::'}{member['name']}"
            is_shown = is_visible and not is_hidden(member) and not (block and is_hidden(block))
            yield from self.walk(child, crate, member, is_shown)
            if block and (condition := self.condition(crate, block)):
                yield child, [condition.strip()], is_shown

    def exports(self) -> dict[str, tuple[set[str], bool]]:
        """Returns the facts and the visibility of everything that is exported."""
        exports = {path: ({f"same as {name}"}, path in self.visible_paths) for path, name in self.foreign.items()}
        for definition, path in self.names.items():
            paths = self.paths[definition]
            found = [(one, [f"same as {path}"], one in self.visible_paths) for one in paths if one != path]
            found += self.walk(path, definition[0], self.item(*definition), not self.visible_paths.isdisjoint(paths))
            for name, facts, is_visible in found:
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
