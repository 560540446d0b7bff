"""Replaces the CAs and the encryption key on all machines, like `talosctl rotate-ca` and `k3s secrets-encrypt`."""
