"""A history that a tenant has written cannot make an administrator's rollback reach beyond the project's kinds."""

import base64
import zlib

import msgspec
import pytest

from cli.compose.cluster.revisions import Revision
from cli.compose.cluster.state import State
from cli.compose.mounted import Record


@pytest.mark.parametrize(
    ("kind", "name", "is_read"),
    [
        ("Secret", "a", True),
        ("Namespace", "a", True),
        ("ClusterRoleBinding", "a", False),
        ("Secret", "../a", False),
        # In a URL, these two names would address the namespace itself and all of its Secrets.
        ("Secret", "..#", False),
        ("Secret", "", False),
        # Only an administrator may write a claim's annotation about its last backup, so a revision must not contain a
        # claim.
        ("PersistentVolumeClaim", "a", False),
    ],
)
def test_a_revision_with_a_foreign_object_is_not_returned_to(kind, name, is_read):
    revision = Revision([{"kind": kind, "metadata": {"name": name}}], [], Record(), [])
    secret = {"data": {"revision": base64.b64encode(zlib.compress(msgspec.json.encode(revision)))}}
    state = State("shop", {("Secret", "compose.shop.previous"): secret}, {})
    assert (state.history.previous.revision is not None) == is_read
