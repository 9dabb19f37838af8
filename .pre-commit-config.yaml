# The hooks call make, so that they use the versions in constraints.txt. Enable them with: pre-commit install
repos:
  - repo: local
    hooks:
      - id: verify
        name: make verify
        entry: make verify
        language: system
        pass_filenames: false
