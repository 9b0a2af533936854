"""Reads rustdoc's JSON description of the release, made with --document-private-items."""

import collections
import json


def kind_of(tagged):
    """Returns (tag, content) of a value that serde wrote as an externally tagged enum."""
    return (tagged, None) if isinstance(tagged, str) else next(iter(tagged.items()))


def is_public(item):
    return item["visibility"] == "public"


class Crate:
    """The items of one crate, and the paths by which other crates can name them."""

    def __init__(self, file):
        with open(file, encoding="utf-8") as stream:
            document = json.load(stream)
        self.items = {int(number): item for number, item in document["index"].items()}
        self.definitions = {int(number): entry for number, entry in document["paths"].items()}
        # Every public path of each item, shortest first.
        self.public_paths = collections.defaultdict(list)
        self._walk(self.items[document["root"]], ["shimai"])
        for paths in self.public_paths.values():
            paths.sort(key=lambda path: (len(path), path))

    def _walk(self, module, above):
        for item in (self.items[number] for number in module["inner"]["module"]["items"]):
            kind, inner = kind_of(item["inner"])
            if not is_public(item) or kind == "impl":
                continue
            if kind == "use" and inner["is_glob"]:
                self._walk(self.items[inner["id"]], above)
                continue
            number, name = (inner["id"], inner["name"]) if kind == "use" else (item["id"], item["name"])
            self.public_paths[number].append([*above, name])
            if number in self.items and "module" in self.items[number]["inner"]:
                self._walk(self.items[number], [*above, name])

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

    def impls(self, item):
        """The impl blocks of a struct or an enum, without blanket and negative ones."""
        blocks = (self.items[number]["inner"]["impl"] for number in kind_of(item["inner"])[1]["impls"])
        return [block for block in blocks if not block["blanket_impl"] and not block["is_negative"]]
