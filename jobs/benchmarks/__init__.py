"""The measurements behind docs/library.md, costs.md and findings.md. Each file is a script."""
