"""ConfigMaps, Secrets and service accounts. Of Secrets nothing but the number of their keys is shown."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime

from kybern.api.printers.base import AGE, NAME, Cell, Column, age, printer
from kybern.api.types.config import ConfigMap, Secret, ServiceAccount


def _config_map(config_map: ConfigMap, now: datetime) -> Sequence[Cell]:
    return (
        config_map.name,
        len(config_map.data) + len(config_map.binary_data),
        age(config_map.metadata.creation_timestamp, now),
    )


def _secret(secret: Secret, now: datetime) -> Sequence[Cell]:
    return secret.name, secret.type, len(secret.data), age(secret.metadata.creation_timestamp, now)


def _service_account(account: ServiceAccount, now: datetime) -> Sequence[Cell]:
    return account.name, len(account.secrets), age(account.metadata.creation_timestamp, now)


CONFIG_MAPS = printer(ConfigMap, (NAME, Column("Data"), AGE), _config_map)
SECRETS = printer(Secret, (NAME, Column("Type"), Column("Data"), AGE), _secret)
SERVICE_ACCOUNTS = printer(ServiceAccount, (NAME, Column("Secrets"), AGE), _service_account)
