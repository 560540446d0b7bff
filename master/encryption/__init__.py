"""Brings an unencrypted store under the masters' key, and removes the plain copies. Kubernetes leaves both to users."""
