"""The guide on Helm prints what it shows. It needs `helm` on the PATH."""

from tests.lab.guides import test_guides

pytestmark = test_guides.pytestmark
lab = test_guides.lab


def test_the_helm_guide_shows_what_its_commands_print(lab, tmp_path):
    test_guides.test_a_guide_shows_what_its_commands_print(lab, "docs/helm.md", tmp_path)
