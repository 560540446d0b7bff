"""Checks the four promises of docs/design/compose-plans.md after each operation. It uses none of the product's code."""

from collections import Counter
from collections.abc import Iterable
from typing import NamedTuple

from tests.property.master.promises.checker import Access, View
from tests.property.master.promises.files import PAGES, REMOVED_USER
from tests.property.master.promises.world import DAMAGE

PIN = "backup.kybern.io/keep"
# What the product prints when it refuses, rolls back by itself, opens something, and warns of a second way to a page.
REFUSED, ROLLED_BACK = "nothing was changed", "back at the previous"
_OPENED, _WAY_AROUND = "is now open to", "leads to the same pages"
_MAINTENANCE_ENDS = "without its maintenance page"
# The Secret with the users that an administrator has added to a site.
BY_HAND = "by-hand"


class EndOfHistoryError(Exception):
    """The project is in a state about which the promises say nothing."""


class Known(NamedTuple):
    """Who had access to a service when it last existed, and which of its pages asked for a password."""

    access: frozenset[Access] = frozenset()
    passwords: frozenset[str] = frozenset()


class Judge:
    """A command that refuses keeps all promises, so `done` counts the operations that have succeeded."""

    def __init__(self, world):
        self._world = world
        self.violations, self.done = list[str](), Counter[str]()
        # By namespace and role.
        self._known = dict[str, dict[str, Known]]()
        # By namespace, the rows that its database was last seen to have, and the backup that its owner keeps.
        self._rows = dict[str, set[str]]()
        self.pins = dict[str, str]()
        # Whether a killed `up` has said what its file opens. Until a whole apply ends, others may finish that.
        self._is_announced = False
        # The product shows a note only once.
        self._knows_way_around = False

    def violate(self, promise, operation, text):
        self.violations.append(f"{promise}: after {operation}, {text}")
        self._world.tell(f"VIOLATION {self.violations[-1]}")

    def known(self, namespace):
        return dict(self._known.get(namespace, {}))

    def forget(self, namespace):
        self._known.pop(namespace, None)

    async def check(self, operation, outcome, namespace, *, applied=None, original=None):
        """Check what holds for every operation.

        `applied` is the file that the user has asked for. For a copy, a new name or an import, `original` is what
        is known of the project that it comes from.
        """
        self.done[operation] += outcome.has_succeeded
        self._knows_way_around |= outcome.says(_WAY_AROUND)
        view = self._world.view(namespace)
        self._check_access(operation, outcome, view, None if outcome.says(ROLLED_BACK) else applied, original or {})
        await self._check_rows(operation, outcome, view)
        for text in await self._world.disagreements(namespace):
            self.violate("packets", operation, text)

    async def check_edit_by_hand(self, operation, outcome, namespace):
        """What it opens is no side effect."""
        for role in self._world.view(namespace).workloads:
            self._known.get(namespace, {}).pop(role, None)
        await self.check(operation, outcome, namespace)

    # --- scope

    def check_scope(self, operation, outcome, namespace, named):
        before, after = View(outcome.states[0], namespace), self._world.view(namespace)
        for role in sorted(before.workloads.keys() - named):
            old, new = before.all_of(role), after.all_of(role) if role in after.workloads else {}
            if changed := [part for part in old if old[part] != new.get(part)]:
                self.violate("scope", operation, f"{role} has other {changed[0]}")

    def check_tasks_rest(self, operation, outcome, namespace, of_production):
        """A copy may run tasks of its own, which production does not have."""
        started = self._world.view(namespace).running_tasks() - View(outcome.states[0], namespace).running_tasks()
        if started & of_production:
            self.violate("scope", operation, "the copy runs production's tasks")

    # --- access

    def _check_access(self, operation, outcome, view, applied, original):
        access, passwords = view.access(), view.passwords()
        known = self._known.setdefault(view.namespace, {})
        for role in view.workloads:
            own = frozenset(each for each in access if each.role == role)
            # A copy may be as open as its original, and may stay as open as it was.
            earlier = [each[role] for each in (known, original) if role in each] or [Known(own)]
            had_password = {page for each in earlier for page in each.passwords}
            gains: Iterable[Access] = own.difference(*(each.access for each in earlier))
            if applied is not None and outcome.says(_MAINTENANCE_ENDS) and view.lists_removed_user(BY_HAND):
                # The administrator's own list has that user, and only the maintenance page has hidden that.
                gains = {each for each in gains if each.who != "a removed user"}
            if self._is_announced and applied is None and outcome.says(_OPENED):
                gains = ()
            for gained in sorted(gains, key=lambda each: (each.who != "a stranger", each)):
                if why := _why_wrong(
                    gained, applied, had_password, outcome, self._knows_way_around, self._is_announced
                ):
                    self.violate("access", operation, f"{gained.who} gets {gained.page} of {role}{why}")
                    break
            if outcome.was_killed and applied and role == applied.entry and applied.hosts and not view.all("Ingress"):
                # The command has removed a port, and was killed before it could create the site that serves the same
                # pages. That is an outage, and nobody has asked to close those pages.
                before = {each for one in earlier for each in one.access}
                own |= {each for each in before if each.page in PAGES and not applied.protects(each.page)}
            known[role] = Known(own, frozenset(page for each, page in passwords if each == role))
        if outcome.was_killed and applied is not None:
            self._is_announced |= outcome.says(_OPENED)
        elif outcome.has_succeeded and view.works() and "web" in view.workloads:
            self._is_announced = False
        for rule in sorted(View(outcome.states[0], view.namespace).rules - view.rules)[:1]:
            self.violate("access", operation, f"the namespace has lost {rule}")

    def check_new_password(self, operation, outcome, namespace, before, file):
        """A page for which an edit has added a password must ask for it on every way there."""
        access = self._world.view(namespace).access()
        for page in (page for page in PAGES if file.protects(page) and not before.protects(page)):
            if Access("a stranger", file.entry, page) in access and not outcome.says(_WAY_AROUND):
                self.violate("access", operation, f"a stranger gets {page} without its new password")

    # --- rows

    async def _check_rows(self, operation, outcome, view):
        namespace = view.namespace
        if len(view.databases()) > 1:
            self.violate("rows", operation, "the database runs twice")
            raise EndOfHistoryError
        if (pinned := self.pins.get(namespace)) and (claim := view.get("PersistentVolumeClaim", "rows")):
            is_noted = pinned in claim["metadata"]["annotations"].get(PIN, "")
            if not is_noted or pinned not in await self._world.backups(namespace):
                del self.pins[namespace]
                self.violate("rows", operation, "the owner's backup is no longer kept")
        if (rows := self._world.rows(namespace)) is None:
            return
        earlier, self._rows[namespace] = self._rows.get(namespace, set()), rows
        if earlier - rows - {DAMAGE}:
            self.violate("rows", operation, "committed rows are gone")
        if outcome.says(ROLLED_BACK) and DAMAGE in rows - earlier:
            self.violate("rows", operation, "the old release runs on damaged rows")

    def give_up_rows(self, namespace):
        """The user asks for other rows than the present ones."""
        self._rows.pop(namespace, None)

    def pass_rows_on(self, old, new):
        self._rows[new] = self._rows.get(old, set())

    # --- requests

    def check_requests(self, operation, outcome, namespace, hosts, *, crashes=False):
        """The sites that worked before an update must answer at each moment of it, and afterwards.

        Requests wait in vain for a release that `crashes`, but they must not be sent astray.
        """
        warnings = [line for line in outcome.text.split("\n") if "requests to" in line]
        # The warning that a service behind a site stops excuses only the requests that are passed on to it.
        if not all("stops before" in line for line in warnings):
            return
        views = [View(state, namespace) for state in outcome.states]
        for host in (host for host in hosts if views[0].visit(host) == "served"):
            failures = {view.visit(host) for view in views} - {"served", "held"}
            if not crashes:
                failures |= outcome.failures.get(host, set())
                failures |= {"held for ever"} if views[-1].visit(host) == "held" else set()
            if failures := failures - ({"bad gateway", "status 502"} if warnings else set()):
                self.violate("requests", operation, f"a visitor gets: {min(failures)}")
                return


def _why_wrong(gained, applied, had_password, outcome, knows_way_around, is_announced):
    """Empty if the user's own file opens it, and the command has said so."""
    if applied is None or gained.page == "its own login":
        return ", which no file has asked for"
    is_for_users = gained.who == "a removed user" and REMOVED_USER in applied.users
    if gained.page in PAGES and gained.role != "stats" and not is_for_users:
        is_protected = gained.role == applied.entry and applied.protects(gained.page)
        if is_protected and not knows_way_around:
            return ", which the file protects"
        is_own_port = applied.web_is_published and applied.hosts
        if gained.page in had_password and not (is_protected or applied.says_false or is_own_port):
            return ", whose password nobody has given up"
    is_printed = is_announced or outcome.says(_OPENED) or not outcome.has_succeeded or is_for_users
    return "" if is_printed or gained.role == "stats" else ", which the command has not said"
