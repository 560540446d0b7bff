"""Runs queries on the masters, and gives the user's computer its credential and its kubeconfig."""
