"""`kybern-store restore`, `recover` and `join`: offline operations on a data directory."""

from __future__ import annotations

import argparse
import json
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from kybern import daemon
from kybern.clock import SystemClock
from kybern.config.loading import load
from kybern.config.models import StoreConfig
from kybern.daemon import StartupError
from kybern.process import logs
from store.ops.recover import MemberSummary, Survivor
from store.ops.restore import RestoreOptions, restore
from store.ops.state import MAX_BUMP
from store.raft import failpoints
from store.raft.storage.datadir import prepare_to_join

_CONFIG = Path("/etc/kybern/store.yaml")
# The conventional exit code for Ctrl-C.
_INTERRUPTED = 130
_NEW_EPOCH = "When the group starts, it begins a new epoch: the revision jumps ahead, and watchers start over."


def main(program: str, arguments: Sequence[str]) -> int:
    """Run one of these commands and return the exit code."""
    parser = argparse.ArgumentParser(prog=program)
    commands = parser.add_subparsers(dest="command", required=True)
    _add_restore(commands.add_parser("restore", help="create a data directory from a snapshot file"))
    _add_recover(commands.add_parser("recover", help="continue with a single member after losing quorum"))
    _add_join(commands.add_parser("join", help="create an empty data directory for a joining member"))
    _add_config(commands.add_parser("position", help="print the last entry of a stopped member's log, as JSON"))
    options = parser.parse_args(arguments)
    logs.setup("warning", "text")
    try:
        failpoints.from_environment(os.environ)
        {"restore": _restore, "recover": _recover, "join": _join, "position": _position}[options.command](options)
    except StartupError as error:
        return daemon.fail(program, error)
    except KeyboardInterrupt:
        print(f"\n{program}: interrupted", file=sys.stderr)
        return _INTERRUPTED
    return 0


def _add_restore(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Create a member's data directory for a new group from a snapshot file. Run this for every member, with "
        "the same file and the same options; members restored differently are rejected."
    )
    parser.add_argument("file", type=Path)
    _add_config(parser)
    parser.add_argument("--data-dir", type=Path, help="overrides the configuration; must be empty")
    parser.add_argument("--name", help="overrides the configuration")
    parser.add_argument(
        "--member",
        action="append",
        default=[],
        metavar="NAME=HOST:PORT",
        help="overrides the file; repeatable",
    )
    parser.add_argument("--cluster-name", help="overrides the configuration")
    parser.add_argument(
        "--skip-hash-check", action="store_true", help="restore a file whose checksum is wrong or absent"
    )
    parser.add_argument("--keys", action="store_true", help="the file is a list of keys, as in a backup of the cluster")
    parser.add_argument("--token", default="", help="distinguishes groups restored from one file with the same members")
    _add_bump(parser)
    parser.add_argument(
        "--mark-compacted", action="store_true", help="as in etcdutl; implied when revisions are skipped"
    )


def _add_recover(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "After quorum is lost for good: make this host's member, which must be stopped, the sole member of "
        "a new group, keeping all its data. Asks for confirmation."
    )
    _add_config(parser)
    parser.add_argument("--yes", action="store_true", help="do not ask")
    parser.add_argument("--dry-run", action="store_true", help="show the member's state without changing anything")
    _add_bump(parser)


def _add_join(parser: argparse.ArgumentParser) -> None:
    parser.description = (
        "Give this host's member, which must be stopped, an empty data directory. Once started, it waits until the "
        "leader of a running group contacts it. `kybern store join` does this, and tells the group."
    )
    _add_config(parser)


def _add_config(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--config", type=Path, default=_CONFIG, help="the member's store.yaml (default: %(default)s)")


def _add_bump(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--bump-revision",
        type=int,
        metavar="N",
        help="skip exactly this many revisions and compact the earlier ones, instead of beginning a new epoch; "
        "0 for none. Revisions may then fall",
    )


def _restore(options: argparse.Namespace) -> None:
    restore_options = _restore_options(options)
    _print_progress(f"reading {restore_options.file}, which takes a while when it is large")
    done = restore(restore_options)
    names = ", ".join(sorted(restore_options.members))
    print(
        f"{restore_options.data_dir}: the data directory of {restore_options.name} in a new group of {names}: "
        f"revision {done.revision}, {done.keys} keys, {done.leases} leases; group {done.group}"
    )
    if restore_options.bump is None:
        print(_NEW_EPOCH)
    print(format_members(restore_options, "--member" if options.member else str(options.config)))
    print("Next: run this on the other members' hosts, with the same file; then start all of them.")


def format_members(options: RestoreOptions, source: str) -> str:
    """List the new group's members from `source`, and how to change them; all count towards quorum."""
    names = sorted(options.members)
    width = max(map(len, names))
    rows = [f"  {n:{width}}  {options.members[n]}{'  (this one)' if n == options.name else ''}" for n in names]
    change = "list only the others"
    if source != "--member":
        change = f"`kybern master remove NAME --files-only` takes it out of {source} (or give --member for each other)"
    return "\n".join(
        [
            f"Its members are those of {source}; {len(names) // 2 + 1} of {len(names)} must run:",
            *rows,
            f"If one of them is gone, or never joined: {change}, empty {options.data_dir}, and restore again.",
        ]
    )


def _restore_options(options: argparse.Namespace) -> RestoreOptions:
    bump = _bump(options)
    if options.mark_compacted and bump == 0:
        raise StartupError("--mark-compacted needs a --bump-revision of more than 0")
    members: dict[str, str] = {}
    for pair in options.member:
        name, separator, address = pair.partition("=")
        if not separator or name in members:
            raise StartupError(f"--member {pair}: must be NAME=HOST:PORT, each name once")
        members[name] = address
    complete = options.data_dir and options.name and members
    config = None if complete else load(options.config, StoreConfig)
    return RestoreOptions(
        file=options.file,
        data_dir=(options.data_dir or _of(config).data_dir).absolute(),
        name=options.name or _of(config).name,
        members=members or _of(config).members,
        clients={} if config is None or members else config.clients,
        cluster=options.cluster_name or ("kybern" if config is None else config.cluster_name),
        check=not options.skip_hash_check,
        bump=bump,
        token=options.token,
        keys=options.keys,
    )


def _of(config: StoreConfig | None) -> StoreConfig:
    assert config is not None  # noqa: S101 - loaded unless all that it would be asked for was given
    return config


def _bump(options: argparse.Namespace) -> int | None:
    bump: int | None = options.bump_revision
    if bump is not None and not 0 <= bump <= MAX_BUMP:
        raise StartupError(f"--bump-revision {bump}: must be from 0 to {MAX_BUMP}")
    return bump


def _recover(options: argparse.Namespace) -> None:
    bump = _bump(options)
    config = load(options.config, StoreConfig)
    _print_progress(f"reading {config.data_dir}, which takes a while when it is large")
    survivor = Survivor.open(config)
    try:
        summary = survivor.summary()
        print(format_summary(config, summary))
        if not summary.others and summary.belongs:
            raise StartupError(f"{config.name} is the only member of its group already; nothing was changed")
        if options.dry_run:
            return
        print(format_warning(config, summary, bump))
        if not options.yes:
            _confirm(config.name)
        old_data, revision = survivor.recover(SystemClock().now(), bump)
    finally:
        survivor.close()
    print(f"{config.name} is now the only member of a new group, at revision {revision}.")
    print(f"The old data is kept in {old_data}; remove it when all is well.")
    print("Once kybern-store runs here, other members can join it: `kybern store join` on their hosts.")


def _position(options: argparse.Namespace) -> None:
    survivor = Survivor.open(load(options.config, StoreConfig))
    try:
        summary = survivor.summary()
    finally:
        survivor.close()
    print(json.dumps({"term": summary.last_term, "index": summary.last_index}))


def _join(options: argparse.Namespace) -> None:
    config = load(options.config, StoreConfig)
    old_data = prepare_to_join(config.data_dir, f"before-joining-{SystemClock().now():%Y%m%dT%H%M%SZ}")
    if old_data is not None:
        print(f"What {config.data_dir} held is kept in {old_data}; remove it when all is well.")


def format_summary(config: StoreConfig, summary: MemberSummary) -> str:
    """Describe a member's state, for comparing survivors."""
    others = ", ".join(f"{m.name or '?'} ({m.peer_address})" for m in summary.others) or "nobody"
    lines = [
        f"Member {config.name} of the cluster {config.cluster_name}, in {config.data_dir}:",
        f"  last entry  {summary.last_index} of term {summary.last_term}",
        f"  state       revision {summary.revision}, {summary.keys} keys, {summary.leases} leases",
        f"  others      {others}",
    ]
    if not summary.belongs:
        lines.append("  NOTE        this member was removed from the group, or never took part; what it has may be old")
    return "\n".join(lines)


def format_warning(config: StoreConfig, summary: MemberSummary, bump: int | None) -> str:
    """The warning shown before recovery."""
    name = config.name
    others = " and ".join(m.name or m.peer_address for m in summary.others) or "the others"
    history = f"The revision goes on at {summary.revision + (bump or 0)}; "
    if bump is None:
        history = _NEW_EPOCH
    elif bump:
        history += "history before is compacted, so that watchers start over."
    else:
        history += "that may be a step BACK. Restart all clients that watch the store."
    return f"""
WARNING: this makes {name} the only member of a new group. Do it only when the majority is lost for good: if enough
members can be started again with their disks, start those instead.
- LOST: writes that {others} acknowledged without this member. What they were cannot be known here.
  If another member has survived too, compare with --dry-run there, and recover only the one whose last entry has
  the higher term or, if the terms are equal, the higher index.
- KEPT: everything in {name}'s log, including writes not known to be committed, so writes that
  were reported as failed may take effect.
- {others} must not be started with their data again: this group does not let them in, but a majority of them
  would serve clients as the old group.
- {history}
"""


def _print_progress(text: str) -> None:
    """Print a progress message."""
    print(f"{text} ...", file=sys.stderr, flush=True)


def _confirm(name: str) -> None:
    try:
        typed = input(f"Type the member's name ({name}) to continue: ")
    except EOFError:
        typed = ""
    if typed.strip() != name:
        print(file=sys.stderr)
        raise StartupError("not confirmed; nothing was changed (--yes skips the prompt)")
