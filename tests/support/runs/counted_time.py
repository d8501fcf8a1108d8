"""The command `healmpi`, with a `perf_counter` that counts function calls instead of seconds.

This clock stands still while the process is preempted. So what two stopwatches show depends only on
where the code reads them, and not on the other work of the machine.
"""

import sys
import time

NS_PER_EVENT = 1000
"""An event is a call of a function, or a return from one."""

now_ns = 0


def count(frame, event, argument):
    global now_ns
    now_ns += NS_PER_EVENT


def main():
    time.perf_counter_ns = lambda: now_ns
    time.perf_counter = lambda: now_ns / 1e9

    # Modules may keep the clocks that they find when they are imported.
    from healmpi.cli import dispatch
    from healmpi.runs.trace import alignment, chrome

    # Each rank counts at its own pace. To remove this drift would stretch its slices.
    chrome.converter = lambda start, end, origin_ns: alignment.converter(start, start, origin_ns)
    sys.setprofile(count)
    return dispatch.main()


if __name__ == "__main__":
    sys.exit(main())
