"""The limit of a process's open files, which counts its sockets too."""

import contextlib
import errno
import os
import resource


def allow_open_files(wanted: int) -> int:
    """Raise the limit to `wanted`, or as far as the hard limit allows. Returns the new limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != resource.RLIM_INFINITY and soft < wanted:
        most = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (most, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def count_open_files() -> int | None:
    """Those of this process; None if no descriptor is left to count them with."""
    try:
        return len(os.listdir("/proc/self/fd"))
    except OSError as error:
        return None if error.errno == errno.EMFILE else 0
