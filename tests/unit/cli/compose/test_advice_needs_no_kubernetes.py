"""Advice for users of Compose must not need kubectl or namespaces. test_compose_week.py types that advice."""

import ast
import re

from tests.manual import ROOT

# The modules whose advice is about something that only kubectl has made or can change.
_ABOUT_KUBERNETES = {
    "observe/dry_runs.py": "an administrator's storage class",
    "observe/exposure.py": "hosts that an administrator reserves, or that another tenant has",
    "observe/other_projects.py": "networks that an administrator shares",
    "observe/prerequisites.py": "a Secret or ConfigMap that the file declares external",
    "observe/renamed_policies.py": "a NetworkPolicy that was made by hand",
    "plan/guards/port_protections.py": "a Service with additions by hand",
    "plan/deletions.py": "a volume that no apply has created",
    "plan/guards/moved_out.py": "some volumes of a project, while others have not moved out",
    "plan/guards/protections.py": "an Ingress with additions by hand",
    "plan/guards/restrictions.py": "an Ingress with additions by hand",
    "cluster/parents.py": "a project whose user has chosen its namespace",
    "cluster/rollout.py": "the masters' advice, which the command line rewords",
}
_KUBERNETES = re.compile(r"\bkubectl(?![.\w])|\s-n $|--namespace")


def texts_of(source):
    """Yield the string literals of a module and the names that it calls, without docstrings."""
    tree = ast.parse(source)
    docstrings = {id(node.value) for node in ast.walk(tree) if isinstance(node, ast.Expr)}
    for node in ast.walk(tree):
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in docstrings:
            yield node.value
        elif isinstance(node, ast.Call) and isinstance(node.func, ast.Name):
            yield node.func.id


def test_only_advice_about_objects_of_kubernetes_has_kubectl_or_a_namespace():
    folder = ROOT / "cli/compose"
    found = {
        str(path.relative_to(folder))
        for path in folder.rglob("*.py")
        if any(map(_KUBERNETES.search, texts_of(path.read_text())))
    }
    assert found == _ABOUT_KUBERNETES.keys()
