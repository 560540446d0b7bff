"""Uses Kybern on an emulated stock Debian with ufw: `cluster up`, HTTPS, an upgrade of Docker, a reboot and a backup.

After a failure, the machine is paused and kept. --resume goes on with the step that has failed.
"""

from __future__ import annotations

import argparse
import os
import sys

from tests.vm import kernels
from tests.vm.machine import Machine
from tests.vm.stock.applications import APPLICATIONS, UPGRADED
from tests.vm.stock.floods import DISK_SPEED, FLOODS, MEMORY_MIB
from tests.vm.stock.steps import FRESH, FULL, SHORT, run_steps

_STEPS = {
    "short": SHORT,
    "fresh": FRESH,
    "applications": APPLICATIONS,
    "upgraded": UPGRADED,
    "floods": FLOODS,
    "full": FULL,
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.vm.stock", description=__doc__)
    parser.add_argument("--suite", choices=(kernels.DEBIAN_12, kernels.DEBIAN_13), default=kernels.DEBIAN_13)
    parser.set_defaults(kind="full")
    kinds = parser.add_mutually_exclusive_group()
    for option, text in (
        ("--short", "only a node's steps, with the master outside the machine"),
        ("--fresh", "a machine without any container runtime, which gets the default one"),
        ("--applications", "a fresh machine with the tutorial's application, and hardened PostgreSQL and nginx"),
        ("--upgraded", "the same on a machine that the last release has set up, after `cluster upgrade`"),
        ("--floods", "a machine of 1 GiB with a slow disk, on which containers take all that they can get"),
    ):
        kinds.add_argument(option, dest="kind", action="store_const", const=option.removeprefix("--"), help=text)
    kept = parser.add_mutually_exclusive_group()
    kept.add_argument("--resume", action="store_true", help="go on with the machine that was kept")
    kept.add_argument("--run", metavar="SCRIPT", help="run a script beside that machine; `ssh vm` logs in there")
    kept.add_argument("--remove", action="store_true", help="remove that machine")
    options = parser.parse_args()
    if os.geteuid() != 0:
        parser.error("this needs root")
    size = (MEMORY_MIB, DISK_SPEED) if options.kind == "floods" else ()
    machine = Machine(f"{options.suite}-{options.kind}", options.suite, *size)
    if not options.resume and not options.run:
        machine.remove()
    elif not machine.folder.exists():
        parser.error("no machine was kept with these options")
    try:
        if options.run:
            machine.power_on()
            print(machine.outside(options.run), end="")
        elif not options.remove:
            run_steps(machine, _STEPS[options.kind])
            machine.remove()
            print("All steps have passed.")
    finally:
        if machine.folder.exists():
            machine.pause()
            print(f"The machine is kept in {machine.folder}. Use --resume, --run or --remove.", file=sys.stderr)


if __name__ == "__main__":
    main()
