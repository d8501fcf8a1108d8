"""The measurements behind docs/performance.md and docs/findings.md. Each file is a script."""
