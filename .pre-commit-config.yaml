# Format, lint and type before each commit, from the project's own environment: run `python3 scripts/check.py lint` once.
repos:
  - repo: local
    hooks:
      - id: format
        name: ruff format
        entry: .venv/bin/ruff format
        language: system
        types: [python]
      - id: lint
        name: ruff check
        entry: .venv/bin/ruff check
        language: system
        types: [python]
      - id: type
        name: mypy --strict
        entry: .venv/bin/mypy --strict sos
        language: system
        types: [python]
        pass_filenames: false
