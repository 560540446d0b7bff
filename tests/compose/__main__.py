"""Compares every Compose file below a folder with `docker compose config`. Exits with 1 if anything differs.

| line | meaning |
|---|---|
| `refused` | Compose accepts the project and we do not |
| `loader` | we make other manifests of the file than of Compose's model of it |
| `value` | a value that is read back from the manifests is not the model's, and no note says so |
| `dropped` | a key has no effect on the manifests, and no note names it |
| `invalid` | the API would refuse a manifest |

Files that Compose refuses are counted and not compared. Nothing is run, built or fetched.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.compose.compare import compare
from tests.compose.reference import RefusedError, model_of

_FILE = re.compile(r".*(compose|stack).*\.ya?ml")


def projects(folder: Path) -> Iterator[Path]:
    """Each file by itself; for an override file its folder, which stands for both files."""
    for path in sorted(folder.rglob("*")):
        if _FILE.fullmatch(path.name) and path.is_file():
            overrides = ".override." in path.name and path.with_name(path.name.replace(".override", "")).exists()
            yield path.parent if overrides else path


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path, nargs="+")
    parser.add_argument("--program", default="docker-compose", help="Docker Compose 2 or later")
    parser.add_argument("--verbose", action="store_true", help="also say why Compose refuses a file")
    arguments = parser.parse_args()
    program = shutil.which(arguments.program)
    if program is None:
        parser.error(f"{arguments.program} is not installed; conda-forge has it, or name it with --program")
    environment = {name: os.environ[name] for name in ("HOME", "PATH")}
    counts: Counter[str] = Counter()
    keys: set[str] = set()
    for path in (path for folder in arguments.folder for path in projects(folder.resolve())):
        try:
            model = model_of(os.path.abspath(program), path, environment)  # noqa: PTH100 - links stay
        except RefusedError as error:
            counts["refused by Compose"] += 1
            if arguments.verbose:
                print(f"{path}: Compose refuses it: {error}")
            continue
        if not model.get("services"):
            counts["without services"] += 1
            continue
        result = compare(path, model, environment)
        counts.update({"compared": 1, "services": len(model["services"]), "differ": bool(result.differences)})
        keys |= result.keys
        for line in result.differences:
            print(f"{path}: {line[:400]}", flush=True)
    print(", ".join(f"{count} {name}" for name, count in counts.items()), f"and {len(keys)} kinds of key")
    return 1 if counts["differ"] or not counts["compared"] else 0


if __name__ == "__main__":
    sys.exit(main())
