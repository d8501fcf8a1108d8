"""The shipped data sets and the readers of users' files. `data.dataset` selects one."""
