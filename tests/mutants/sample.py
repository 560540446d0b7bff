"""Has mutmut find the mutants of an area, and writes a sample of them into a copy of the source."""

from __future__ import annotations

import hashlib
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import libcst
from mutmut.mutation.file_mutation import Mutation, combine_mutations_to_source, create_mutations

from tests.mutants.areas import Area


@dataclass(frozen=True)
class Mutant:
    """`name` switches it on in the copy; the rest is for people."""

    name: str
    place: str
    change: str


def mutate(area: Area, size: int, seed: int) -> tuple[list[Mutant], int]:
    """Rewrite the area's files below the current directory. Returns the sample, and the number of all mutants."""
    files = {path: create_mutations(path, Path(path).read_text())[:2] for path in area.code}
    ranked = sorted(
        (
            ranked
            for path, file in files.items()
            for ranked in _ranked(path, file[0], file[1], area.code[path].split(), seed)
        ),
        key=lambda ranked: ranked[0],
    )
    chosen = {id(mutation) for _, mutation in ranked[:size]}
    mutants = []
    for path, (module, mutations) in files.items():
        sample = [mutation for mutation in mutations if id(mutation) in chosen]
        mutated = combine_mutations_to_source(module, sample)
        Path(path).write_text(mutated.code)
        for name, mutation in zip(mutated.mutant_names, sample, strict=True):
            assert mutation.source_span == mutated.source_span_by_mutant_name[name]
            place = f"{path}:{mutated.source_span_by_mutant_name[name].start_line}"
            mutants.append(
                Mutant(f"{path.removesuffix('.py').replace('/', '.')}.{name}", place, _change(module, mutation))
            )
    return mutants, len(ranked)


def _ranked(
    path: str, module: libcst.Module, mutations: list[Mutation], functions: list[str], seed: int
) -> Iterator[tuple[bytes, Mutation]]:
    """By a hash of the change itself, so that an edit elsewhere leaves the sample as it is."""
    seen: Counter[str] = Counter()
    for mutation in mutations:
        function = mutation.contained_by_top_level_function
        if isinstance(function, libcst.FunctionDef) and (not functions or function.name.value in functions):
            text = f"{seed} {path} {function.name.value} {_change(module, mutation)}"
            seen[text] += 1
            yield hashlib.sha256(f"{text} {seen[text]}".encode()).digest(), mutation


def _change(module: libcst.Module, mutation: Mutation) -> str:
    nodes = mutation.original_node, mutation.mutated_node
    return "  ->  ".join(" ".join(module.code_for_node(node).split()) for node in nodes)
