# `pre-commit install --hook-type pre-commit --hook-type pre-push`; the hooks are targets of the Makefile.
repos:
  - repo: local
    hooks:
      - {id: fmt, name: make fmt, entry: make fmt, language: system, pass_filenames: false, stages: [pre-commit]}
      - {id: lint, name: make lint, entry: make lint, language: system, pass_filenames: false, stages: [pre-commit]}
      - {id: check, name: make check, entry: make check, language: system, pass_filenames: false, stages: [pre-push]}
