"""A site that is restored or imported under another name has its own login, also after a rollback."""

import pytest

from cli.compose.cluster.revisions import Revision
from cli.compose.mounted import Record
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.backups.cluster_state import Stored
from kybern.backups.restore.namespace_objects import rewrite


@pytest.mark.parametrize(
    ("key", "saved", "expected"),
    [
        ("auth-url", "http://login.shop.svc:4180/", "http://login.copy.svc:4180/"),
        ("auth-url", "http://shop.shop.svc.cluster.local/shop", "http://shop.copy.svc.cluster.local/shop"),
        ("auth-url", "http://login.shared.svc/login.shop.svc", "http://login.shared.svc/login.shop.svc"),
        ("auth-url", "https://login.shop.example/", "https://login.shop.example/"),
        ("auth-secret", "shop/users", "users"),
        ("auth-secret", "shared/users", "shared/users"),
    ],
)
def test_only_references_to_the_own_namespace_follow_its_new_name(key, saved, expected):
    annotations = {f"{NGINX}auth-type": "basic", NGINX + key: saved}
    ingress = {"kind": "Ingress", "metadata": {"namespace": "shop", "name": "web", "annotations": annotations}}
    restored = rewrite(Stored(b"/registry/ingresses/shop/web", ingress), "copy", "")
    (rolled_back,) = Revision([ingress], [], Record(), []).as_project("shop", "copy").shared
    assert [each["metadata"]["annotations"][NGINX + key] for each in (restored, rolled_back)] == [expected] * 2
    assert annotations[NGINX + key] == saved
