"""Runs mypy on the product, and with `--all` then on everything that pyproject.toml lists.

mypy prints nothing before it has finished, so the first run shows an error in the product sooner. The second finds the
product's types in the cache.
"""

from __future__ import annotations

import subprocess
import sys

_PRODUCT = ("kybern", "store", "master", "node", "cli", "lab")


def main(words: list[str]) -> int:
    for paths in (_PRODUCT, ()) if "--all" in words else (_PRODUCT,):
        if code := subprocess.run([sys.executable, "-m", "mypy", *paths], check=False).returncode:
            return code
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
