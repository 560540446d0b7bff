"""State machine levels. Adding a command or changing its meaning requires a new level.

All members apply the same log. Any difference between versions in applying a command or writing a dump must depend on
`StoreMachine.level`, which is the same on all members at any entry. A member proposes a new command only once it has
reached its level. This covers new fields too, since older members pass clients' messages into the log unchanged.
`store.raft.membership.cluster_version` raises the level.

The command `epoch` needs no level: only a sole member proposes it, or the members of a group whose identity says that
all were restored by a version that knows it. A snapshot follows, which any version of that level can load.

1   the initial level, assumed for logs, snapshots and dumps that have none
"""

from __future__ import annotations

# The highest supported level. The group moves to it once all members support it.
MAX_LEVEL = 1
# The lowest level whose logs and snapshots are supported. Raising it also affects new groups, which start at level 1.
MIN_LEVEL = 1
