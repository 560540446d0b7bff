"""Puts a host's firewall and its own programs before published ports. kube-proxy has no counterpart."""
