"""Reads rustdoc's JSON descriptions of a release, made with --document-private-items and --document-hidden-items."""

import gc
import json
import pathlib
from typing import Any

# The keys under which rustdoc has the number of an item, or a list of such numbers.
NUMBER_KEYS = {"id", "items", "fields", "tuple", "variants", "impls"}


def kind_of(tagged):
    """Returns (tag, content) of a value that serde wrote as an externally tagged enum."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def renumbered(value: Any, crate: str, foreign: dict[int, tuple[str, int]], key: str = "id") -> Any:
    """Replaces each item number, which is valid in one crate only, with (defining crate, number in that crate)."""
    if isinstance(value, dict):
        return {name: renumbered(inner, crate, foreign, name) for name, inner in value.items()}
    if isinstance(value, list):
        return [renumbered(inner, crate, foreign, key) for inner in value]
    return foreign.get(value, (crate, value)) if isinstance(value, int) and key in NUMBER_KEYS else value


class Crate:
    """The items of all crates of a release."""

    def __init__(self, directory: pathlib.Path) -> None:
        # The descriptions have millions of objects and no cycles, so collecting garbage would take most of the time.
        gc.disable()
        documents = {file.stem: json.loads(file.read_bytes()) for file in sorted(directory.glob("shimai*.json"))}
        defined = {
            (entry["kind"], *entry["path"]): (crate, int(number))
            for crate, document in documents.items()
            for number, entry in document["paths"].items()
            if entry["crate_id"] == 0
        }
        self.items, self.definitions = {}, {}
        for crate, document in documents.items():
            foreign = {}
            for number, entry in document["paths"].items():
                self.definitions[crate, int(number)] = entry
                if entry["crate_id"] != 0 and (place := defined.get((entry["kind"], *entry["path"]))):
                    foreign[int(number)] = place
            for number, item in document["index"].items():
                self.items[crate, int(number)] = renumbered(item, crate, foreign)

    def is_local(self, number):
        return self.definitions[number]["crate_id"] == 0

    def defined_at(self, number):
        """The path of the definition, which may lead through private modules."""
        return "::".join(self.definitions[number]["path"])

    def fields(self, shape):
        """Returns ("unit" | "tuple" | "named", fields) for the `kind` of a struct or a variant."""
        kind, inner = kind_of(shape)
        if inner is None:
            return "unit", []
        numbers = inner if kind == "tuple" else inner["fields"]
        return ("tuple" if kind == "tuple" else "named"), [self.items[number] for number in numbers]
