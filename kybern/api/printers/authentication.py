"""The table for `kubectl auth whoami`."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

import msgspec

from kybern.api.printers.base import Cell, Column, printer
from kybern.api.types.base import Object, View


class _UserInfo(View):
    username: str = ""


class _Status(View):
    user_info: _UserInfo = msgspec.field(default_factory=_UserInfo)


class _Review(Object):
    status: _Status = msgspec.field(default_factory=_Status)


def _review(review: _Review, _: datetime) -> Sequence[Cell]:
    return (review.status.user_info.username,)


SELF_SUBJECT_REVIEWS = printer(_Review, (Column("Username"),), _review)
