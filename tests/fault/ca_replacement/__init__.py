"""Replaces the CAs of a lab under load and kills, and then tries the old credentials on every port."""
