"""Prepares the service whose exit code `up --exit-code-from` returns. Pure."""

from __future__ import annotations

from dataclasses import replace

from cli.compose.load.definitions import network_owner
from cli.compose.load.project import Project


def make_job(project: Project, name: str) -> Project:
    """Return the project in which a service runs once, whatever its `restart` says, so that it has one exit code.

    A failed test that ran again might pass. A service that shares its pod with others, or runs on every node, cannot
    be a Job, and stays as it is.
    """
    deploy = project.services[name].get("deploy") or {}
    in_its_pod = [other for other in project.services if network_owner(project, other) == network_owner(project, name)]
    if len(in_its_pod) > 1 or not isinstance(deploy, dict) or str(deploy.get("mode")).startswith("global"):
        return project
    deploy = {key: value for key, value in deploy.items() if key != "update_config"}
    # This policy takes precedence over `restart`.
    deploy |= {"mode": "replicated-job", "restart_policy": {"condition": "none"}}
    service = {**project.services[name], "deploy": deploy}
    return replace(project, services={**project.services, name: service})
