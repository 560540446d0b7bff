"""`python -m tests.fault.replication.by_hand FOLDER`: a cluster with real DRBD, to try things on. Needs root.

It has one master and three emulated nodes, which all see FOLDER. Ctrl-C takes it down. In another shell, `. FOLDER/env`
gives you kubectl, kybern, kybern-lab for the master, and these:

    machine n1 sh SCRIPT        run it there, as root
    machine n1 off, on          pull the plug, and boot. One that shuts down by itself boots again
    machine n1 cut [HOST...]    drop its packets to and from those, or all; `heal` ends that
    machine n1 fail-disk        the disk of its volumes fails, until it has been off
    machine n1 hang-disk        it stops answering, until `wake-disk`
    machine n1 new-disk         while it is off: an empty one in its place
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import json
import os
import signal
import sys
from pathlib import Path

from kybern.command import CommandResult
from lab.cluster import lifecycle
from lab.cluster.state import Lab
from lab.environment import exports
from lab.host import packet_filter
from lab.host.names import Names
from lab.kubectl import ensure_kubectl
from lab.progress import Progress
from tests.fault.replication.agents import join_nodes, start_nodes
from tests.fault.replication.machines import Machine

_CLIENT = """import json, socket, sys
with socket.socket(socket.AF_UNIX) as line:
    line.connect(sys.argv[0] + ".socket")
    line.sendall(json.dumps(sys.argv[1:]).encode() + b"\\n")
    code, text = json.load(line.makefile())
print(end=text)
sys.exit(code)
"""


async def _obey(lab: Lab, machine: Machine, words: list[str]) -> CommandResult:
    match words:
        case ["sh", *script]:
            return await machine.shell(f"({' '.join(script)}\n)")
        case ["off"]:
            machine.power_off()
        case ["on"] if not machine.is_on:
            await machine.power_on()
        case ["cut", *hosts]:
            for outbound in (True, False):
                packet_filter.drop(lab.names, machine.name, packet_filter.Flow(outbound, tuple(hosts)))
        case ["heal"]:
            packet_filter.clear(lab.names, machine.name)
        case ["fail-disk"]:
            await machine.fail_disk()
        case ["hang-disk" | "wake-disk" as verb]:
            await machine.hang_disk(hangs=verb == "hang-disk")
        case ["new-disk"] if not machine.is_on:
            machine.replace_disk("volumes")
        case _:
            return CommandResult(2, "", f"{machine.name} is {'on' if machine.is_on else 'off'}.\n{__doc__}")
    return CommandResult(0, "", "")


async def _serve(lab: Lab, folder: Path) -> None:
    nodes = join_nodes(lab, 3, folder)

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            try:
                name, *words = json.loads(await reader.readline())
                done = await _obey(lab, nodes[name].machine, words)
            except (OSError, KeyError, ValueError) as error:
                done = CommandResult(1, "", f"{error!r}\n")
            writer.write(json.dumps([done.returncode, done.stdout + done.stderr]).encode())

    (folder / "machine").write_text(f"#!{sys.executable} -S\n{_CLIENT}")
    (folder / "machine").chmod(0o755)
    (folder / "env").write_text(f"{exports(lab)}:{folder}\n")
    async with await asyncio.start_unix_server(answer, folder / "machine.socket"):
        image = await start_nodes(list(nodes.values()), folder)
        print(f"The lab is {lab.names.lab}, and its nodes have {image}. Type: . {folder}/env", flush=True)
        while True:
            await asyncio.sleep(1)
            for machine in (node.machine for node in nodes.values() if node.machine.has_halted):
                machine.power_off()
                await machine.power_on()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("folder", type=Path)
    folder, names = parser.parse_args().folder.resolve(), Names(f"h{os.getpid()}")
    folder.mkdir(parents=True, exist_ok=True)
    ensure_kubectl()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        with contextlib.suppress(KeyboardInterrupt):
            asyncio.run(_serve(lifecycle.up(names, 1, 0, Progress()), folder))
    finally:
        lifecycle.down(names, Progress())


if __name__ == "__main__":
    main()
