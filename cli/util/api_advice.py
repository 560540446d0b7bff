"""What a user can do about a refusal of the API. Pure.

Commands also collect refusals into reports, so the known ones are found by their words, which are Kubernetes' own.
The advice names only commands that read, and the one right that was missing: it cannot know what else the user wants.
"""

from __future__ import annotations

import re

from kybern.api.errors import Reason, StatusError
from kybern.formatting import several

_DENIED = re.compile(
    r'User "[^"]*" cannot (\w+) (?:resource|path) "([^"]*)"(?: in API group "[^"]*")?(?: in the namespace "([^"]*)")?'
)
_BY_WORDS = {
    "is immutable|updates to statefulset spec|may not change": (
        "that field is fixed once the object exists; keep its present value"
    ),
    'resource "images" in API group "kybern.io"': "the ClusterRole kybern:image-pusher allows it",
    "exceeded quota": "ask for less, or ask an administrator to raise that quota",
    "failed quota": "the namespace has a quota, so give each container the requests and limits that it names",
    "(maximum|minimum) \\S+ usage per": "stay within that limit, or ask an administrator to change the LimitRange",
    "violates PodSecurity": "change the settings that it names, or ask an administrator whether they can be allowed",
    "denied (the )?request": "a rule of this cluster forbids that; follow it, or ask an administrator about it",
    "failed calling webhook": "the cluster depends on that webhook; `kybern status` shows what is failing",
    "because it is being terminated": "wait until the namespace is gone, and type the command again",
    "is already allocated": "another Service has that port or address; choose another",
    "the object has been modified": "somebody has changed it meanwhile; type the command again",
    "could not find the requested resource": "the cluster may be older than this command; see `kybern status`",
}
_BY_CODE = {
    401: "an administrator writes a new kubeconfig with `kybern user renew NAME`, unless the user was removed",
    403: "the cluster does not allow that; change what it names, or ask an administrator",
    404: "check the name, and that this is the right cluster",
    409: "if somebody else is changing the same, wait and type the command again",
    410: "type the command again",
    413: "it is too large for the API; keep large files in an image or a volume",
    429: "wait a moment, and type the command again",
    503: "`kybern cluster status` asks the machines over SSH",
}


def for_text(text: str) -> list[str]:
    """A line for each known kind of refusal in a message."""
    lines = [advice for words, advice in _BY_WORDS.items() if re.search(words, text)]
    denied = (f"{verb} {what}" + (f" in {where}" if where else "") for verb, what, where in _DENIED.findall(text))
    if any(where == "kube-system" for _, _, where in _DENIED.findall(text)):
        # A right in that namespace, such as to read its Secrets, would amount to that of an administrator.
        lines.insert(0, "your role does not allow that; ask an administrator to do it")
    elif rights := list(dict.fromkeys(denied)):
        lines.insert(0, f"your role does not allow that; ask an administrator for the right to {several(rights)}")
    return lines


def for_status(refusal: StatusError) -> str:
    """The advice for any other refusal; empty if its message names a command itself."""
    if "`kybern " in refusal.message or "`kubectl " in refusal.message:
        return ""
    if refusal.reason == Reason.ALREADY_EXISTS:
        return "choose another name, or use the one that exists"
    if refusal.code in _BY_CODE:
        return _BY_CODE[refusal.code]
    if refusal.code >= 500:
        return "it may have taken effect all the same; `kybern status` shows what is failing"
    return "correct what it names, and type the command again"
