"""The manifest of a static pod."""

from __future__ import annotations

FILE = """
apiVersion: v1
kind: Pod
metadata: {name: proxy, labels: {app: proxy}}
spec:
  hostNetwork: true
  terminationGracePeriodSeconds: 5
  containers: [{name: main, image: "proxy:1", command: [httpd]}]
"""
