"""Real time: ranks never wait for each other, and deadlines refer to the wall clock."""
