"""Safe ways to read, lock and replace files."""
