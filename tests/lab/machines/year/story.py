"""The months, and what happens in each."""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from functools import partial

from kybern.formatting import size
from master.images.pinned import CHECK_INTERVAL
from tests.lab.machines.reboots import boot_ids
from tests.lab.machines.year import clocks, shop
from tests.lab.machines.year.on_call import type_in, until_well
from tests.lab.machines.year.world import World
from tests.waiting import eventually

MONTHS = 14
FIRST_DAY = datetime.now(UTC).replace(hour=12, minute=0, second=0, microsecond=0)
_MONTH = timedelta(days=31)
# From noon into the window for reboots.
_UNTIL_NIGHT = timedelta(hours=15)
# Seconds for which a machine runs before it reaches a time server.
_WITHOUT_TIME_SERVER = 15.0


@contextlib.contextmanager
def time_passes(world: World) -> Iterator[None]:
    """The block moves the clocks to a later day. The nightly job and the backups must run, and all must be well."""
    reports, backups = shop.reports(world), shop.backups(world)
    yield

    def missing() -> str:
        if shop.reports(world) <= reports:
            return "the nightly job has not run"
        if stale := [name for name, snapshots in shop.backups(world).items() if snapshots <= backups[name]]:
            return f"there is no new backup in {stale}"
        return shop.is_down(world)

    until_well(world, missing)
    shop.assert_unharmed(world)


def set_clocks(world: World, month: int, later: timedelta = timedelta(0)) -> None:
    clocks.set_to(FIRST_DAY + month * _MONTH + later, world.hosts)
    # systemd keeps the real time, so this stands in for kybern-renew.timer.
    for host in world.servers.values():
        host("systemctl start --no-block kybern-renew")


def an_ordinary_month(world: World, month: int) -> None:
    with time_passes(world):
        set_clocks(world, month)
        shop.run_ci(world, month)


def the_clocks_are_six_weeks_ahead_for_a_while(world: World, month: int) -> None:
    """The next month then lies before the last backup and the last nightly job."""
    with time_passes(world):
        set_clocks(world, month, timedelta(weeks=6))
    set_clocks(world, month)
    shop.run_ci(world, month)
    until_well(world, partial(shop.is_down, world))


def an_upgrade(world: World, month: int) -> None:
    an_ordinary_month(world, month)
    shutil.copy(world.later, world.laptop.home)
    type_in(world, f"kybern cluster upgrade --to {world.later.name}")
    until_well(world, partial(shop.is_down, world))


def a_holiday(world: World, month: int) -> None:
    """Nobody deploys, and the old builds leave the disks by themselves.

    A master checks for them on the monotonic clock, and no other month lasts until its next check. One check notes that
    a build is unused, and a later one removes it, unless a backup is running. So it may take three.
    """
    builds, layers = shop.pushed_builds(world), shop.stored_layers(world)
    for week in range(3):
        with time_passes(world):
            set_clocks(world, month, timedelta(weeks=week))
        time.sleep(CHECK_INTERVAL)
        if shop.builds_gone_by_themselves(world):
            break
    else:
        raise AssertionError("no old build has gone by itself")

    def freed() -> bool:
        gone = len(builds - shop.pushed_builds(world))
        return shop.stored_layers(world) == {name: count - gone for name, count in layers.items()}

    eventually(freed, "the layers of the old builds are gone", timeout=CHECK_INTERVAL)
    assert shop.named_builds(world) <= shop.pushed_builds(world), "a build has gone that a rollback needs"


def a_new_kernel(world: World, month: int) -> None:
    """Both machines reboot by themselves in the next night."""
    an_ordinary_month(world, month)
    before = boot_ids(world.servers)
    for host in world.servers.values():
        host("touch /run/reboot-required")
    set_clocks(world, month, _UNTIL_NIGHT)

    def missing() -> str:
        try:
            waiting = [name for name, boot in boot_ids(world.servers).items() if boot == before[name]]
        except (OSError, IndexError):
            return "a machine is off"
        return f"{waiting} have not rebooted" if waiting else shop.is_down(world)

    until_well(world, missing)


def switched_off(world: World, month: int) -> None:
    """The certificates become due meanwhile."""
    with time_passes(world):
        _power_cut(world, until=month)
        set_clocks(world, month)


def a_boot_without_a_battery(world: World, month: int) -> None:
    """The clocks start in the first month, when the renewed certificates are not valid yet."""
    with time_passes(world):
        _power_cut(world, until=1)
        time.sleep(_WITHOUT_TIME_SERVER)
        set_clocks(world, month)
    shop.run_ci(world, month)
    until_well(world, partial(shop.is_down, world))


def _power_cut(world: World, until: int) -> None:
    """The servers boot again with their clocks in that month."""
    for host in world.servers.values():
        host.switch_off()
    clocks.set_to(FIRST_DAY + until * _MONTH, world.servers.values())
    for host in world.servers.values():
        host.switch_on()
    for host in world.servers.values():
        host.wait_until("systemctl is-active basic.target")


EVENTS = {
    2: the_clocks_are_six_weeks_ahead_for_a_while,
    4: an_upgrade,
    5: a_holiday,
    6: a_new_kernel,
    8: switched_off,
    10: a_boot_without_a_battery,
    13: a_new_kernel,
}


def live_through(world: World, month: int) -> None:
    began, event = time.monotonic(), EVENTS.get(month, an_ordinary_month)
    print(f"Month {month}: {event.__name__.replace('_', ' ')}", flush=True)
    shop.add_row(world, f"month-{month}")
    event(world, month)
    shop.assert_unharmed(world)
    disks = {name: shutil.disk_usage(disk) for name, disk in world.disks.items()}
    usage = ", ".join(f"{name} uses {size(disk.used)} of {size(disk.total)}" for name, disk in disks.items())
    print(f"  {time.monotonic() - began:.0f} s, {world.builds} builds, {usage}", flush=True)
