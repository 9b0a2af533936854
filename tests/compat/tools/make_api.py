"""make_api.py RUSTDOC_DIRECTORY DIRECTORY [EARLIER...]: writes Rust code that uses every public item of a release.

The directories EARLIER have that code for the earlier releases. What they check already is left out.

The code is only type-checked, never run. It stops compiling when an item is removed, renamed or retyped, when an enum
gains a variant, when a struct with only public fields gains a field, or when a trait gains a required method.
"""

import collections
import pathlib
import re
import sys

from rustdoc_json import Crate, is_non_exhaustive, is_public, kind_of

# With its imports, a file of this many lines stays below the limit of tests/tidy.
BODY_LINES_MAX = 600

PRELUDE = {
    "AsMut", "AsRef", "Box", "Clone", "Copy", "Default", "DoubleEndedIterator", "Drop", "Eq", "ExactSizeIterator",
    "Extend", "Fn", "FnMut", "FnOnce", "From", "FromIterator", "Future", "Into", "IntoIterator", "Iterator", "Option",
    "Ord", "PartialEq", "PartialOrd", "Result", "Send", "Sized", "String", "Sync", "ToString", "TryFrom", "Vec",
}

# rustdoc gives the path of a foreign item's definition, which often leads through private modules.
# The first pattern that matches says where the item is public.
FOREIGN_MODULES = [
    (r"std::os::fd", "std::os::fd"),
    (r"(?:std|core|alloc)::(os::unix::\w+|sync::mpsc|sync::atomic|\w+)", r"std::\1"),
    (r"tokio::runtime::task", "tokio::task"),
    (r"tokio::(sync::(?:mpsc|oneshot|watch|broadcast)|task|\w+)", r"tokio::\1"),
    (r"serde_core::(ser|de)", r"serde::\1"),
    (r"clap_builder", "clap"),
    (r"nix::(sys::\w+|\w+)", r"nix::\1"),
    (r"rustls::(?:client|server)", "rustls"),
    (r"rustls_pki_types", "rustls::pki_types"),
    (r"(\w+)", r"\1"),
]
FOREIGN_ITEMS = {"tokio::io::async_fd::AsyncFd": "tokio::io::unix::AsyncFd"}
# The package that has the tests does not depend on these.
UNAVAILABLE_CRATES = ("openraft::", "tokio_rustls::", "tokio_uring::")

# Traits that are unstable, or that the compiler derives from private fields and no caller relies on.
IGNORED_TRAITS = {
    "Drop", "Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "Unpin", "UnsafeUnpin", "UnwindSafe",
}


class UnnameableError(Exception):
    """The type has no public path, so a caller cannot write it."""


class Writer:
    """Writes types and signatures. Imported names stand between « and » until the file's imports are known."""

    def __init__(self, crate, self_type=None, lifetimes=None):
        self.crate = crate
        self.self_type = self_type
        self.lifetimes = lifetimes or {}

    def name(self, number):
        if number in self.crate.public_paths:
            return "«" + "::".join(self.crate.public_paths[number][0]) + "»"
        if number not in self.crate.definitions or self.crate.is_local(number):
            raise UnnameableError
        defined = self.crate.defined_at(number)
        if defined.startswith(UNAVAILABLE_CRATES):
            raise UnnameableError
        last = defined.rsplit("::", 1)[1]
        module = next(match.expand(to) for pattern, to in FOREIGN_MODULES if (match := re.match(pattern, defined)))
        if last in PRELUDE and module.startswith("std::") and module not in ("std::io", "std::fmt", "std::thread"):
            return last
        return "«" + FOREIGN_ITEMS.get(defined, f"{module}::{last}") + "»"

    def lifetime(self, name):
        return self.lifetimes.get(name or "'_", name)

    def path(self, path, more=()):
        kind, inner = kind_of(path["args"]) if path["args"] else (None, None)
        if kind == "parenthesized":
            return self.name(path["id"]) + self.callable(inner["inputs"], inner["output"])
        arguments = []
        if inner:
            arguments = [self.argument(argument) for argument in inner["args"]]
            for constraint in inner["constraints"]:
                arguments.append(f"{constraint['name']} = {self.type(constraint['binding']['equality']['type'])}")
        return self.name(path["id"]) + angled([*arguments, *more])

    def callable(self, inputs, output):
        inside = Writer(self.crate, self.self_type, {k: v for k, v in self.lifetimes.items() if k != "'_"})
        return f"({', '.join(map(inside.type, inputs))})" + (f" -> {inside.type(output)}" if output else "")

    def argument(self, argument):
        kind, inner = kind_of(argument)
        return self.lifetime(inner) if kind == "lifetime" else self.type(inner) if kind == "type" else inner["expr"]

    def type(self, tagged):
        kind, inner = kind_of(tagged)
        match kind:
            case "resolved_path":
                return self.path(inner)
            case "generic":
                return self.type(self.self_type) if inner == "Self" and self.self_type else inner
            case "primitive":
                return "!" if inner == "never" else inner
            case "tuple":
                return tuple_of([self.type(part) for part in inner])
            case "slice":
                return f"[{self.type(inner)}]"
            case "array":
                return f"[{self.type(inner['type'])}; {inner['len']}]"
            case "borrowed_ref":
                lifetime, target = self.lifetime(inner["lifetime"]), self.type(inner["type"])
                if kind_of(inner["type"])[0] in ("dyn_trait", "impl_trait") and " + " in target:
                    target = f"({target})"
                return f"&{lifetime + ' ' if lifetime else ''}{'mut ' if inner['is_mutable'] else ''}{target}"
            case "raw_pointer":
                return f"*{'mut' if inner['is_mutable'] else 'const'} {self.type(inner['type'])}"
            case "impl_trait":
                return "impl " + self.bounds(inner)
            case "dyn_trait":
                lifetimes = [self.lifetime(inner["lifetime"])] if inner["lifetime"] else []
                return "dyn " + " + ".join([self.path(it["trait"]) for it in inner["traits"]] + lifetimes)
            case "function_pointer":
                return "fn" + self.callable([it for _, it in inner["sig"]["inputs"]], inner["sig"]["output"])
            case "qualified_path":
                return f"<{self.type(inner['self_type'])} as {self.path(inner['trait'])}>::{inner['name']}"
        raise ValueError(f"cannot write a type of the kind {kind}")

    def bounds(self, bounds):
        return " + ".join(self.bound(*kind_of(bound)) for bound in bounds)

    def bound(self, kind, inner):
        if kind == "outlives":
            return self.lifetime(inner)
        if kind == "use":
            return f"use<{', '.join(kind_of(it)[1] for it in inner)}>"
        binder = "for" + angled([it["name"] for it in inner["generic_params"]]) + " " if inner["generic_params"] else ""
        return binder + ("?" if inner["modifier"] == "maybe" else "") + self.path(inner["trait"])

    def generics(self, *lists, more=()):
        """Returns the parameter list and the where clause."""
        parameters, predicates = list(more), []
        for generics in lists:
            for parameter in generics["params"]:
                (kind, inner), name = kind_of(parameter["kind"]), parameter["name"]
                if kind == "const":
                    parameters.append(f"const {name}: {self.type(inner['type'])}")
                elif not inner.get("is_synthetic") and name not in self.lifetimes and name != "'_":
                    parameters.append(name + (": " + self.bounds(inner["bounds"]) if inner.get("bounds") else ""))
            for predicate in (it["bound_predicate"] for it in generics["where_predicates"]):
                predicates.append(f"{self.type(predicate['type'])}: {self.bounds(predicate['bounds'])}")
        parameters.sort(key=lambda parameter: not parameter.startswith("'"))
        return angled(parameters), (" where " + ", ".join(predicates) if predicates else "")


def angled(parts):
    return f"<{', '.join(parts)}>" if parts else ""


def tuple_of(parts):
    return f"({parts[0]},)" if len(parts) == 1 else f"({', '.join(parts)})"


def applied(writer, item):
    """The item's name with its own generic parameters as arguments."""
    generics = kind_of(item["inner"])[1]["generics"]
    return writer.name(item["id"]) + angled([parameter["name"] for parameter in generics["params"]])


def function(crate, item, label, block=None):
    """A function with the released signature that calls the current one."""
    inner, self_type = item["inner"]["function"], block["for"] if block else None
    inputs, header = inner["sig"]["inputs"], inner["header"]
    writer = Writer(crate, self_type)
    target = f"{writer.name(self_type['resolved_path']['id'])}::{item['name']}" if block else writer.name(item["id"])
    # A free function has no `self`, so the lifetime that the result takes from it needs a name.
    receiver = inputs[0][1].get("borrowed_ref") if inputs and inputs[0][0] == "self" else None
    own = receiver and (receiver["lifetime"] or "'this")
    try:
        if header["is_unsafe"]:
            raise UnnameableError
        types = [writer.type(it) for _, it in inputs]
        if own:
            types[0] = writer.type({"borrowed_ref": {**receiver, "lifetime": own}})
        output = inner["sig"]["output"]
        result = " -> " + Writer(crate, self_type, {"'_": own} if own else {}).type(output) if output else ""
        if own == "'this" and own not in result:
            own, types[0] = None, writer.type(inputs[0][1])
        lists = [block["generics"], inner["generics"]] if block else [inner["generics"]]
        parameters, where = writer.generics(*lists, more=[own] if own == "'this" else [])
    except UnnameableError:
        return [f"fn {label}() {{ let _ = {target}; }}"]
    names = "abcdefghijklmnop"[: len(inputs)]
    declared = ", ".join(f"{name}: {it}" for name, it in zip(names, types, strict=True))
    prefix = "const " if header["is_const"] else "async " if header["is_async"] else ""
    call = f"{target}({', '.join(names)})" + (".await" if header["is_async"] else "")
    return [f"{prefix}fn {label}{parameters}({declared}){result}{where} {{ {call} }}"]


def field_type(writer, field):
    try:
        return writer.type(field["inner"]["struct_field"])
    except UnnameableError:
        return "_"


def pattern(name, shape, fields):
    """An exhaustive pattern, which is also a literal, and the variables in it."""
    variables = [f"f{index}" for index in range(len(fields))]
    if shape == "named":
        variables = [("r#" if field["name"] in ("type", "in", "for") else "") + field["name"] for field in fields]
        return f"{name} {{ {', '.join(variables)} }}", variables
    return (f"{name}({', '.join(variables)})" if shape == "tuple" else name), variables


def arm(crate, writer, name, item):
    shape, fields = crate.fields(kind_of(item["inner"])[1]["kind"])
    text, variables = pattern(name, shape, fields)
    if is_non_exhaustive(item):
        bound = variables if shape == "named" else [f"{index}: {it}" for index, it in enumerate(variables)]
        text = f"{name} {{ {', '.join([*bound, '..'])} }}"
    types = tuple_of([field_type(writer, field) for field in fields])
    return f"{text} => {{ let _: {types} = {tuple_of(variables)}; }}" if fields else f"{text} => {{}}"


def data_type(crate, item):
    """Matches a struct or an enum, exhaustively if callers can, and states the type of each public field."""
    kind, inner = kind_of(item["inner"])
    own = {"generic": applied(Writer(crate), item)}
    writer = Writer(crate, own)
    name, (parameters, where) = writer.name(item["id"]), writer.generics(inner["generics"])
    head = f"fn {item['name']}_shape{parameters}(it: {writer.type(own)}){where}"
    if kind == "enum":
        variants = [crate.items[number] for number in inner["variants"]]
        arms = [arm(crate, writer, f"{name}::{it['name']}", it) for it in variants]
        arms += ["_ => {}"] if is_non_exhaustive(item) else []
        return ["\n".join([f"{head} {{ match it {{", *(f"    {it}" for it in arms), "} }"])]
    fields = crate.fields(inner["kind"])[1]
    if all(map(is_public, fields)):
        return [f"{head} {{ match it {{ {arm(crate, writer, name, item)} }} }}"]
    reads = [f"let _: *const {field_type(writer, it)} = &raw const it.{it['name']};" for it in fields if is_public(it)]
    return [f"{head} {{ {' '.join(reads)} }}"] if reads else []


def trait_impls(crate, item):
    """Requires the traits that a type implements."""
    bounds, lines = collections.defaultdict(list), []
    for block in crate.impls(item):
        if not block["trait"] or block["trait"]["path"].rsplit("::")[-1] in IGNORED_TRAITS:
            continue
        generics = block["generics"]
        lifetimes = {it["name"]: "'static" for it in generics["params"] if "lifetime" in it["kind"]}
        writer = Writer(crate, block["for"], {**lifetimes, "'_": "'static"})
        members = (crate.items[number] for number in block["items"])
        try:
            associated = [
                f"{it['name']} = {writer.type(it['inner']['assoc_type']['type'])}"
                for it in members
                if "assoc_type" in it["inner"]
            ]
            subject, bound = writer.type(block["for"]), writer.path(block["trait"], associated)
            parameters, where = writer.generics(generics)
        except UnnameableError:
            continue
        if not parameters:
            bounds[subject].append(bound)
        elif not block["is_synthetic"] and "Deserialize" not in bound:
            label = f"{item['name']}_trait_{len(lines)}"
            lines.append(f"fn {label}{parameters}(it: {subject}) -> impl {bound}{where} {{ it }}")
    clauses = ", ".join(f"{subject}: {' + '.join(sorted(traits))}" for subject, traits in sorted(bounds.items()))
    return ([f"fn {item['name']}_traits() where {clauses} {{}}"] if clauses else []) + lines


def constant(writer, label, tagged, path):
    try:
        return [f"fn {label}() {{ let _: {writer.type(tagged)} = {path}; }}"]
    except UnnameableError:
        return [f"fn {label}() {{ let _ = {path}; }}"]


def members(crate, item):
    """The public methods and associated constants of a type."""
    lines = []
    for block in (block for block in crate.impls(item) if not block["trait"]):
        for member in filter(is_public, (crate.items[number] for number in block["items"])):
            label, writer = f"{item['name']}_{member['name']}_", Writer(crate, block["for"], {"'_": "'static"})
            if "function" in member["inner"]:
                lines += function(crate, member, label, block)
            else:
                path = f"{writer.name(item['id'])}::{member['name']}"
                lines += constant(writer, label, member["inner"]["assoc_const"]["type"], path)
    return sorted(lines)


def trait(crate, item):
    """Implements a trait twice: with the required methods alone, and with all of them."""
    writer, lines = Writer(crate), []
    inner = item["inner"]["trait"]
    methods = [crate.items[number] for number in inner["items"]]
    required = [method for method in methods if not method["inner"]["function"]["has_body"]]
    for suffix, chosen in [("Required", required), ("All", methods)][: 1 + (required != methods)]:
        bounds = writer.bounds(inner["bounds"])
        where = f" where Self: {bounds}" if bounds else ""
        name = item["name"] + suffix
        own = "S" if inner["generics"]["params"] else "T"
        generics = writer.generics(inner["generics"], more=[own])[0]
        lines += [f"struct {name}<T>(T);", f"impl{generics} {applied(writer, item)} for {name}<{own}>{where} {{"]
        for method in chosen:
            signature = method["inner"]["function"]["sig"]
            parameters, clause = writer.generics(method["inner"]["function"]["generics"])
            inputs = ", ".join(f"{'self' if n == 'self' else '_'}: {writer.type(it)}" for n, it in signature["inputs"])
            result = f" -> {writer.type(signature['output'])}" if signature["output"] else ""
            lines.append(f"    fn {method['name']}{parameters}({inputs}){result}{clause} {{ unreachable!() }}")
        lines.append("}")
    return ["\n".join(lines)]


def checks(crate, number):
    """The functions and impl blocks that guard one item. They name it by its first path."""
    if number not in crate.items:
        return []
    item, writer = crate.items[number], Writer(crate)
    kind, inner = kind_of(item["inner"])
    match kind:
        case "struct" | "enum":
            body = data_type(crate, item) + trait_impls(crate, item) + members(crate, item)
        case "function":
            body = function(crate, item, item["name"] + "_")
        case "constant":
            body = constant(writer, item["name"] + "_", inner["type"], writer.name(number))
        case "static":
            body = [f"fn {item['name']}_() {{ let _: &{writer.type(inner['type'])} = &{writer.name(number)}; }}"]
        case "type_alias":
            parameters, result = writer.generics(inner["generics"])[0], writer.type(inner["type"])
            body = [f"fn {item['name']}_alias{parameters}(it: {applied(writer, item)}) -> {result} {{ it }}"]
        case "trait":
            body = trait(crate, item)
        case "module" | "macro":
            body = []
        case _:
            raise ValueError(f"cannot guard {item['name']}, which is a {kind}")
    return body


class Earlier:
    """The paths and the checks in the generated code of earlier releases."""

    def __init__(self, crate: Crate, directories: list[pathlib.Path]) -> None:
        self.first_paths = {"::".join(it): "::".join(paths[0]) for paths in crate.public_paths.values() for it in paths}
        self.paths: set[str] = set()
        self.text = ""
        for file in (file for directory in directories for file in directory.glob("*.rs")):
            text = re.sub(r"\bshimai(?:::\w+)+", self._note_path, self._without_imports(file.read_text("utf-8")))
            self.text += self._comparable(text)

    @staticmethod
    def _without_imports(text: str) -> str:
        imports, paths = {}, []
        for module, names in re.findall(r"(?m)^use (.*)::\{(.*)\};$", text):
            imports |= {name: f"{module}::{name}" for name in names.split(", ")}
            paths += [f"{module}::{name}" for name in names.split(", ")]
        # `<Error = ` names an associated type, and no import.
        word = r"(?<![:\w])(?!(?<=<)\w+ = )\w+"
        return re.sub(word, lambda name: imports.get(name[0], name[0]), text) + "\n".join(paths)

    def _note_path(self, match: re.Match[str]) -> str:
        """Notes a path as guarded, and returns the path that this release's checks have for the same item."""
        parts = match[0].split("::")
        known = [path for end in range(len(parts)) if (path := "::".join(parts[: end + 1])) in self.first_paths]
        self.paths.update(known)
        return self.first_paths[known[-1]] + match[0].removeprefix(known[-1]) if known else match[0]

    @staticmethod
    def _comparable(text: str) -> str:
        return "\n" + re.sub(r"(?m)^((?:const |async )?fn )\w+", r"\1", re.sub("[«»]", "", text)) + "\n"

    def has(self, check: str) -> bool:
        return self._comparable(check) in self.text


def path_checks(paths: list[list[str]]) -> list[str]:
    """Imports each path without a name, with one line for each module."""
    by_module = collections.defaultdict(list)
    for *module, name in sorted(paths):
        by_module["::".join(module)].append(f"{name} as _")
    return [f"use {module}::{{{', '.join(names)}}};" for module, names in by_module.items()]


def file_text(module, lines):
    """Imports the names that are unambiguous in this file, and makes the names of its functions unique."""
    text, imports = "\n".join(lines), []
    by_name = collections.defaultdict(list)
    for path in sorted(set(re.findall("«(.*?)»", text))):
        by_name[path.rsplit("::", 1)[1]].append(path)
    for name, paths in by_name.items():
        if len(paths) == 1 and name[0].isupper() and not name.isupper() and name not in PRELUDE:
            imports.append(paths[0])
            text = text.replace(f"«{paths[0]}»", name)
    by_module, seen = collections.defaultdict(list), collections.Counter()
    for path in sorted(imports):
        by_module[path.rsplit("::", 1)[0]].append(path.rsplit("::", 1)[1])

    def unique(match):
        name = match[2].rstrip("_")
        seen[name] += 1
        return match[1] + name + (f"_{seen[name]}" if seen[name] > 1 else "")

    text = re.sub(r"(?m)^((?:const |async )?fn )(\w+)", unique, re.sub("[«»]", "", text))
    head = f"//! The released items of `shimai::{module}`. Generated by `tools/make_api.py`; do not edit.\n\n"
    uses = "".join(f"use {module}::{{{', '.join(names)}}};\n" for module, names in by_module.items())
    return f"{head}{uses}\n{text}\n"


def main(documents: pathlib.Path, directory: pathlib.Path, *earlier_directories: pathlib.Path) -> None:
    crate, parts, new_paths = Crate(documents), collections.defaultdict(lambda: [[]]), collections.defaultdict(list)
    earlier = Earlier(crate, list(earlier_directories))
    for number, paths in sorted(crate.public_paths.items(), key=lambda entry: entry[1]):
        lines = [line for check in checks(crate, number) if not earlier.has(check) for line in check.split("\n")]
        new_paths[paths[0][1]] += [path for path in paths[1 if lines else 0 :] if "::".join(path) not in earlier.paths]
        files = parts[paths[0][1]]
        if len(files[-1]) + len(lines) > BODY_LINES_MAX:
            files.append([])
        files[-1] += lines
    directory.mkdir()
    names = []
    for module, files in parts.items():
        files[-1] += path_checks(new_paths[module])
        for index, lines in enumerate(filter(None, files), 1):
            names.append(module if len(files) == 1 else f"{module}_{index}")
            (directory / f"{names[-1]}.rs").write_text(file_text(module, lines), encoding="utf-8")
    (directory / "mod.rs").write_text(MODULE_HEAD + "".join(f"mod {name};\n" for name in names), encoding="utf-8")


MODULE_HEAD = """\
//! Uses the public items that this release added. Generated by `tools/make_api.py`; do not edit.
//!
//! A compile error here means that a change breaks callers of the release. Keep the old path or signature, and add the
//! new capability as a new type or method. A released enum cannot gain a variant, and a released struct with only
//! public fields cannot gain a field, unless it is `#[non_exhaustive]`.

#![allow(unused, deprecated, non_snake_case, clippy::all, reason = "generated code that is only type-checked")]

"""

if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(*map(pathlib.Path, sys.argv[1:]))
