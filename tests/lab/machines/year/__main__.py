"""Takes one cluster of real daemons through 14 months, with moved clocks and small disks. Run by hand, as root:

    .venv/bin/python -m tests.lab.machines.year [--months N] [--commit COMMIT]

In most months, CI deploys three builds, a CronJob and the backups run, and the database gets a row. `story.py` has the
events of single months. The operator types the upgrade, and otherwise only the commands that alerts name.
The run fails if a row is lost, a pod is evicted, a job of CI fails, or a fault outlasts its alert's command.
"""

from __future__ import annotations

import argparse

from tests.lab.machines.year import shop, story
from tests.lab.machines.year.on_call import until_well
from tests.lab.machines.year.world import world

_MAX_COMMANDS = 6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--months", type=int, default=story.MONTHS, help="end after so many months")
    parser.add_argument("--commit", default="", help="run this commit of Kybern instead of the checkout")
    options = parser.parse_args()
    with world(options.commit) as made:
        shop.set_up(made)
        until_well(made, lambda: shop.is_down(made))
        shop.assert_unharmed(made)
        for month in range(1, options.months + 1):
            story.live_through(made, month)
        shop.assert_restores(made)
        gone = shop.builds_gone_by_themselves(made)
    print(f"{gone} of {made.builds} builds have gone by themselves.")
    print(f"The operator has typed {len(made.typed)} commands:", *(command for command, _ in made.typed), sep="\n  ")
    assert gone or options.months < story.MONTHS
    assert len(made.typed) <= _MAX_COMMANDS


if __name__ == "__main__":
    main()
