"""The command `healmpi` of a later version, in which some defaults have changed."""

import sys

from healmpi import settings

DEFAULTS = {
    "Model of a newcomer": "initial",
    "'stragglers': share of slow nodes": 0.3,  # refused where it has no effect
    "Last cycle of the kinds other than crash": 4,  # of entries of the fault plan
}
"""How the explanation of an option begins, and its default."""

declared = settings.option


def option(default, doc, **limits):
    later = [value for start, value in DEFAULTS.items() if doc.startswith(start)]
    return declared(later[0] if later else default, doc, **limits)


if __name__ == "__main__":
    settings.option = option
    from healmpi.cli import dispatch

    sys.exit(dispatch.main())
