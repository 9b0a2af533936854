"""Translates between the addresses of a program and the names of its functions."""

import bisect
import functools
import re
import shutil
from collections.abc import Iterable

from testbed.errors import NotSetUp
from testbed.machines import must


@functools.cache
def plain_name(symbol: str) -> str:
    """The path of a function without its traits, generic arguments and closures, such as `shimai_io::ring::Ring::submit`."""
    name = re.sub(r"\.llvm\.\d+$|\.\d+$", "", symbol).replace("->", "")
    # `<Type as Trait>::method` becomes `Type<as Trait>::method`.
    name = re.sub(r"^<(?:&|mut |dyn )*([\w:]*)", r"\1<", name)
    count = 1
    while count:
        name, count = re.subn(r"<[^<>]*>|\{[^{}]*\}", "", name)
    return "::".join(re.findall(r"\w+", name))


class Symbols:
    def __init__(self, listing: str) -> None:
        """Reads the output of `nm`, which is sorted by address."""
        lines = [line for line in listing.splitlines() if line[17:18] in ("t", "T", "w", "W")]
        self.starts = [int(line[:16], 16) for line in lines]
        self.symbols = [line[19:] for line in lines]

    def functions(self, stack: Iterable[int]) -> list[str]:
        """The product's functions at these return addresses."""
        names = [plain_name(self.symbols[bisect.bisect_left(self.starts, it) - 1]) for it in stack if it]
        return [it for it in dict.fromkeys(names) if it.startswith("shimai")]

    def ranges(self, function: str) -> list[tuple[int, int]]:
        """The addresses of each function whose name ends with `function`, and of its closures."""
        last_word = function.rpartition("::")[2]
        return [
            (self.starts[index], self.starts[index + 1])
            for index, symbol in enumerate(self.symbols[:-1])
            if last_word in symbol and f"::{plain_name(symbol)}".endswith(f"::{function}")
        ]


def program_of(site: str) -> str:
    """The program that has this site. A helper such as shimai-fs is the daemon under another name."""
    return "shimai" if site.startswith(("shimai:", "shimai-mount:")) else "shimaid"


def symbols_for(site: str) -> Symbols:
    return read_symbols(program_of(site))


@functools.cache
def read_symbols(program: str) -> Symbols:
    symbols = Symbols(must("nm", "--demangle", "--numeric-sort", "--defined-only", shutil.which(program) or program))
    if not symbols.starts:
        raise NotSetUp(f"{program} is stripped; use a build of the profile `release` or `dev`")
    return symbols
