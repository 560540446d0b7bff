"""A service whose `start-first` an earlier release ignored stays as it runs, and keeps its claims when edited."""

from __future__ import annotations

SITE = "expose: [80], hostname: shop, x-kybern: {https: shop.example}, deploy: {update_config: {order: start-first}}"
