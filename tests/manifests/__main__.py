"""Tries a folder of other people's manifests on a lab: `python -m tests.manifests FOLDER`. Needs root.

Each YAML file is applied twice client-side, twice server-side, and once with stand-ins for its images until all its
workloads are ready. Every time it is deleted again, and the store must hold the same keys as before.
Privileged containers and Bidirectional mounts need a machine with all capabilities and shared mounts.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from lab.cluster import state
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from tests.lab.cluster.clusters import Cluster
from tests.lab.labs import LabCommand
from tests.manifests import files, trials

TRIALS = {"client-side": trials.client_side, "server-side": trials.server_side, "run": trials.run}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.manifests", description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--files", default="", metavar="TEXT", help="only the files whose path contains this")
    parser.add_argument("--trial", action="append", choices=TRIALS, help="only this trial; may be repeated")
    parser.add_argument("--lab", help="a running lab whose objects may be deleted; default: a new one")
    options = parser.parse_args()
    manifests = files.read(options.folder)
    chosen = [m for m in manifests if options.files in str(m.path) and m.documents]
    if not chosen:
        parser.error(f"no such manifests in {options.folder}")
    command = LabCommand(options.lab or f"m{os.getpid()}")
    try:
        if not options.lab:
            command("up", "--masters", "1", "--nodes", "1")
        cluster = Cluster(command, state.open_lab(Names(command.name)), ensure_kubectl())
        good = [m for m in chosen if _passes(cluster, m, manifests, options.trial or list(TRIALS))]
    finally:
        if not options.lab:
            command("down")
    documents = [document for manifest in good for document in manifest.documents]
    workloads = files.of_kind(documents, *files.WORKLOADS)
    print(f"{len(good)} of {len(chosen)} files passed, with {len(documents)} documents and {len(workloads)} workloads")
    return int(good != chosen)


def _passes(cluster: Cluster, one: files.Manifest, manifests: Sequence[files.Manifest], names: Sequence[str]) -> bool:
    good = True
    for name in names:
        problems = TRIALS[name](cluster, files.with_needs(one, manifests))
        print(f"{'FAILED' if problems else 'ok'} {one.path} ({name})", *problems, sep="\n    ", flush=True)
        good &= not problems
    return good


if __name__ == "__main__":
    sys.exit(main())
