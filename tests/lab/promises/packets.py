"""Asks the checker's questions with real packets: from outside through a node, and from another tenant's pod.

The judge works on the checker's reading of the stored objects. That reading is right only if the same requests get
through here, so each difference is a violation: a fault of the proxy, of the pod network, or of the checker.
"""

import asyncio
import base64
import contextlib
import itertools
from collections import defaultdict

import aiohttp

from tests.property.master.promises.checker import Access
from tests.property.master.promises.files import HOSTS, PAGES, PASSWORD, REMOVED_USER, STAGING_HOST, STATS_HOST

TENANT = "another-tenant"
_USERS = {"a stranger": "", "a removed user": REMOVED_USER}
# A request that is dropped or held counts as refused after so many seconds.
_ANSWER_TIMEOUT = 3
# Proxies and firewalls follow the objects within this time, even on a busy machine.
_AGREEMENT_TIMEOUT = 45.0
_VISIT_INTERVAL, _VISIT_TIMEOUT, _LAST_VISIT_TIMEOUT = 0.25, 120.0, 10.0


class Packets:
    def __init__(self, session, terminal, node, names):
        self._session, self._terminal, self._node, self._names = session, terminal, node, names

    async def _get(self, page, *, host="", port=80, user="", seconds=_ANSWER_TIMEOUT):
        """Return why a request has failed, or an empty string and the answer."""
        headers = {"Host": host} if host else {}
        headers |= {"Authorization": _basic(user)} if user else {}
        url, timeout = f"http://{self._node}:{port}{page}", aiohttp.ClientTimeout(seconds)
        try:
            async with self._session.get(url, headers=headers, timeout=timeout, allow_redirects=False) as answer:
                return ("", (await answer.text()).strip()) if answer.status == 200 else (f"status {answer.status}", "")
        except (aiohttp.ClientError, TimeoutError) as error:
            return type(error).__name__, ""

    # --- access

    async def disagreements(self, view):
        deadline = asyncio.get_running_loop().time() + _AGREEMENT_TIMEOUT
        while (found := await self._compare(view)) and asyncio.get_running_loop().time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(2)
        return found

    async def _compare(self, view):
        # By the text with which it answers, each pod's role.
        roles = {f"{role} {pod['status'].get('podIP')}": role for role in view.workloads for pod in view.pods(role)}
        found = await asyncio.gather(self._ask_sites(roles), self._ask_ports(roles), self._ask_from_pod(view, roles))
        seen, (allowed, due) = set().union(*found), _expected(view)
        return [
            *(f"{each.who} gets {each.page} of {each.role} at {way}" for way, each in sorted(seen - allowed)),
            *(f"{each.who} does not get {each.page} of {each.role} at {way}" for way, each in sorted(due - seen)),
        ][:1]

    async def _ask_sites(self, roles):
        questions = list(itertools.product(map(self._names.host, (*HOSTS, STATS_HOST, STAGING_HOST)), PAGES, _USERS))
        answers = await asyncio.gather(*(self._get(page, host=host, user=_USERS[who]) for host, page, who in questions))
        return {
            (host, Access(who, roles[text], page))
            for (host, page, who), (_, text) in zip(questions, answers, strict=True)
            if text in roles
        }

    async def _ask_ports(self, roles):
        questions = [(self._names.db_port, "anything"), *((self._names.web_port, page) for page in PAGES)]
        answers = await asyncio.gather(
            *(self._get(page if page in PAGES else "/", port=port) for port, page in questions)
        )
        return {
            (f"port {port}", Access("a stranger", roles[text], page))
            for (port, page), (_, text) in zip(questions, answers, strict=True)
            if text in roles
        }

    async def _ask_from_pod(self, view, roles):
        pods = (pod for role in view.workloads for pod in view.ready_pods(role))
        urls = (f"http://{pod['status']['podIP']}:{view.listening_port(pod['spec'])}{PAGES[-1]}" for pod in pods)
        if not (script := "".join(f"timeout {_ANSWER_TIMEOUT} wget -qO- {url} & " for url in urls)):
            return set()
        text = await self._terminal.must(f"kubectl -n {TENANT} exec probe -- sh -c '{script}wait'")
        return {
            ("its pod", Access("another tenant", roles[line], "the port")) for line in text.split("\n") if line in roles
        }

    # --- requests

    @contextlib.asynccontextmanager
    async def visiting(self, hosts):
        """A user keeps visiting those of the hosts that answer now. The result has the reasons of failures by host."""
        failures, visits = defaultdict[str, set[str]](set), dict[asyncio.Task[None], str]()

        async def visit(host):
            if why := (await self._get("/", host=host, user="ada", seconds=_VISIT_TIMEOUT))[0]:
                failures[host].add(why)

        async def keep_visiting(answering):
            while True:
                visits.update({asyncio.create_task(visit(host)): host for host in answering})
                await asyncio.sleep(_VISIT_INTERVAL)

        answering = [host for host in hosts if not (await self._get("/", host=host, user="ada"))[0]]
        visitor = asyncio.create_task(keep_visiting(answering))
        try:
            yield failures
        finally:
            visitor.cancel()
            for task in (await asyncio.wait(visits, timeout=_LAST_VISIT_TIMEOUT))[1] if visits else ():
                failures[visits[task]].add("no answer")
                task.cancel()


def _basic(user):
    return f"Basic {base64.b64encode(f'{user}:{PASSWORD}'.encode()).decode()}"


def _expected(view):
    """Return what the checker says may get through, and the part of it that must, since a pod is there to answer."""
    sites = {
        (host, each._replace(who=who)) for host, each in view.through_sites() for who in (each.who, "a removed user")
    }
    ports = {(f"port {port}", each) for port, each in view.through_ports()}
    pods = {("its pod", each) for each in view.from_other_pods() if each.page == "the port"}
    due = {(host, each) for host, each in sites if view.visit(host) == "served"}
    # A policy may let another tenant in, and the node still keeps it from the pod's own address.
    due |= ports if view.works() else set()
    return sites | ports | pods, due
