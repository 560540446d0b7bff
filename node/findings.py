"""What the node's parts share to report findings (`kybern.problems`): common next steps."""

from __future__ import annotations

from kybern.findings import Finding, Next, Ref, Severity
from kybern.reasons import FindingReason


def on_node(text: str, command: str) -> Next:
    """A step that is taken on the node's machine."""
    return Next(f"On the node, {text}", command)


def see_log(remedy: str = "") -> Next:
    """A step that leads to the agent's log; `remedy` says what to do first, where that is known."""
    text = f"{remedy}. The agent's log has the details" if remedy else "read the agent's log"
    return on_node(text, "sudo journalctl -u kybern-node -n 100")


def restart_agent(first: str = "") -> Next:
    """A step that ends with a restart of the agent."""
    text = f"{first}, then restart the agent" if first else "restart the agent"
    return on_node(f"{text}; its pods keep running", "sudo systemctl restart kybern-node")


def warning(reason: FindingReason, cause: str, step: Next, about: Ref | None = None) -> Finding:
    """A finding about something that works, but will break or does less than was asked for."""
    return Finding(reason, cause, step, about, severity=Severity.WARNING)
