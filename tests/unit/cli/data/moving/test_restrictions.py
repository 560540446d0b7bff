"""A restricted Ingress reaches another controller only by the user's choice."""

import pytest

from cli.data.moving import objects, restrictions
from cli.data.moving.classes import Classes
from kybern.api import resources
from kybern.api.records.ingress.ingress_annotations import NGINX
from kybern.api.wellknown import ANNOTATION_INGRESS_CLASS
from kybern.errors import UserError

PASSWORD, MIDDLEWARE = f"{NGINX}auth-type", "traefik.ingress.kubernetes.io/router.middlewares"


def check(key, old, default, given=(), *, is_kybern=False, by_annotation=False):
    annotations = {key: "basic"} | ({ANNOTATION_INGRESS_CLASS: old} if by_annotation else {})
    spec = {} if by_annotation else {"ingressClassName": old}
    document = {"metadata": {"name": "web", "namespace": "shop", "annotations": annotations}, "spec": spec}
    target = Classes("--ingress-class", dict(given), ["kybern", "nginx"], default, "traefik")
    return list(restrictions.check(objects.stored(resources.INGRESSES, document), target, is_kybern=is_kybern))


@pytest.mark.parametrize("by_annotation", [False, True])
@pytest.mark.parametrize(
    ("old", "default", "is_kybern"), [("traefik", "nginx", True), ("", "nginx", False), ("", "", False)]
)
def test_a_controller_that_nobody_has_chosen_is_refused(old, default, is_kybern, by_annotation):
    options = {"is_kybern": is_kybern, "by_annotation": by_annotation}
    with pytest.raises(UserError, match=f"ingress/web restricts access with {PASSWORD},") as refusal:
        check(PASSWORD, old, default, **options)
    assert refusal.value.hint.endswith(f"--ingress-class {old}={default or 'CLASS'}")
    assert check(PASSWORD, old, default, {old: "nginx"}, **options) == []
    assert check(PASSWORD, "nginx", default, **options) == []
    assert check(f"{NGINX}rewrite-target", old, default, **options) == []


@pytest.mark.parametrize(
    ("old", "default", "given"), [("traefik", "kybern", {}), ("", "", {}), ("", "nginx", {"": "kybern"})]
)
def test_kybern_names_the_restrictions_that_it_lacks(old, default, given):
    (warning,) = check(MIDDLEWARE, old, default, given, is_kybern=True)
    assert "will answer 403" in warning
    assert MIDDLEWARE in warning
    assert check(PASSWORD, old, default, given, is_kybern=True) == []
