"""Reads the cluster file and the machines' facts, and plans the steps that make the machines match the file."""
