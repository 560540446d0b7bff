"""Turns a converted project into the manifests that a deploy sends, keeping unchanged services as they run."""
