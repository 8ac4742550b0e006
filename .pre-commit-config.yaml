# Formats, lints and type-checks before each commit, with the tools in the project's .venv-scripts.
# Run `python3 scripts/check.py lint` once to create that environment.
repos:
  - repo: local
    hooks:
      - id: format
        name: ruff format
        entry: .venv-scripts/bin/ruff format
        language: system
        types: [python]
      - id: lint
        name: ruff check
        entry: .venv-scripts/bin/ruff check
        language: system
        types: [python]
      - id: javascript
        name: Biome and TypeScript
        entry: .venv-scripts/bin/python scripts/javascript.py
        language: system
        types: [javascript]
        pass_filenames: false
      - id: type
        name: mypy --strict
        entry: .venv-scripts/bin/mypy --strict sos
        language: system
        types: [python]
        pass_filenames: false
