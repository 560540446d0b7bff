"""The names of pushed images."""

import pytest

from kybern.images.references import parse, parse_tagged


@pytest.mark.parametrize(
    "name",
    ["app:1", "team/app:1", "library/a/b:1", "ghcr.io/a:1", "docker.io/a.b/c:1", "docker.io/localhost/c:1", "a.b:1"],
)
def test_the_familiar_name_means_the_same_image(name):
    assert parse(name).familiar == name


@pytest.mark.parametrize("name", ["", "App", "a" * 64, f"app@sha256:{'0' * 64}", "pushed.KYBERN.invalid/app:1", "../a"])
def test_what_cannot_be_pushed(name):
    with pytest.raises(ValueError, match=r"valid|needed|reserved"):
        parse_tagged(name)
