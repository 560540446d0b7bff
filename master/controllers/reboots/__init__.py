"""Reboots machines one at a time, on request or in a time window. Its counterpart for Kubernetes is kured.

`controller` looks and acts. `requests` and `window` decide which machines go, `turns` takes one through its phases,
`safety` says whether it may go now, and `findings` what users are told. The drain is `nodes.draining`.
"""
