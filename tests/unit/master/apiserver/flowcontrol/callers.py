"""Users of each sort, and their requests."""

from __future__ import annotations

from kybern.api.resources import PODS
from master.apiserver.request_info import RequestInfo
from master.interface import User

JANE = User("jane", ("system:authenticated",))
NODE = User("system:node:n1", ("system:nodes", "system:authenticated"))
ROBOT = User("system:serviceaccount:team:robot", ("system:serviceaccounts", "system:authenticated"))
OWN = User("system:serviceaccount:kube-system:dns", ("system:serviceaccounts", "system:authenticated"))


def asked(user: User, verb: str = "get", resource=PODS, namespace: str = "team", **more) -> RequestInfo:
    return RequestInfo("GET", user, verb, resource, namespace, **more)
